"""Stores the HTTP proxy through which a server reaches other sites. Every process of the server reads the file."""

import pathlib

from tiercast import errors
from tiercast.common import decoding, redaction
from tiercast.connection import http_proxy
from tiercast_core.host import disk

FILE = "proxy"
_ORIGIN = "--proxy"


def parse(url: str | None) -> http_proxy.Proxy | None:
    """Return the proxy with this URL, or None if the URL is empty. Raises `UsageError` if it is invalid."""
    if url is None or not url.strip():
        return None
    proxy = http_proxy.Proxy(_ORIGIN, url.strip())
    try:
        _host, _port = proxy.address
    except http_proxy.ProxyError as error:
        raise errors.UsageError(redaction.reason(error)) from None
    return proxy


def store(server_directory: pathlib.Path, proxy: http_proxy.Proxy | None) -> None:
    """Replace or remove the setting. Raises `OSError` on failure."""
    if proxy is None:
        disk.DirectoryDisk(server_directory).remove(FILE)
    elif proxy != load(server_directory):
        disk.DirectoryDisk(server_directory).write(FILE, proxy.url.encode())


def load(server_directory: pathlib.Path) -> http_proxy.Proxy | None:
    """Return the server's proxy, if it has one. An invalid URL fails each connection through the proxy."""
    try:
        url = decoding.document((server_directory / FILE).read_bytes()).strip()
    except OSError:
        return None
    except decoding.NotTextError:
        url = "http://"  # invalid, so that no connection bypasses the proxy
    return http_proxy.Proxy(_ORIGIN, url) if url else None
