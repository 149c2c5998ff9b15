"""Serves the web UI's files from memory. The index page refers to them under a digest of all files, so a browser keeps
them until an upgrade changes that path, and a reload requests only the index page.

Only the files that are installed with the package, and one generated module, are served. `main.js` includes all
modules that it imports. No file system path is ever built from a request.
"""

import gzip
import hashlib
import importlib.resources
import json
import pathlib
import re
from collections.abc import Mapping

from aiohttp import hdrs, web

from coordinator.api.http import page_modules
from tiercast import errors
from tiercast_core.support import states

INDEX = "index.html"
MAIN = "main.js"
TABLES = "tables.js"
"""The generated module through which the web UI gets the tables that it shares with the Python code."""
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; manifest-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; "
    "trusted-types 'none'"
)
"""The content security policy of the web UI. It allows only scripts and styles from this server, and prevents
strings from being inserted as HTML.
"""
_TYPES = {
    ".html": "text/html",
    ".css": "text/css",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}

_FOREVER = "public, max-age=31536000, immutable"
_DIGEST_CHARACTERS = 16
_PATH = re.compile(rf"(?:(?P<digest>[0-9a-f]{{{_DIGEST_CHARACTERS}}})/)?(?P<name>.*)", re.DOTALL)
_GZIP = re.compile(r"\bgzip\b(?!\s*;\s*q=0(\.0*)?\s*(,|$))", re.IGNORECASE)
_File = tuple[str, str, bytes, bytes]
"""A file's media type, ETag, content and gzip-compressed content."""


class WebUiFiles:
    """All files of the web UI, read once at start-up."""

    def __init__(self) -> None:
        folder = importlib.resources.files("coordinator.api") / "pages"
        installed = (item for item in folder.iterdir() if pathlib.PurePath(item.name).suffix in _TYPES)
        bodies = {item.name: item.read_bytes() for item in installed} | {TABLES: _ui_constant_tables()}
        bodies[MAIN] = page_modules.join(MAIN, bodies)
        files = {name: _read(name, body) for name, body in bodies.items()}
        tags = json.dumps({name: tag for name, (_, tag, _, _) in files.items()}, sort_keys=True)
        self._digest = hashlib.sha256(tags.encode()).hexdigest()[:_DIGEST_CHARACTERS]
        index = bodies[INDEX].replace(b'"/pages/', f'"/pages/{self._digest}/'.encode())
        self._files: Mapping[str, _File] = files | {INDEX: _read(INDEX, index)}

    def respond(self, request: web.Request, path: str) -> web.Response:
        """Serve one file of the web UI. Raises `HTTPNotFound` if there is no such file.

        A page that was opened before an upgrade asks for files under another digest. It gets the current files, which
        the browser must not keep under that path.
        """
        match = _PATH.fullmatch(path)
        if match is None or (name := match["name"]) not in self._files:
            raise web.HTTPNotFound
        kind, tag, body, compressed = self._files[name]
        headers = {
            hdrs.ETAG: tag,
            hdrs.CACHE_CONTROL: _FOREVER if match["digest"] == self._digest else "no-cache",
            hdrs.CONTENT_SECURITY_POLICY: POLICY,
            hdrs.VARY: hdrs.ACCEPT_ENCODING,
        }
        if tag in request.headers.get(hdrs.IF_NONE_MATCH, ""):
            return web.Response(status=304, headers=headers)
        if _GZIP.search(request.headers.get(hdrs.ACCEPT_ENCODING, "")):
            body, headers[hdrs.CONTENT_ENCODING] = compressed, "gzip"
        return web.Response(body=body, content_type=kind, charset="utf-8", headers=headers)


def _ui_constant_tables() -> bytes:
    tables = {
        "ORDER": states.WORST_FIRST,
        "SERVER_STATES": states.OF_SERVERS,
        "OFFLINE": states.OFFLINE,
        "OUTAGE": sorted(errors.OUTAGE),
    }
    return "".join(f"export const {name} = {json.dumps(rows)};\n" for name, rows in tables.items()).encode()


def _read(name: str, body: bytes) -> _File:
    tag = f'W/"{hashlib.sha256(body).hexdigest()[:32]}"'  # of the content, however it is encoded
    return _TYPES[pathlib.PurePath(name).suffix], tag, body, gzip.compress(body, mtime=0)


def accepts_html(request: web.Request) -> bool:
    """Return whether the caller is a browser that displays HTML. `curl` and other programs get plain text
    instead.
    """
    return "text/html" in request.headers.get(hdrs.ACCEPT, "")
