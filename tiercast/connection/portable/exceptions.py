"""The errors of the local client. Each has the name and the code of a class in `tiercast.errors`."""


class TiercastError(Exception):
    """The base class of all errors. An error has a `code`, a `message` and a `hint` that tells the user what to do."""

    code = "internal"

    def __init__(self, message: str, *, hint: str = "") -> None:
        super().__init__(message)
        self.message = message
        self.hint = hint


class UsageError(TiercastError):
    code = "usage"


class NotAllowedError(TiercastError):
    code = "not_allowed"


class ConflictError(TiercastError):
    code = "conflict"


class UnreachableError(TiercastError):
    code = "unreachable"


class TooLargeError(TiercastError):
    code = "too_large"


class NoSpaceError(TiercastError):
    code = "no_space"


class DamagedError(TiercastError):
    code = "damaged"


class UnknownOutcomeError(TiercastError):
    code = "unknown_outcome"
