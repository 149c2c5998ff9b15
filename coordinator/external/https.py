"""The coordinator's HTTP client, for webhooks and identity providers. Import it on first use, because aiohttp is large.

Redirects are not followed, because a redirect could send credentials to another host. The caller limits the time.
"""

from collections.abc import Callable, Mapping

import aiohttp
import anyio
import anyio.to_thread
import msgspec

from coordinator.external import connections
from tiercast_core import program

CLOSE_S = 0.5


class ConnectionOptions(msgspec.Struct, frozen=True):
    """How to reach a service."""

    ca_pem: str = ""
    """The only CAs that are trusted. Without any, those of the operating system are."""
    proxy: str = ""
    """The address of an HTTP proxy. For HTTPS, TLS runs inside a tunnel, so the proxy sees no secret."""


class Response(msgspec.Struct, frozen=True):
    """An HTTP response."""

    status: int
    headers: Mapping[str, str]
    body: bytes


class _ClosingResponse(aiohttp.ClientResponse):
    """A response that ends its connection. aiohttp would shut TLS down in the background, which takes 30 seconds if the
    service hangs.
    """

    _ended: anyio.Event | None = None
    _abort_transport: Callable[[], None] | None = None

    async def start(self, connection: aiohttp.connector.Connection) -> aiohttp.ClientResponse:
        if connection.protocol is not None and (closing := connection.protocol.closed) is not None:
            ended = self._ended = anyio.Event()
            self._abort_transport = None if connection.transport is None else connection.transport.abort
            closing.add_done_callback(lambda done: done.cancelled() or done.exception())  # an error is ignored
            closing.add_done_callback(lambda _done: ended.set())
        try:
            return await super().start(connection)
        except BaseException:
            self._abort()
            raise

    async def wait_for_close(self) -> None:
        try:
            await super().wait_for_close()
            if self._ended is not None:
                with anyio.move_on_after(CLOSE_S):
                    await self._ended.wait()
        finally:
            self._abort()

    def _abort(self) -> None:
        abort, self._abort_transport = self._abort_transport, None
        if abort is not None and self._ended is not None and not self._ended.is_set():
            abort()


async def request(
    url: str,
    route: ConnectionOptions,
    headers: Mapping[str, str],
    body: bytes | None = None,
    read_bytes: int = 0,
    *,
    body_method: str = "POST",
) -> Response:
    """Send `body` with `body_method`, or a GET if there is none. Read at most `read_bytes` of the response's body.
    Raises `connections.ServiceRequestError`.
    """
    needs_tls = route.ca_pem or url.lower().startswith("https:")
    tls = await anyio.to_thread.run_sync(connections.tls_context, route.ca_pem) if needs_tls else True
    try:
        async with (
            aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(force_close=True),
                headers={"User-Agent": f"tiercast/{program.VERSION}"},
                response_class=_ClosingResponse,
            ) as session,
            session.request(
                "GET" if body is None else body_method,
                url,
                data=body,
                headers=headers,
                ssl=tls,
                proxy=route.proxy or None,
                allow_redirects=False,
            ) as response,
        ):
            content = b""
            while len(content) < read_bytes and (part := await response.content.read(read_bytes - len(content))):
                content += part
            return Response(response.status, response.headers, content)
    except aiohttp.ClientHttpProxyError as error:
        raise connections.ServiceRequestError(f"the proxy responded with HTTP status {error.status}") from None
    except aiohttp.ClientProxyConnectionError as error:
        cause = connections.translate_error(error.os_error).cause
        raise connections.ServiceRequestError(f"the proxy cannot be reached: {cause}") from None
    except aiohttp.ClientConnectorCertificateError as error:
        raise connections.translate_error(error.certificate_error) from None
    except aiohttp.ClientConnectorError as error:
        raise connections.translate_error(error.os_error) from None
    except (aiohttp.ClientError, OSError, ValueError) as error:
        raise connections.translate_error(error) from None
