"""Holds a client's token, and replaces it with the one that its token file or its contexts file has by then.

A contexts file replaces only a rejected token, so a login under another name does not change a running program's
account. A token file is followed. If it holds the token of a pod's service account, the client exchanges that token for
a session, and extends the session each time that the kubelet replaces the file.
"""

import math
import pathlib
import time

from tiercast import errors
from tiercast.common import decoding, redaction
from tiercast.connection import api_client, contexts

CHECK_S = 30.0  # between two reads of the token file; the kubelet replaces a token at least two minutes before its end
FILE_BYTES = 32 * 1024
_OWN_PREFIX = "tca_"


class ClientToken:
    """The token that all connections of one client share."""

    def __init__(self, context: contexts.Context) -> None:
        self.text = _validate(context.token)
        self._source = context.token_source if isinstance(context, contexts.SelectedContext) else None
        self.file = context.token_file if isinstance(context, contexts.SelectedContext) else ""
        self._exchanged, self._check_at = "", -math.inf

    def check_file(self, *, is_needed: bool) -> str:
        """Read the token file if that is needed or due. Return the service account token with which the caller must log
        in, or an empty string. Raises `UsageError` if the file is unusable.
        """
        if not is_needed and time.monotonic() < self._check_at:
            return ""
        self._check_at = time.monotonic() + CHECK_S
        content = _read_token_file(self.file)
        if content.startswith(_OWN_PREFIX):
            self.text = content
            return ""
        return content if is_needed or content != self._exchanged else ""

    def record_login(self, exchanged: str, session: str) -> None:
        self.text, self._exchanged = _validate(session), exchanged

    def replace_if_rejected(self, sent: str, error: errors.TiercastError) -> bool:
        """Handle the error of a request that carried the token `sent`. Return whether the system has rejected that
        token, and there is another one with which to repeat the request.
        """
        if (source := self._source) is None or api_client.code_of(error) != errors.UnauthenticatedError.code:
            return False
        try:
            stored = contexts.read(source.place).contexts.get(source.name)
            # If the context now describes another system, this system must not receive its token.
            if stored and stored.token and (stored.ca == source.ca or set(stored.servers) & set(source.servers)):
                self.text = _validate(stored.token)
        except errors.UsageError as unusable:
            raise errors.UnauthenticatedError(
                f"{error.message}, and no new token can be read: {unusable.message}", hint=unusable.hint
            ) from error
        return self.text != sent


def _read_token_file(path: str) -> str:
    hint = "TIERCAST_TOKEN_FILE must name a file with a Tiercast token, or with a projected service account token"
    try:
        with pathlib.Path(path).open("rb") as file:
            data = file.read(FILE_BYTES + 1)
        token = decoding.document(data).strip() if len(data) <= FILE_BYTES else ""
    except (OSError, errors.UsageError) as error:  # without the path, which may be the token by mistake
        raise errors.UsageError(f"cannot read the token file: {redaction.reason(error)}", hint=hint) from None
    if not token.startswith(_OWN_PREFIX) and token.count(".") != 2:
        raise errors.UsageError("the token file contains no token", hint=hint)
    return _validate(token)


def _validate(token: str) -> str:
    """Return the token as a header value. Raises `UsageError`, without revealing the token, if it is malformed."""
    token = token.strip()
    invalid = next((place for place, item in enumerate(token, 1) if not "!" <= item <= "~"), 0)
    if invalid:
        raise errors.UsageError(
            f"the token cannot be used: it has an invalid character at position {invalid} of {len(token)}",
            hint="copy the token again without spaces or line breaks, or run `tiercast login`",
        )
    return token
