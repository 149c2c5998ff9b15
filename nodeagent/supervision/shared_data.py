"""Manages data files that several roles share. Such files exist if the roles had the same working directory under
release 0.1.0.

Each shared file is in the state directory of one role, its owner. The state directory of every other role has a
symbolic link of the same name. Before the owner's directory is deleted, `hand_over` moves each linked file to
another role. A shared file is therefore deleted only together with the last role that uses it.
"""

import os
import pathlib
from collections.abc import Collection

from nodeagent.supervision import state_links


def link_target(path: pathlib.Path) -> pathlib.Path | None:
    """Return the path that a symbolic link points to, without following a further link. Return None for other files."""
    if not path.is_symlink():
        return None
    target = path.parent / path.readlink()
    return target.parent.resolve() / target.name


def borrowed(state: pathlib.Path, owner: str) -> dict[str, list[pathlib.Path]]:
    """Find the files in the state directory of the role `owner` that other roles use through symbolic links. Return
    the links by file name.
    """
    folder = (state / owner).resolve()
    links: dict[str, list[pathlib.Path]] = {}
    for path in sorted(state.glob("*/*")):
        is_link = path.parent.name != owner and link_target(path) == folder / path.name and path.exists()
        if is_link and not state_links.identity_behind(path.parent):
            links.setdefault(path.name, []).append(path)
    return links


def hand_over(state: pathlib.Path, owner: str, running: Collection[str]) -> None:
    """Move the shared files out of the state directory of the role `owner`, so that the directory can be deleted. A
    file is shared if another role has a symbolic link to it.

    Each file moves to one of the roles that link to it, preferably to a role in `running`. Raises `OSError` on
    failure.
    """
    for name, links in borrowed(state, owner).items():
        source = state / owner / name
        heir, *others = sorted(links, key=lambda link: link.parent.name not in running)
        former = link_target(heir)
        others += [path for path in state.parent.glob("nodes/*/*") if link_target(path) == former]
        if source.is_dir() and not source.is_symlink():  # a folder cannot replace a link in one step
            incoming = source.rename(heir.with_name(f"{name}.from-{owner}"))
            heir.unlink()
            incoming.rename(heir)
        else:
            source.replace(heir)
        for link in (source, *others):
            point(link, heir)


def rescue(state: pathlib.Path, running: Collection[str]) -> None:
    """Move shared files out of the directories of removed roles, if a role in `running` still uses those files.
    Raises `OSError` on failure.
    """
    targets = (link_target(path) for role in running for path in (state / role).glob("*"))
    owners = {target.parent.name for target in targets if target and target.parent.parent == state.resolve()}
    for owner in sorted(owners.difference(running)):
        hand_over(state, owner, running)


def point(link: pathlib.Path, target: pathlib.Path) -> None:
    """Create or replace a link atomically."""
    temporary = link.with_name(".link.new")
    temporary.unlink(missing_ok=True)
    temporary.symlink_to(os.path.abspath(target))  # noqa: PTH100 resolve() would follow links
    temporary.replace(link)
