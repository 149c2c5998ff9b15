"""Manages data files that several roles share. Such files exist if the roles had the same working directory under
release 0.1.0.

Each shared file is in the state directory of one role, its owner. The state directory of every other role has a
symbolic link of the same name. Before the owner's directory is deleted, `move_shared_files_out` moves each linked file
to another role. A shared file is therefore deleted only together with the last role that uses it.

A program can create such a link too. A link therefore counts only if it belongs to root, or to the user who owns the
other directory and could move the file anyway.
"""

import contextlib
import os
import pathlib
from collections.abc import Collection

from nodeagent.supervision import state_links
from tiercast_core.host import file_status, safe_files


def link_target(path: pathlib.Path) -> pathlib.Path | None:
    """Return the path that a symbolic link points to, without following a further link. Return None for other files."""
    try:
        return _absolute(path.parent / path.readlink())
    except OSError:
        return None


def _absolute(target: pathlib.Path) -> pathlib.Path:
    return pathlib.Path(os.path.realpath(target.parent), target.name)


def links_into(state: pathlib.Path, owner: str) -> dict[pathlib.Path, int]:
    """Return the links by which other roles use files of the same name in the state directory of the role `owner`, each
    with the user to whom the link belongs.
    """
    folder, links = (state / owner).resolve(), {}
    for state_dir in sorted(state.glob("*")):
        if state_dir.name != owner and not state_links.linked_state_name(state_dir):
            with contextlib.suppress(OSError), safe_files.open_folder(state_dir, state_dir) as opened:
                for name in opened.names():
                    target, user = opened.read_link(name)
                    if target and _absolute(state_dir / target) == folder / name and os.path.lexists(folder / name):
                        links[state_dir / name] = user
    return links


def find_shared(state: pathlib.Path, owner: str) -> dict[str, list[pathlib.Path]]:
    """Find the files in the state directory of the role `owner` that other roles share through symbolic links. Return
    the links by file name.
    """
    links: dict[str, list[pathlib.Path]] = {}
    for path, user in links_into(state, owner).items():
        if not safe_files.is_less_privileged(user) or user == (state / owner).stat().st_uid:
            links.setdefault(path.name, []).append(path)
    return links


def move_shared_files_out(state: pathlib.Path, owner: str, running: Collection[str]) -> None:
    """Move the shared files out of the state directory of the role `owner`, so that the directory can be deleted. A
    file is shared if another role has a symbolic link to it.

    Each file moves to one of the roles that link to it, preferably to a role in `running`. Raises `OSError` on
    failure.
    """
    for name, links in find_shared(state, owner).items():
        source = state / owner / name
        new_owner, *others = sorted(links, key=lambda link: link.parent.name not in running)
        former = _absolute(source)
        others += [path for path in state.parent.glob("nodes/*/*") if link_target(path) == former]
        if file_status.is_dir(source) and not file_status.is_symlink(
            source
        ):  # a folder cannot replace a link in one step
            incoming = source.rename(new_owner.with_name(f"{name}.from-{owner}"))
            new_owner.unlink()
            incoming.rename(new_owner)
        else:
            source.replace(new_owner)
        for link in (source, *others):
            replace_link(link, new_owner)


def move_out_of_removed(state: pathlib.Path, running: Collection[str]) -> None:
    """Move shared files out of the directories of removed roles, if a role in `running` still uses those files.
    Raises `OSError` on failure.
    """
    targets = (link_target(path) for role in running for path in (state / role).glob("*"))
    owners = {target.parent.name for target in targets if target and target.parent.parent == state.resolve()}
    for owner in sorted(owners.difference(running)):
        move_shared_files_out(state, owner, running)


def replace_link(link: pathlib.Path, target: pathlib.Path) -> None:
    """Create or replace a link atomically."""
    temporary = link.with_name(".link.new")
    temporary.unlink(missing_ok=True)
    temporary.symlink_to(os.path.abspath(target))  # noqa: PTH100 resolve() would follow links
    temporary.replace(link)
