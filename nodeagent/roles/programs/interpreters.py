"""Checks the `#!` line of a script. If the interpreter is missing, the kernel only reports "no such file" for the
script itself, which is misleading.
"""

import os
import pathlib
import stat

from tiercast_core import role
from tiercast_core.host import safe_files

LINE_BYTES = 256  # as execve(2) reads


def check_script_runnable(word: str, begin: bytes, user: int = 0) -> None:
    """Check that a script can be run. `word` is the command that names the script, and `begin` holds the script's
    first bytes. An interpreter that is closed to `user` is not checked.

    Raises `RoleRefusedError` with the code `command_not_executable` if the `#!` line is missing, or
    `command_missing` if the interpreter does not exist.
    """
    if begin and not begin.startswith((b"#!", b"\x7fELF")) and b"\0" not in begin:
        raise role.RoleRefusedError(
            "command_not_executable", f"the script {word} must begin with a line such as #!/bin/sh"
        )
    first_word = begin.removeprefix(b"#!").partition(b"\n")[0].strip(b" \t").partition(b" ")[0]
    interpreter = os.fsdecode(first_word) if begin.startswith(b"#!") else ""
    if interpreter.startswith("/") and "\0" not in interpreter and _is_missing(interpreter, user):
        ends = " (the script has Windows line endings)" if interpreter.endswith("\r") else ""
        raise role.RoleRefusedError(
            "command_missing", f"the interpreter {interpreter!r} of the script {word} does not exist{ends}"
        )


def _is_missing(path: str, user: int) -> bool:
    try:
        return not stat.S_ISREG(safe_files.stat_target(pathlib.Path(path), None, max(user, 0)).st_mode)
    except OSError as error:
        return not isinstance(error, safe_files.LinkAccessDeniedError)


def read_head(program: pathlib.Path) -> bytes:
    """Return the first bytes of a file, or no bytes if the file cannot be read."""
    try:
        with safe_files.open_target(program, None, safe_files.SymlinkPolicy.READABLE) as file:
            status = os.fstat(file.fileno())
            if status.st_nlink > 1 and not status.st_mode & 0o004:
                return b""  # it may be a hard link to a private file
            return file.read(LINE_BYTES)
    except OSError:
        return b""
