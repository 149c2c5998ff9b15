"""Reads and writes the name or address under which other sites reach a server, for example through a port forward.

The flat document keeps the value in a reserved label, as in `hq.acme.example mic=17401`. The module is pure.
"""

import functools
import ipaddress
from collections.abc import Mapping
from typing import NamedTuple

from tiercast.common import endpoints
from tiercast_core.document import model

LABEL = "tiercast.public"
AGENT = "agent"
"""The name of the server agent's port. The other ports are named after their role types."""
PORT_NAMES = ("mic", "ic", "ws", AGENT)


class PublicAddress(NamedTuple):
    host: str
    ports: Mapping[str, int]
    """The outside ports that differ from the ports on which the server listens."""


def of_server(server: model.Server | None) -> PublicAddress | None:
    """Return a server's public address, or None if it has none or the label is invalid."""
    text = None if server is None else server.labels.get(LABEL)
    return None if text is None else parse(text)


def label(address: str, ports: Mapping[str, int]) -> str:
    """Return the label for an address in a source document. A port in `address` is that of the coordinator."""
    endpoint = None if endpoints.is_address(address) else endpoints.parse(address)
    if endpoint is not None and "mic" not in ports:
        address, ports = endpoint.host, {"mic": endpoint.port, **ports}
    return " ".join((address, *(f"{name}={port}" for name, port in sorted(ports.items()))))


@functools.lru_cache(maxsize=256)
def parse(text: str) -> PublicAddress | None:
    """Parse a label, or return None if it is invalid."""
    host, *words = text.split(" ")
    ports = {name: endpoints.parse(f"host:{port}") for name, _, port in (word.partition("=") for word in words)}
    if not (_is_host(host) and ports.keys() <= {*PORT_NAMES}) or None in ports.values():
        return None
    return PublicAddress(host.lower(), {name: endpoint.port for name, endpoint in ports.items() if endpoint})


def _is_host(text: str) -> bool:
    if endpoints.is_address(text):
        address = ipaddress.ip_address(text)
        return not (address.is_unspecified or address.is_multicast)
    is_number = text.removesuffix(".").rpartition(".")[2].isdecimal()  # such as a mistyped address
    return text.isascii() and endpoints.is_host(text) and not is_number and text != model.AUTO
