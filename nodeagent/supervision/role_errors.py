"""Describes the unexpected exceptions of role types for users, without the names of exception classes."""

from tiercast.common import redaction


def describe_unexpected(error: BaseException) -> str:
    """Return `failed unexpectedly`, followed by the exception's own message if it has one."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    text = redaction.reason(error) if isinstance(error, OSError) and error.strerror else str(error)
    return f"failed unexpectedly: {text}" if text else "failed unexpectedly"
