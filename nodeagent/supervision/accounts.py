"""Looks up the users and groups that programs run as, and gives those users access to their directories.

If another user needs a file below one of the server's directories, that directory is made traversable, but never
listable.
"""

import grp
import os
import pathlib
import pwd

import msgspec

from tiercast.common import wording
from tiercast_core import role
from tiercast_core.host import logs, safe_files

_LOG = logs.Log("process")


class Account(msgspec.Struct, frozen=True):
    """The user and groups that a program runs as. An id of -1 means the same user or group as the worker process."""

    user: int = -1
    group: int = -1
    groups: tuple[int, ...] = ()
    name: str = ""
    home: str = ""


def find(user: str | None, group: str | None) -> Account:
    """Look up a user and a group. Raises `RoleRefusedError` with the code `user_missing`, `group_missing` or
    `not_root` if the program cannot run as them.
    """
    if user is None and group is None:
        return Account()
    group_name, number = ("", -1) if group is None else (group, _group(group))
    if user is None:
        account = Account(group=number)
    else:
        try:
            entry = pwd.getpwuid(int(user)) if user.isdigit() else pwd.getpwnam(user)
        except KeyError:
            raise role.RoleRefusedError("user_missing", f"the user {user!r} does not exist on this server") from None
        primary_group = entry.pw_gid if group is None else number
        groups = tuple(sorted({*os.getgrouplist(entry.pw_name, primary_group)} - {primary_group}))
        account = Account(entry.pw_uid, primary_group, groups, entry.pw_name, entry.pw_dir)
    if os.geteuid() != 0 and (account.user not in {-1, os.geteuid()} or account.group not in {-1, os.getegid()}):
        description = f"user {user!r}" if user is not None else f"group {group_name!r}"
        raise role.RoleRefusedError(
            "not_root", f"the server agent must run as root to start a program as {description}"
        )
    if os.geteuid() != 0:
        return Account(name=account.name, home=account.home)
    return account


def _group(group: str) -> int:
    try:
        return grp.getgrgid(int(group)).gr_gid if group.isdigit() else grp.getgrnam(group).gr_gid
    except KeyError:
        raise role.RoleRefusedError("group_missing", f"the group {group!r} does not exist on this server") from None


def chown_directory(
    folder: pathlib.Path, root: pathlib.Path, account: Account, state_dir: pathlib.Path | None = None
) -> None:
    """Make the program's user the owner of a role's directory, and make the parent directories up to the server's
    `root` traversable. `home` is the state directory, if `folder` is below it.

    Raises `OSError`, or `RoleRefusedError` (`directory_not_reachable`) if the user cannot traverse a directory
    above `root`.
    """
    if account.user == -1:
        return
    state_dir = state_dir or folder
    with safe_files.open_folder(folder, state_dir) as opened:
        stat = os.fstat(opened.descriptor)
        is_owned = (stat.st_uid, stat.st_gid) == (account.user, account.group)
        if not is_owned and (skipped := opened.change_owner(account.user, account.group)):
            _LOG.warning("hard links keep their owner", paths=wording.listing(map(repr, map(str, skipped))))
    if account.user == 0:
        return
    for parent in folder.parents:
        if parent.is_relative_to(root) or parent.is_relative_to(state_dir):
            _allow_traversal(parent, state_dir, 0o001)
        elif not parent.stat().st_mode & 0o001 and not _can_traverse(parent, account):
            detail = (
                f"the user {account.name or account.user} cannot reach {folder}, because the user has no permission "
                f"to enter {parent}"
            )
            raise role.RoleRefusedError("directory_not_reachable", detail)


def make_traversable(folder: pathlib.Path, root: pathlib.Path, state_dir: pathlib.Path | None = None) -> None:
    """Make the directories from the server's `root` down to `folder` traversable, but not listable, for every user.
    `home` is the state directory, if `folder` is below it.
    """
    for path in (folder, *folder.parents):
        if path.is_relative_to(root):
            _allow_traversal(path, state_dir or folder, 0o011)


def _allow_traversal(path: pathlib.Path, state_dir: pathlib.Path, required: int) -> None:
    with safe_files.open_folder(path, state_dir if path.is_relative_to(state_dir) else path) as folder:
        mode = os.fstat(folder.descriptor).st_mode & 0o7777
        if mode & required != required:
            os.fchmod(folder.descriptor, mode | 0o011)


def _can_traverse(parent: pathlib.Path, account: Account) -> bool:
    stat = parent.stat()
    if stat.st_uid == account.user:
        return bool(stat.st_mode & 0o100)
    return stat.st_gid in {account.group, *account.groups} and bool(stat.st_mode & 0o010)
