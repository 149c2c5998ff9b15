"""Summarises the changes between two documents in one line for the whole system, and in one line for each affected
server.

A line is never longer than `CHARACTERS`. Changes that do not fit are replaced with a count, such as `and 3 more`.
"""

import functools
from collections.abc import Iterable, Iterator

import msgspec

from tiercast.common import wording
from tiercast_core import names
from tiercast_core.document.changes import as_written, diff, renames
from tiercast_core.support import name_lists

CHARACTERS = 200
PATHS = 3  # of one role


class Summary(msgspec.Struct, frozen=True, array_like=True):
    """A summary of what one revision changed, for the whole system and for each server."""

    line: str
    servers: tuple[tuple[str, tuple[names.ServerName, ...]], ...] = ()
    """Each distinct summary line, together with the servers to which it applies."""

    def for_server(self, server: str) -> str:
        """Return the one-line summary of the changes on a server, or an empty string if nothing changed on that
        server. For a comma-separated list of servers, the different summaries are joined.
        """
        wanted = set(name_lists.split(server))
        return "; ".join(line for line, servers in self.servers if not wanted.isdisjoint(servers))


def summary(difference: diff.Difference) -> Summary:
    """Summarise the difference between two documents."""
    lines: dict[str, list[names.ServerName]] = {}
    for server, descriptions in sorted(_by_server(renames.merge_renames(difference)).items()):
        lines.setdefault(_join_parts(descriptions), []).append(server)
    return Summary(
        _join_parts(_system_parts(as_written.without_internal_labels(difference))),
        tuple((line, tuple(server_names)) for line, server_names in lines.items()),
    )


def _system_parts(difference: diff.Difference) -> Iterator[str]:
    for kind, items in (("site", difference.sites), ("server", difference.servers)):
        for action in ("added", "removed", "renamed", "changed"):
            item_names = [one.name for one in items if one.action == action]
            if item_names:
                yield (
                    f"{kind} {item_names[0]} {action}"
                    if len(item_names) == 1
                    else f"{len(item_names)} {kind}s {action}"
                )
    groups: dict[tuple[str, str, str], list[names.RoleName]] = {}
    for change in difference.roles:
        groups.setdefault((change.action, change.template, _changed_paths_suffix(change)), []).append(change.role)
    for (action, template, paths), roles in groups.items():
        count = "1 role" if len(roles) == 1 else f"{len(roles)} roles"
        subject = f"{template} ({count})" if template else roles[0] if len(roles) == 1 else count
        yield f"{action} {subject}{paths}"
    yield from (f"setting {one.path}" for one in difference.settings)
    yield from (f"template {one.name}" for one in difference.unused_templates)
    yield from (f"{one.name}, which does not run" for one in difference.idle)


def _by_server(difference: diff.Difference) -> dict[names.ServerName, list[str]]:
    lines_by_server: dict[names.ServerName, list[str]] = {}
    for item in difference.servers:
        lines_by_server.setdefault(names.ServerName(item.name), []).append(f"server {item.action}")
    for change in difference.roles:
        subject = f"{change.template or change.role}{_changed_paths_suffix(change)}"
        for server in dict.fromkeys(location.server for location in change.locations):
            description = f"{_action_on_server(change, server)} {subject}"
            lines = lines_by_server.setdefault(server, [])
            if description not in lines:
                lines.append(description)
    return lines_by_server


def _action_on_server(change: diff.RoleChange, server: names.ServerName) -> diff.RoleAction:
    """Return the action of a role, except on a server where only its second instance starts or stops."""
    if (change.old and change.old.server == server) or (change.new and change.new.server == server):
        return change.action
    if all(one.server != server for one in change.old_locations):
        return diff.RoleAction.START
    return change.action if any(one.server == server for one in change.new_locations) else diff.RoleAction.STOP


def _changed_paths_suffix(change: diff.RoleChange) -> str:
    if not change.changes or change.action is diff.RoleAction.MOVE:
        return ""
    return _format_paths(tuple([item.path for item in change.changes]))


@functools.lru_cache(256)  # most roles of a change have the same paths
def _format_paths(paths: tuple[str, ...]) -> str:
    return f": {wording.listing(paths, PATHS)}"


def _join_parts(parts: Iterable[str]) -> str:
    """Join the parts of a summary into one line. Parts that exceed the length limit are replaced with a count, such
    as `and 3 more`.
    """
    all_parts = list(parts)
    line = "; ".join(all_parts)
    part_count = min(len(all_parts), CHARACTERS)  # more parts never fit
    while len(line) > CHARACTERS and part_count > 1:
        part_count -= 1
        line = "; ".join([*all_parts[:part_count], wording.and_more(len(all_parts) - part_count)])
    return line if len(line) <= CHARACTERS else f"{line[: CHARACTERS - 3]}..."
