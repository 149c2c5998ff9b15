"""Sends a message to a mail server. Only a coordinator with such a receiver imports this module.

`smtps` uses TLS from the start, and `smtp` whenever the server offers it. A password is sent only through TLS with a
verified certificate. The URL may be a secret, so no result contains any part of it, or any text of the server.
"""

import contextlib
import functools
import ipaddress
import re
import smtplib
import socket
import ssl
import urllib.parse
from collections.abc import Callable

import anyio
import anyio.to_thread

from coordinator.external import connections
from coordinator.status.problems import deferrals, outbox
from tiercast_core.document import receivers

CONNECT_S = 20.0  # for each address of the host
# RFC 5321, section 4.5.3.2, gives these times. A shorter wait for the acceptance would deliver duplicates.
COMMAND_S, DATA_START_S, DATA_BLOCK_S, ACCEPTANCE_S = 300.0, 120.0, 180.0, 600.0
QUIT_S = 5.0  # the result is already known
_CLOSING, _TOO_LARGE = 421, 552


async def send(url: str, body: bytes, receiver: receivers.Receiver) -> outbox.Result:
    """Send an encoded e-mail to the addresses in `receiver.to`, and return the result. Raises
    `connections.ServiceRequestError`.
    """
    parts = urllib.parse.urlsplit(url)
    if parts.username and receiver.insecure_skip_verify:
        return outbox.Result("a password needs a verified certificate; replace `insecure_skip_verify` with `ca`")
    try:
        with contextlib.ExitStack() as stack:
            session = await _open(parts, receiver, stack)
            result = await _run_mail_transaction(session, receiver, body)
            with contextlib.suppress(OSError, connections.ServiceRequestError):
                await _run_step("QUIT", QUIT_S, session.quit)
            return result
    except smtplib.SMTPAuthenticationError as error:
        return outbox.Result(f"it rejected the user name or the password (SMTP status {error.smtp_code})")
    except smtplib.SMTPResponseException as error:
        return _describe_status(error.smtp_code)
    except smtplib.SMTPNotSupportedError:
        return outbox.Result("it offers no login; remove the user name and the password from the URL")
    except OSError as error:
        raise connections.translate_error(error) from None


async def _run_step[T](name: str, timeout_s: float, step: Callable[[], T]) -> T:
    """Run one blocking step of the dialogue. A step may take minutes, so it does not count against the
    shared threads.
    """
    with anyio.move_on_after(timeout_s):
        return await anyio.to_thread.run_sync(step, abandon_on_cancel=True, limiter=anyio.CapacityLimiter(1))
    raise connections.ServiceRequestError(f"it did not respond to {name} within {timeout_s:g} s")


class _Session(smtplib.SMTP):
    """A session on an existing connection. The constructor waits for the greeting."""

    def __init__(self, host: str, connection: socket.socket, implicit_tls: ssl.SSLContext | None) -> None:
        self._connection, self._implicit_tls = connection, implicit_tls
        super().__init__(host, smtplib.SMTP_PORT)  # the port is unused, but keeps an IPv6 address in one piece

    def _get_socket(self, host: str, _port: int, _timeout_s: float) -> socket.socket:
        if self._implicit_tls is None:
            return self._connection
        return self._implicit_tls.wrap_socket(self._connection, server_hostname=host)


def _connect(host: str, port: int) -> socket.socket:
    connection = socket.create_connection((host, port), CONNECT_S)
    connection.settimeout(None)  # each step has its own limit
    return connection


def _abort_blocked_socket(connection: socket.socket) -> None:
    """End the thread of a step that has timed out or was cancelled."""
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)


def _is_loopback(connection: socket.socket) -> bool:
    return ipaddress.ip_address(connection.getpeername()[0]).is_loopback


def _tls_context(receiver: receivers.Receiver, *, is_verified: bool) -> ssl.SSLContext:
    context = connections.tls_context(receiver.ca)
    if not is_verified:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


