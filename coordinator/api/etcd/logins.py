"""Finds the API token with which an etcd client has logged in. gRPC and JSON requests use the same rules."""

from collections.abc import Callable
from typing import Final

NAMES: Final = ("token", "authorization", "grpc-metadata-token", "grpc-metadata-authorization")
"""The headers that can hold the token, in order of precedence. gRPC clients use the first two. etcd's JSON gateway
also reads a gRPC header whose name has the prefix `Grpc-Metadata-`.
"""
_SCHEME: Final = "bearer "


def token(header: Callable[[str], str | None]) -> str:
    """Return the token of a request without the prefix `Bearer`, or an empty string if the request has none. The
    function `header` looks up a header of the request by its name.
    """
    for name in NAMES:
        if value := (header(name) or "").strip():
            return value[len(_SCHEME) :].strip() if value[: len(_SCHEME)].lower() == _SCHEME else value
    return ""
