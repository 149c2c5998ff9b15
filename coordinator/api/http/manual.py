"""Serves the manual, which a release contains as a static site. No file system path is ever built from a request."""

import pathlib

from aiohttp import hdrs, web

from tiercast import errors

PREFIX = "/docs/"
FOLDER = pathlib.Path(__file__).parent.parent / "manual"
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; "
    "form-action 'none'; frame-ancestors 'none'"
)


async def add_trailing_slash(_request: web.Request) -> web.StreamResponse:
    """Add the slash that the manual's relative links need."""
    return web.Response(status=web.HTTPPermanentRedirect.status_code, headers={hdrs.LOCATION: PREFIX})


class Manual:
    """The files of the manual, listed once at start-up."""

    def __init__(self, folder: pathlib.Path) -> None:
        self._files = {path.relative_to(folder).as_posix(): path for path in folder.rglob("*") if path.is_file()}

    async def respond(self, request: web.Request) -> web.StreamResponse:
        """Serve one file. Raises `NotFoundError` if there is no such file."""
        if not self._files:
            raise errors.NotFoundError(
                "this installation has no manual",
                hint="install a release archive, or run `make docs` in a checkout and open build/docs",
            )
        path = self._files.get(request.match_info["page"] or "index.html")
        if path is None:
            raise errors.NotFoundError("the manual has no such page", hint=f"start at {PREFIX}")
        headers = {hdrs.CACHE_CONTROL: "no-cache", hdrs.CONTENT_SECURITY_POLICY: POLICY}
        return web.FileResponse(path, headers=headers)
