"""Sends a message to a mail server. Only a coordinator with such a receiver imports this module.

`smtps` uses TLS from the start, and `smtp` whenever the server offers it. A password is never sent without TLS. The URL
may be a secret, so no result contains any part of it, or any text of the server.
"""

import contextlib
import smtplib
import urllib.parse
from collections.abc import Mapping

import anyio
import anyio.to_thread

from coordinator.config import receivers
from coordinator.mic.external import connections
from coordinator.mic.problems import outbox
from coordinator.support import wording

TIMEOUT_S = 20.0  # some servers delay their greeting to deter spam


async def send(url: str, body: bytes, receiver: receivers.Receiver) -> outbox.Result:
    """Send an encoded e-mail, and return the result. Raises `connections.FailedError`."""
    with anyio.move_on_after(TIMEOUT_S):
        return await anyio.to_thread.run_sync(_send, url, body, receiver, abandon_on_cancel=True)
    return outbox.Result(f"it did not respond within {TIMEOUT_S:g} s")


def _send(url: str, body: bytes, receiver: receivers.Receiver) -> outbox.Result:
    try:
        with contextlib.ExitStack() as stack:
            session = _open(urllib.parse.urlsplit(url), receiver.ca, stack)
            refused = session.sendmail(receiver.sender, list(receiver.to), body)
            with contextlib.suppress(OSError):  # the server has already accepted the message
                session.quit()
    except smtplib.SMTPRecipientsRefused as error:
        return outbox.Result(_describe_refusals(error.recipients))
    except smtplib.SMTPAuthenticationError as error:
        return outbox.Result(f"it rejected the user name or the password (SMTP status {error.smtp_code})")
    except smtplib.SMTPSenderRefused as error:
        is_too_large = error.smtp_code == 552
        subject = "the size of the message" if is_too_large else f"mail from {receiver.sender}"
        return outbox.Result(f"it rejected {subject} (SMTP status {error.smtp_code})", is_too_large)
    except smtplib.SMTPResponseException as error:
        is_rejected = isinstance(error, smtplib.SMTPDataError) and error.smtp_code >= 500
        return outbox.Result(f"it responded with SMTP status {error.smtp_code}", is_rejected)
    except smtplib.SMTPNotSupportedError:
        return outbox.Result("it offers no login; remove the user name and the password from the URL")
    except OSError as error:
        raise connections.failure(error) from None
    return outbox.Result(_describe_refusals(refused), is_partial=True) if refused else outbox.DELIVERED


def _open(url: urllib.parse.SplitResult, ca_pem: str, stack: contextlib.ExitStack) -> smtplib.SMTP:
    host, tls, is_encrypted = url.hostname or "", connections.tls_context(ca_pem), url.scheme == "smtps"
    session = (
        smtplib.SMTP_SSL(host, url.port or smtplib.SMTP_SSL_PORT, timeout=TIMEOUT_S, context=tls)
        if is_encrypted
        else smtplib.SMTP(host, url.port or smtplib.SMTP_PORT, timeout=TIMEOUT_S)
    )
    stack.callback(session.close)
    session.ehlo_or_helo_if_needed()
    if not is_encrypted and session.has_extn("starttls"):
        session.starttls(context=tls)
    elif not is_encrypted and (url.username or ca_pem):
        raise connections.FailedError("it does not offer STARTTLS, which a password and `ca` require")
    if url.username:
        user, password = urllib.parse.unquote(url.username), urllib.parse.unquote(url.password or "")
        if not (user + password).isascii():
            raise connections.FailedError("the user name and the password must consist of ASCII characters")
        session.login(user, password)
    return session


def _describe_refusals(refused: Mapping[str, tuple[int, bytes]]) -> str:
    listed = (f"{address} (SMTP status {code})" for address, (code, _text) in refused.items())
    return f"it rejected mail to {wording.listing(listed)}"
