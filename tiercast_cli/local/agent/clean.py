"""`tiercast server clean`: deletes the data that a program left in `state/<role>/` after its role was removed from this
server.

Data is deleted only on request, for one named role at a time, and never while another role uses it.
"""

import contextlib
import pathlib
import re
import stat
from collections.abc import Iterator

import click
import msgspec

from nodeagent.supervision import exits, shared_data, state_links
from tiercast import errors
from tiercast.common import settings, wording
from tiercast_core.host import file_status, safe_files

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")


class _Role(msgspec.Struct):
    role: str
    identity: str = ""


class _Node(msgspec.Struct):
    node: str
    roles: tuple[_Role, ...]


class _Status(msgspec.Struct):
    """The fields of the server agent's status that `server clean` reads."""

    nodes: tuple[_Node, ...]


def data_directories(layout: settings.ServerDirectoryLayout) -> dict[str, pathlib.Path]:
    """Return the data directory of each role that has run a program on this server, by role name. Tiercast's own
    roles are omitted.
    """
    result = sorted(layout.state.iterdir()) if file_status.is_dir(layout.state) else []
    return {path.name: path for path in result if _is_program_data_folder(path)}


def _is_program_data_folder(folder: pathlib.Path) -> bool:
    """A program with its own user may have replaced its `files`, so the owner of the directory counts too."""
    if not file_status.is_dir(folder) or state_links.linked_state_name(folder):
        return False
    is_handed_over = folder.lstat().st_uid not in {0, folder.parent.stat().st_uid}
    return is_handed_over or safe_files.exists(folder / "files" / folder.name, folder)


def running_roles(status: bytes) -> frozenset[str]:
    """Return the roles that the server runs or is about to run, by their names and identities."""
    answer = msgspec.json.decode(status, type=_Status)
    from_worker_names = {role for node in answer.nodes for role in node.node.partition("@")[0].split("+")}
    listed = (name for node in answer.nodes for role in node.roles for name in (role.role, role.identity))
    return frozenset(from_worker_names.union(filter(None, listed)))


def size_bytes(folder: pathlib.Path) -> int:
    """Return the size of all files in the folder."""
    with safe_files.open_folder(folder, folder) as top:
        entries = (parent.status(name) for parent, name in top.walk())
        return sum(status.st_size for status in entries if status and not stat.S_ISDIR(status.st_mode))


def format_size(size: float) -> str:
    """Format a size in bytes with a binary unit."""
    for unit in _UNITS:
        if size < 1024 or unit == _UNITS[-1]:
            return f"{size:.0f} {unit}" if unit == "B" else f"{size:.1f} {unit}"
        size /= 1024
    raise AssertionError("the loop must return at the largest unit")


def format_leftover_table(layout: settings.ServerDirectoryLayout, present: frozenset[str]) -> str:
    """Return a table of the data that removed roles have left on this server. `present` names the roles that still
    run here.
    """
    leftovers = {role: path for role, path in data_directories(layout).items() if role not in present}
    if not leftovers:
        return "no removed role has left data on this server"
    renamed = {identity: name for name, identity in _state_directories_by_name(layout).items() if name != identity}
    return "\n".join(
        f"{renamed.get(role, role):<24}{format_size(size_bytes(path)):>12}  {path}" for role, path in leftovers.items()
    )


def _state_directories_by_name(layout: settings.ServerDirectoryLayout) -> dict[str, str]:
    """Return the state directory for each name under which it is known: its own, and that of its last role."""
    folders = data_directories(layout)
    last = {name: identity for identity, name in state_links.last_names(layout.state).items() if identity in folders}
    return last | {identity: identity for identity in folders}


def delete_removed_role_data(
    layout: settings.ServerDirectoryLayout, role: str, present: frozenset[str], *, sure: bool
) -> str:
    """Delete the data that a removed role has left on this server, and return a message that describes the result.

    `present` names the roles that still run here, and `sure` skips the confirmation prompt. Raises `NotFoundError`
    if the role has no data, `InUseError` if the data is in use, and `click.Abort` if the user declines.
    """
    identity = _state_directories_by_name(layout).get(role, role)
    folder = data_directories(layout).get(identity)
    if folder is None and role not in present:
        hint = "run `tiercast server clean` to list the data of removed roles"
        raise errors.NotFoundError(f"this server has no data for a role named {role[:64]!r}", hint=hint)
    if folder is None or identity in present:
        hint = "remove or disable the role in the document, and apply the document first"
        raise errors.InUseError(
            f"cannot delete the data of {role}, because the role still runs on this server", hint=hint
        )
    if file_status.is_symlink(folder):
        hint = "delete the link and the data behind it yourself"
        raise errors.RefusedError(f"{folder} is a link to {folder.readlink()}", hint=hint)
    shared = shared_data.find_shared(layout.state, identity)
    if use := next(
        _describe_remaining_references(layout, folder, present, {link for links in shared.values() for link in links}),
        "",
    ):
        raise errors.InUseError(
            f"the data of {role} is still in use: {use}",
            hint="remove the reference to the data, and run the command again",
        )
    users = wording.listing(sorted({link.parent.name for links in shared.values() for link in links}))
    exception = f", except for {wording.listing(shared)}, which it shared with {users}" if shared else ""
    if not sure:
        click.confirm(f"permanently delete {folder} ({format_size(size_bytes(folder))}){exception}?", abort=True)
    shared_data.move_shared_files_out(layout.state, identity, present)
    size = format_size(size_bytes(folder))
    safe_files.remove_tree(folder, layout.state)
    for link in state_links.links_to(layout.state, identity):
        link.unlink()
    # A new standby group takes this record as a sign that the role has data.
    for name in {identity, role}:
        exits.history_path(str(layout.logs / f"{name}.log")).unlink(missing_ok=True)
    return f"removed {folder} ({size}){exception}"


def _describe_remaining_references(
    layout: settings.ServerDirectoryLayout,
    folder: pathlib.Path,
    present: frozenset[str],
    shared: set[pathlib.Path],
) -> Iterator[str]:
    """Yield a message for each reference that a running role still has to `folder`. A reference is a parameter that
    mentions the folder, or a symbolic link into the folder. The links in `shared` are ignored.
    """
    paths = (folder, *state_links.links_to(layout.state, folder.name))
    spellings = "|".join(re.escape(text) for path in paths for text in (str(path), f"../{path.name}"))
    mention = re.compile(rf"(?:{spellings})(?![\w.-])")
    for role in sorted(present):
        for parameters in layout.nodes.glob(f"*/last-good/{role}.json"):
            if mention.search(parameters.read_text(encoding="utf-8", errors="replace")):
                yield f"the parameters of {role} refer to {folder}"
        state_dir = layout.state / role
        with contextlib.suppress(FileNotFoundError), safe_files.open_folder(state_dir, state_dir) as top:
            for path in (parent.path / name for parent, name in top.walk() if parent.read_link(name)[0]):
                target = shared_data.link_target(path)
                if target is not None and path not in shared and target.is_relative_to(folder.resolve()):
                    yield f"{path} is a link to {target}"
    for path in sorted(shared_data.links_into(layout.state, folder.name).keys() - shared):
        yield f"{path} is a link to {folder / path.name}"
