"""Looks up the users and groups that programs run as, and gives those users access to their directories.

If another user needs a file below one of the server's directories, that directory is made traversable, but never
listable.
"""

import grp
import os
import pathlib
import pwd

import msgspec

from coordinator import role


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
            raise role.RoleRefusedError(
                "user_missing", f"the user {user!r} does not exist on this server"
            ) from None
        primary_group = entry.pw_gid if group is None else number
        groups = tuple(sorted({*os.getgrouplist(entry.pw_name, primary_group)} - {primary_group}))
        account = Account(entry.pw_uid, primary_group, groups, entry.pw_name, entry.pw_dir)
    if os.geteuid() != 0 and (
        account.user not in {-1, os.geteuid()} or account.group not in {-1, os.getegid()}
    ):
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
        raise role.RoleRefusedError(
            "group_missing", f"the group {group!r} does not exist on this server"
        ) from None


def hand_over(folder: pathlib.Path, root: pathlib.Path, account: Account) -> None:
    """Make the program's user the owner of a role's directory, and make the parent directories up to the server's
    `root` traversable.

    Raises `OSError`, or `RoleRefusedError` (`directory_not_reachable`) if the user cannot traverse a directory
    above `root`.
    """
    if account.user == -1:
        return
    stat = folder.stat()
    if (stat.st_uid, stat.st_gid) != (account.user, account.group):
        for directory, folders, files in os.walk(folder):
            for name in (*folders, *files):
                os.lchown(os.path.join(directory, name), account.user, account.group)  # noqa: PTH118 what os.walk gives
        os.lchown(folder, account.user, account.group)
    if account.user == 0:
        return
    for parent in folder.parents:
        mode = parent.stat().st_mode
        if mode & 0o001:
            continue
        if parent == root or root in parent.parents:
            parent.chmod((mode & 0o7777) | 0o011)
        elif not _can_traverse(parent, account):
            detail = f"the user {account.name or account.user} cannot reach {folder}, because the user has no permission to enter {parent}"
            raise role.RoleRefusedError("directory_not_reachable", detail)


def open_path(folder: pathlib.Path, root: pathlib.Path) -> None:
    """Make the directories from the server's `root` down to `folder` traversable, but not listable, for every user."""
    for path in (folder, *folder.parents):
        mode = path.stat().st_mode & 0o7777
        if path.is_relative_to(root) and mode & 0o011 != 0o011:
            path.chmod(mode | 0o011)


def _can_traverse(parent: pathlib.Path, account: Account) -> bool:
    stat = parent.stat()
    if stat.st_uid == account.user:
        return bool(stat.st_mode & 0o100)
    return stat.st_gid in {account.group, *account.groups} and bool(stat.st_mode & 0o010)
