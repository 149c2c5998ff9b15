"""Diagnoses why etcd closes a connection without responding. The diagnosis uses the TLS error or a separate probe
connection.

The result is an error whose hint names the option that fixes the problem. A result of None means that the endpoint
is unreachable or was restarted.
"""

import asyncio
import ssl
from collections.abc import Iterator
from typing import Final

from tiercast import errors

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
"""The HTTP/2 client preface and an empty SETTINGS frame."""
_HEAD_BYTES: Final = 9
_SETTINGS: Final = 4  # the type of the first frame that an HTTP/2 server sends
_CERTIFICATE: Final = ("CERTIFICATE", "UNKNOWN_CA", "HANDSHAKE_FAILURE", "ACCESS_DENIED")
_NO_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST")


def explain_tls_failure(wrong: BaseException | None, endpoint: str, *, certified: bool) -> errors.TiercastError | None:
    """Translate the TLS failure `wrong` into an error that explains how the etcd connection is misconfigured.
    Return None if the failure reveals no such cause. `certified` says whether a client certificate was sent.
    """
    result = (getattr(error, "reason", None) for error in _causes(wrong) if isinstance(error, ssl.SSLError))
    reason = next(filter(None, result), "")
    if any(word in reason for word in _NO_TLS):
        return errors.RefusedError(
            f"etcd at {endpoint} does not use TLS", hint="enable TLS in etcd, or omit --store-ca"
        )
    if "ALERT" not in reason or not any(word in reason for word in _CERTIFICATE):
        return None
    alert = reason.partition("ALERT_")[2].replace("_", " ").lower()
    if certified:
        return errors.UnauthenticatedError(
            f"etcd at {endpoint} rejected the client certificate ({alert})",
            hint="pass a --store-cert that was signed by the CA in `etcd --trusted-ca-file`",
        )
    return errors.UnauthenticatedError(
        f"etcd at {endpoint} requires a client certificate ({alert})",
        hint="specify the certificate and its private key with --store-cert and --store-key",
    )


def _causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        os_error = getattr(error, "os_error", None)  # aiohttp stores the cause there
        error = os_error if isinstance(os_error, BaseException) else error.__cause__ or error.__context__


async def diagnose(
    endpoint: str, tls: ssl.SSLContext | None, limit_s: float, *, certified: bool
) -> errors.TiercastError | None:
    """Probe an etcd endpoint that closed a connection during a request. Return an error that explains the cause, or
    None if no cause is found.

    The TLS context `tls` must offer HTTP/2. The probe takes at most `limit_s` seconds.
    """
    try:
        async with asyncio.timeout(limit_s):
            try:
                head = await _probe_http2_greeting(endpoint, tls)
            except ssl.SSLError as error:
                return explain_tls_failure(error, endpoint, certified=certified)
            if head[3:4] == bytes((_SETTINGS,)):
                return errors.RefusedError(
                    f"etcd at {endpoint} serves only gRPC on that port, but Tiercast needs etcd's JSON API",
                    hint="use the address from `etcd --listen-client-http-urls`",
                )
            if tls is None and await _serves_tls(endpoint):
                return errors.RefusedError(f"etcd at {endpoint} requires TLS", hint="specify etcd's CA with --store-ca")
    except OSError, TimeoutError:
        return None
    return None


async def _probe_http2_greeting(endpoint: str, tls: ssl.SSLContext | None) -> bytes:
    """Send the HTTP/2 preface to the endpoint, and return the header of the server's first frame. Return empty
    bytes if the server closes the connection instead.
    """
    reader, writer = await asyncio.open_connection(*_host_and_port(endpoint), ssl=tls)
    try:
        writer.write(_PREFACE)
        return await reader.readexactly(_HEAD_BYTES)
    except ConnectionError, asyncio.IncompleteReadError:
        return b""
    finally:
        writer.transport.abort()


async def _serves_tls(endpoint: str) -> bool:
    """Return whether the endpoint speaks TLS; its certificate is not verified, because nothing is sent."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        _reader, writer = await asyncio.open_connection(*_host_and_port(endpoint), ssl=context)
    except ssl.SSLError as error:
        return "ALERT" in (error.reason or "")
    except ConnectionError:
        return False
    writer.transport.abort()
    return True


def _host_and_port(endpoint: str) -> tuple[str, int]:
    host, _, port = endpoint.rpartition(":")
    return host.strip("[]"), int(port)
