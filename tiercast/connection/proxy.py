"""Chooses an HTTP proxy from the environment as curl does."""

import ipaddress
from collections.abc import Mapping

from tiercast.connection import http_proxy

VARIABLES = ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY")
"""The environment variables that name a proxy, in order of precedence."""
DEFAULT_PORT, Proxy, ProxyError = http_proxy.DEFAULT_PORT, http_proxy.Proxy, http_proxy.ProxyError


def choose(environment: Mapping[str, str], host: str) -> http_proxy.Proxy | None:
    """Return the proxy to use for a host, or None for a direct connection. A proxy is never used for localhost or a
    loopback address.
    """
    variable = next((name for name in VARIABLES if environment.get(name, "").strip()), None)
    if variable is None:
        return None
    exceptions = environment.get("no_proxy") or environment.get("NO_PROXY") or ""
    entries = [*exceptions.replace(",", " ").split(), "localhost", "127.0.0.0/8", "::1"]
    if any(_matches(entry.lower(), host.lower()) for entry in entries):
        return None
    return http_proxy.Proxy(variable, environment[variable].strip())


def _matches(entry: str, host: str) -> bool:
    """Return whether an entry of NO_PROXY matches a host. An entry is `*`, a domain (which includes its
    subdomains), an IP address or a network.
    """
    if entry == "*":
        return True
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return f".{host.rstrip('.')}".endswith(f".{entry.strip('.')}")
    try:
        return address in ipaddress.ip_network(entry.strip("[]"), strict=False)
    except ValueError:
        return False
