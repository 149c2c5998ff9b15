"""Holds a client's token, and replaces a rejected token with the one that its contexts file has by then.

A token that still works is never replaced, so a login under another name does not change a running program's account.
"""

from tiercast import errors
from tiercast.connection import api_client, contexts


class ClientToken:
    """The token that all connections of one client share."""

    def __init__(self, context: contexts.Context) -> None:
        self.text = _validate(context.token)
        self._source = context.token_source if isinstance(context, contexts.SelectedContext) else None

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
