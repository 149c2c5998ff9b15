"""Checks that the executable of a command exists, by searching the role's own `PATH` and working directory exactly
as starting the program would.

Starting a program, changing its parameters and `apply --prepare` all use this module, so all three accept the same
commands. A message reveals nothing about a file that is closed to the program's user.
"""

import os
import pathlib
from collections.abc import Mapping

import msgspec

from nodeagent.roles import process_params
from nodeagent.roles.programs import interpreters
from nodeagent.supervision import accounts, child_setup
from tiercast.common import redaction
from tiercast_core import effects, role
from tiercast_core.host import file_status, safe_files

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


class PlannedFile(msgspec.Struct, frozen=True):
    """A file from the role's `files` parameter, described so that a command that executes the file can be checked
    before the file is written to disk.
    """

    executable: bool
    content: bytes


class User(msgspec.Struct, frozen=True):
    """The user who runs a command."""

    account: accounts.Account = accounts.Account()
    own_directories: tuple[pathlib.Path, ...] = ()
    """The directories that the user can read once the program is installed."""
    server_directory: str = ""
    """If set, a command outside this directory is rejected unless the user may execute it. Otherwise, and inside the
    directory, whose modes change when the program is installed, the start decides about a command that is closed to the
    user.
    """


_WORKER_USER = User()


def check_directory(directory: pathlib.Path) -> None:
    """Raise `RoleRefusedError` with the code `directory_missing` if a program's working directory does not exist."""
    try:
        is_missing = not _is_behind_untrusted_link(directory) and not file_status.is_dir(directory)
    except OSError as error:
        message = f"cannot reach the working directory {directory}: {redaction.reason(error)}"
        raise role.RoleRefusedError("directory_missing", message) from None
    if is_missing:
        raise role.RoleRefusedError("directory_missing", f"the working directory {directory} does not exist")


def check(
    word: str,
    search_path: str,
    directory: pathlib.Path,
    planned: Mapping[pathlib.Path, PlannedFile],
    user: User = _WORKER_USER,
) -> None:
    """Check that the first word of a command is an executable. Raises `RoleRefusedError` with the code
    `command_missing` or `command_not_executable` if it is not.
    """
    if "/" not in word:
        for candidate in (pathlib.Path(entry, word) for entry in search_path.split(":")):
            is_accepted = _check_closed_path(directory, candidate, user)
            if _is_executable(directory / candidate, planned) if is_accepted is None else is_accepted:
                return
        detail = f"the command {word!r} was not found in the role's PATH ({search_path})"
        raise role.RoleRefusedError("command_missing", detail)
    path = directory / word
    planned_file = planned.get(path)
    is_accepted = None if planned_file else _check_closed_path(directory, pathlib.Path(word), user)
    if is_accepted:
        return
    if is_accepted is not None:
        detail = f"the user {user.account.name} has no permission to reach or execute {path}"
        raise role.RoleRefusedError("command_not_executable", detail)
    if planned_file is None and not os.path.isfile(path):  # noqa: PTH113 false, not an error, below a closed directory
        raise role.RoleRefusedError("command_missing", f"the command {path} does not exist")
    if not _is_executable(path, planned):
        hint = '; give the file a mode such as "0700", or run the file with an interpreter' if planned_file else ""
        raise role.RoleRefusedError("command_not_executable", f"{word} is not executable{hint}")
    interpreters.check_script_runnable(
        word,
        interpreters.read_head(path) if planned_file is None else planned_file.content[: interpreters.LINE_BYTES],
        user.account.user,
    )


def problems(params: process_params.ProcessParams) -> tuple[str, ...]:
    """Return a message for each command or working directory that the program needs but this server lacks.

    The function uses only the program's parameters. Commands that depend on a placeholder or on the role's own
    directory are checked later, by `Program.check`.
    """
    search_path = params.environment.get("PATH", DEFAULT_PATH)
    directory = pathlib.Path(params.directory)
    details, words = [], dict.fromkeys(command[0] for command in process_params.commands(params))
    try:
        user = User(accounts.find(params.user, None))
    except role.RoleRefusedError:  # `Program.check` reports it; only root could reveal something to the user
        user, words = _WORKER_USER, {} if os.geteuid() == 0 else words
    for word in words:
        places = [word] if "/" in word else search_path.split(":")
        if "{" in word or any("{" in place or not (directory / place).is_absolute() for place in places):
            continue
        try:
            check(word, search_path, directory, {}, user)
        except role.RoleRefusedError as refusal:
            details.append(refusal.detail)
    try:
        check_directory(directory if directory.is_absolute() else pathlib.Path("/"))
    except role.RoleRefusedError as refusal:
        details.append(refusal.detail)
    return tuple(details)


def _check_closed_path(directory: pathlib.Path, command: pathlib.Path, user: User) -> bool | None:
    """Return whether to accept a command that may be closed to its user, or None if root can check the
    command itself.
    """
    path, account = directory / command, user.account
    if _is_behind_untrusted_link(path):
        return True
    is_own = not command.is_absolute() or any(map(path.is_relative_to, user.own_directories))
    if account.user <= 0 or (is_own and ".." not in command.parts):
        return None
    try:
        mode = safe_files.stat_target(path, None, account.user).st_mode
        if mode & 0o111 in {0, 0o111}:
            return None
    except safe_files.LinkAccessDeniedError:
        pass  # the modes are not the whole answer, because of `group` and access control lists
    except OSError, ValueError:
        return None
    if not user.server_directory or path.is_relative_to(user.server_directory):
        return True
    bounds = effects.Bounds(account.user, account.group, account.groups)
    return child_setup.can_execute(bounds, "/" if command.is_absolute() else str(directory), str(command))


def _is_behind_untrusted_link(path: pathlib.Path) -> bool:
    """Return whether a path exists only behind a program's link that root must not follow. The start then decides, with
    the rights of the program's user.
    """
    try:
        safe_files.stat_target(path, None)
    except safe_files.LinkAccessDeniedError:
        return True
    except OSError, ValueError:
        return False
    return False


def _is_executable(path: pathlib.Path, planned: Mapping[pathlib.Path, PlannedFile]) -> bool:
    if path in planned:
        return planned[path].executable
    return os.access(path, os.X_OK) and path.is_file()