async def _open(
    url: urllib.parse.SplitResult, receiver: receivers.Receiver, stack: contextlib.ExitStack
) -> smtplib.SMTP:
    host, is_encrypted = url.hostname or "", url.scheme == "smtps"
    port = url.port or (smtplib.SMTP_SSL_PORT if is_encrypted else smtplib.SMTP_PORT)
    connection = stack.enter_context(await _run_step("the connection", COMMAND_S, lambda: _connect(host, port)))
    closing = stack.enter_context(contextlib.ExitStack())  # closing a session waits for the thread that reads from it
    stack.callback(_abort_blocked_socket, stack.enter_context(connection.dup()))  # TLS takes the original over
    needs_trust = bool(url.username or receiver.ca)
    is_verified = needs_trust or not (receiver.insecure_skip_verify or _is_loopback(connection))
    tls = await anyio.to_thread.run_sync(functools.partial(_tls_context, receiver, is_verified=is_verified))
    session = await _run_step(
        "the connection", COMMAND_S, lambda: _Session(host, connection, tls if is_encrypted else None)
    )
    closing.callback(session.close)
    await _run_step("EHLO", COMMAND_S, session.ehlo_or_helo_if_needed)
    if not is_encrypted and session.has_extn("starttls"):
        await _run_step("STARTTLS", COMMAND_S, lambda: session.starttls(context=tls))
        await _run_step("EHLO", COMMAND_S, session.ehlo_or_helo_if_needed)
    elif not is_encrypted and needs_trust:
        raise connections.ServiceRequestError("it does not offer STARTTLS, which a password and `ca` require")
    if url.username:
        user, password = urllib.parse.unquote(url.username), urllib.parse.unquote(url.password or "")
        if not (user + password).isascii():
            raise connections.ServiceRequestError("the user name and the password must consist of ASCII characters")
        await _run_step("AUTH", COMMAND_S, lambda: session.login(user, password))
    return session


async def _run_mail_transaction(session: smtplib.SMTP, receiver: receivers.Receiver, body: bytes) -> outbox.Result:
    options = [f"size={len(body)}"] if session.has_extn("size") else []
    code, _text = await _run_step("MAIL", COMMAND_S, lambda: session.mail(receiver.sender, options))
    if not _is_positive(code):
        subject = "the size of the message" if code == _TOO_LARGE else f"mail from {receiver.sender}"
        return outbox.Result(f"it rejected {subject} (SMTP status {code})", code == _TOO_LARGE)
    addresses, refusals = dict.fromkeys(receiver.to), {}
    for address in addresses:
        code, _text = await _run_step("RCPT", COMMAND_S, functools.partial(session.rcpt, address))
        if code == _CLOSING:
            return _describe_status(code)
        if not _is_positive(code):
            refusals[address] = code
    if len(refusals) < len(addresses) and (failure := await _send_content(session, body)):
        return failure
    return outbox.Result(deferrals.describe(refusals), is_partial=bool(refusals), refusals=refusals)


async def _send_content(session: smtplib.SMTP, body: bytes) -> outbox.Result | None:
    """Send the message itself, which ends with a line break. Return None if the server has accepted it."""
    code, _text = await _run_step("DATA", DATA_START_S, lambda: session.docmd("DATA"))
    if 300 <= code < 400:
        escaped = re.sub(rb"(?m)^\.", b"..", body) + b".\r\n"
        await _run_step("the message", DATA_BLOCK_S, lambda: session.send(escaped))
        code, _text = await _run_step("the end of the message", ACCEPTANCE_S, session.getreply)
        if _is_positive(code):
            return None
    return _describe_status(code, is_rejected=code >= 500)


def _is_positive(code: int) -> bool:
    return 200 <= code < 300


def _describe_status(code: int, *, is_rejected: bool = False) -> outbox.Result:
    return outbox.Result(f"it responded with SMTP status {code}", is_rejected)
