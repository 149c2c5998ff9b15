"""Validates the addresses of the identity provider, of its proxy and of the web UI.

The provider and the web UI must use HTTPS. Plain HTTP is accepted only on the loopback interface, where traffic stays
on the machine.
"""

import ipaddress
import urllib.parse

from tiercast import errors

URL_CHARACTERS = 2000
_DEFAULT_PORTS = {"https": 443, "http": 80}


def _is_loopback(url: str) -> bool:
    """Return whether a valid address refers to the machine that uses it."""
    host = urllib.parse.urlsplit(url).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def _scheme(url: str) -> str:
    """Return the scheme of a valid address without credentials, and an empty string for any other text."""
    if len(url) > URL_CHARACTERS or not (url.isascii() and url.isprintable()) or {" ", "\\"} & set(url):
        return ""
    try:
        parts = urllib.parse.urlsplit(url)
        if not parts.hostname or parts.port == 0 or "@" in parts.netloc:
            return ""
    except ValueError:
        return ""
    return parts.scheme


def is_secure(url: str) -> bool:
    """Return whether the text is an address without credentials that uses HTTPS or stays on this machine."""
    scheme = _scheme(url)
    return scheme == "https" or (scheme == "http" and _is_loopback(url))


def check_proxy(url: str) -> None:
    """Raise `UsageError` unless the URL is a valid proxy address. The error omits the URL, which may contain a
    password.
    """
    if _scheme(url) != "http" or urllib.parse.urlsplit(url).port is None:
        raise errors.UsageError(
            "the address of the proxy is invalid: it must have the form http://HOST:PORT, without credentials"
        )


def check_issuer(url: str) -> None:
    """Raise `UsageError` unless the URL is a valid OpenID Connect issuer. The error omits the URL, which may
    contain a password.
    """
    if not is_secure(url) or "?" in url or "#" in url:
        raise errors.UsageError(
            "the issuer is invalid: it must be an https:// address without credentials or a query",
            hint="use the provider's issuer URL, such as https://login.example.com/realms/main",
        )
    if "/.well-known/" in url:
        raise errors.UsageError(
            "the issuer must not include the path of the discovery document",
            hint=f"use {url.partition('/.well-known/')[0]}",
        )


def origin(url: str) -> str:
    """Return the scheme, host and port of a web UI as a browser writes them. Raises `UsageError` if the address
    is invalid.
    """
    if not is_secure(url) or (parts := urllib.parse.urlsplit(url)).path not in {"", "/"} or parts.query:
        raise errors.UsageError(
            "the address of the web UI is invalid: it must have the form https://HOST or https://HOST:PORT"
        )
    return f"{parts.scheme}://{parts.netloc.lower().removesuffix(f':{_DEFAULT_PORTS[parts.scheme]}')}"
