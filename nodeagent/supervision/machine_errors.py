"""Recognizes errors that the machine causes rather than a role, such as a full or failing disk or a lack of
memory or file descriptors.

Such an error rejects a change without stopping the running program, and the change is retried automatically.
"""

import errno
import os

from tiercast import errors
from tiercast_core import role

CODES = {
    **errors.LACKS,
    errno.EIO: "disk_failed",
    errno.EAGAIN: "no_processes",
}
TRIED_AGAIN = frozenset({*CODES.values(), role.SECRET_MISSING, role.SETTINGS_MISSING})


def classify(problem: BaseException) -> tuple[str, str] | None:
    """Return the code and message of an error that the machine has caused, or None for any other error."""
    if isinstance(problem, MemoryError):
        return "no_memory", "the server is out of memory"
    if not isinstance(problem, OSError) or problem.errno not in CODES:
        return None
    where = f" ({problem.filename})" if isinstance(problem.filename, str) else ""
    return CODES[problem.errno], f"{os.strerror(problem.errno)}{where}"
