"""Tells a DNS name from an IP address wherever either can be the address of a server.

Others dial the name. The server itself listens on all its IPv4 addresses, so it needs no lookup to start, and keeps
working when it gets a new address. The module is pure.
"""

import re
from collections.abc import Iterable

from tiercast.common import endpoints

WILDCARD = "0.0.0.0"  # noqa: S104 see above
_NAME = re.compile(r"(?!auto$)([\w-]+\.)*[A-Za-z][\w-]*", re.ASCII)
"""The last label begins with a letter, so that a mistyped IP address is no name."""
_SERVICE = re.compile(r"(?P<long>(?P<name>[^.]+)\.[^.]+)\.svc(\.cluster\.local)?")


def is_name(text: str) -> bool:
    """Return whether the text is a DNS name in ASCII, without a final dot."""
    return _NAME.fullmatch(text) is not None and endpoints.is_host(text)


def with_aliases(hosts: Iterable[str]) -> tuple[str, ...]:
    """Return the hosts without repetitions. A Kubernetes Service, `NAME.NAMESPACE.svc`, has three further names."""
    result = []
    for host in hosts:
        result.append(host)
        if service := _SERVICE.fullmatch(host):
            name, long = service["name"], service["long"]
            result += name, long, f"{long}.svc", f"{long}.svc.cluster.local"
    return tuple(dict.fromkeys(result))


def listening_address(address: str) -> str:
    """Return the IP address on which a server with this address listens."""
    return WILDCARD if is_name(address) else address


def find_problem(text: str) -> str:
    """Return why a text cannot be the address of a server, or an empty string if it is a name or an IP address."""
    if text.lower().rpartition(".")[2] == "localhost":
        return f"{text[:80]} leads to another machine on every server; write 127.0.0.1 for a test on one machine"
    if is_name(text) or endpoints.is_address(text):
        return ""
    if is_name(text.removesuffix(".")):
        return f"{text[:80]!r} must be written without the final dot, which certificates do not allow"
    return f"{text[:80]!r} is neither an IP address nor a DNS name"
