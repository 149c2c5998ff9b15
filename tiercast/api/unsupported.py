"""Recognises the errors with which an older web role or coordinator rejects a request that it does not support.

These cases have no error codes, so only the text identifies them, and no other module reads that text. The words must
stay the same, because the web role and the command line may be of another version during an upgrade.
"""

import enum
import re

import msgspec


class Code(enum.StrEnum):
    """The part of a request that the receiver does not support: the URL path, the operation, a field or a query
    parameter.
    """

    PATH = "unknown_path"
    OPERATION = "unknown_operation"
    FIELD = "unknown_field"
    PARAMETER = "unknown_parameter"


class Unsupported(msgspec.Struct, frozen=True):
    """The reason for which a request was rejected as unsupported."""

    code: Code
    name: str = ""
    """The unknown URL path or the name of the unknown field or parameter. It is empty for an unknown operation."""


_TEXTS = {
    Code.PATH: re.compile(r"\Athere is nothing at (/api/.*)", re.DOTALL),
    Code.OPERATION: re.compile(r"\Ano such verb()"),
    Code.FIELD: re.compile(r"unknown field `([^`]*)"),
    Code.PARAMETER: re.compile(r"\Aunknown parameter '([^']*)"),
}


def parse_error_detail(detail: str) -> Unsupported | None:
    """Work out from the `detail` text of an error which path, operation or field the receiver does not support.
    Return None if the error has another cause.
    """
    for code, text in _TEXTS.items():
        if match := text.search(detail):
            return Unsupported(code, match[1])
    return None
