"""Makes sure that a command with `--app` never acts on, or shows, the whole system instead."""

import contextlib
from collections.abc import Iterator

from tiercast import errors
from tiercast.api import unsupported
from tiercast.connection import api_client


@contextlib.contextmanager
def explain_rejection() -> Iterator[None]:
    """Replace the error with which an older coordinator rejects the field or parameter `application`."""
    try:
        yield
    except api_client.ProblemError as error:
        cause = unsupported.parse_error_detail(error.message)
        if cause is not None and cause.name == "application":
            raise _unsupported_error() from None
        raise


def require_confirmed(application: str, confirmed: object) -> None:
    """Raise `UsageError` unless a response confirms that it is limited to the requested application, if
    there is one.
    """
    if application and confirmed != application:
        raise _unsupported_error()


def _unsupported_error() -> errors.UsageError:
    return errors.UsageError(
        "the coordinator is too old to support --app with this command",
        hint="upgrade the system with `tiercast upgrade`, or omit --app",
    )
