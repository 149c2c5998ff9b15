"""Checks that the executable of a command exists, by searching the role's own `PATH` and working directory exactly
as starting the program would.

Starting a program, changing its parameters and `apply --prepare` all use this module, so all three accept the same
commands.
"""

import os
import pathlib
from collections.abc import Mapping

import msgspec

from coordinator import role
from coordinator.host import safe_files
from nodeagent.roles import process_params
from nodeagent.roles.programs import interpreters

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class PlannedFile(msgspec.Struct, frozen=True):
    """A file from the role's `files` parameter, described so that a command that executes the file can be checked
    before the file is written to disk.
    """

    executable: bool
    content: bytes


def check_directory(directory: pathlib.Path) -> None:
    """Raise `RoleRefusedError` with the code `directory_missing` if a program's working directory does not exist."""
    if not _is_behind_untrusted_link(directory) and not directory.is_dir():
        raise role.RoleRefusedError("directory_missing", f"the working directory {directory} does not exist")


def check(
    word: str, search_path: str, directory: pathlib.Path, planned: Mapping[pathlib.Path, PlannedFile]
) -> None:
    """Check that the first word of a command is an executable. Raises `RoleRefusedError` with the code
    `command_missing` or `command_not_executable` if it is not.
    """
    if "/" not in word:
        candidates = (directory / entry / word for entry in search_path.split(":"))
        if not any(_is_behind_untrusted_link(path) or _is_executable(path, planned) for path in candidates):
            detail = f"the command {word!r} was not found in the role's PATH ({search_path})"
            raise role.RoleRefusedError("command_missing", detail)
        return
    path = directory / word
    planned_file = planned.get(path)
    if planned_file is None and _is_behind_untrusted_link(path):
        return
    if planned_file is None and not os.path.isfile(path):  # noqa: PTH113 false, not an error, below a closed directory
        raise role.RoleRefusedError("command_missing", f"the command {path} does not exist")
    if not _is_executable(path, planned):
        hint = (
            '; give the file a mode such as "0700", or run the file with an interpreter'
            if planned_file
            else ""
        )
        raise role.RoleRefusedError("command_not_executable", f"{word} is not executable{hint}")
    interpreters.check_script_runnable(
        word,
        interpreters.read_head(path)
        if planned_file is None
        else planned_file.content[: interpreters.LINE_BYTES],
    )


def problems(params: process_params.ProcessParams) -> tuple[str, ...]:
    """Return a message for each command or working directory that the program needs but this server lacks.

    The function uses only the program's parameters. Commands that depend on a placeholder or on the role's own
    directory are checked later, by `Program.check`.
    """
    search_path = params.environment.get("PATH", DEFAULT_PATH)
    directory = pathlib.Path(params.directory)
    details = []
    for word in dict.fromkeys(command[0] for command in process_params.commands(params)):
        places = [word] if "/" in word else search_path.split(":")
        if "{" in word or any("{" in place or not (directory / place).is_absolute() for place in places):
            continue
        try:
            check(word, search_path, directory, {})
        except role.RoleRefusedError as refusal:
            details.append(refusal.detail)
    try:
        check_directory(directory if directory.is_absolute() else pathlib.Path("/"))
    except role.RoleRefusedError as refusal:
        details.append(refusal.detail)
    return tuple(details)


def _is_behind_untrusted_link(path: pathlib.Path) -> bool:
    """Return whether a path exists only behind a program's link that root must not follow. The start then decides, with
    the rights of the program's user.
    """
    try:
        safe_files.stat_target(path, None)
    except safe_files.LinkAccessDeniedError:
        return True
    except (OSError, ValueError):
        return False
    return False


def _is_executable(path: pathlib.Path, planned: Mapping[pathlib.Path, PlannedFile]) -> bool:
    if path in planned:
        return planned[path].executable
    return os.access(path, os.X_OK) and path.is_file()
