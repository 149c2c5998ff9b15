"""Computes line diffs for the long values that a change modifies, such as files and commands. If several roles have
the same change, they share one diff.

Values are compared in full and shortened only for display. Two different values always produce a diff that is not
empty. If a role's text has changed, the role is counted in exactly one diff of that text.
"""

from collections.abc import Hashable, Iterator, Mapping

import msgspec

from tiercast.common import wording
from tiercast_core.document import artifact_references, model, secret_references
from tiercast_core.document.changes import diff, groups
from tiercast_core.formats import line_diff

INLINE_BYTES = 60  # of a value that is shown in the line of its role
NAMED = 3  # roles without a template in one heading
NO_NEWLINE = "\\ no newline at the end"
_encode = msgspec.json.Encoder().encode


class TextChange(msgspec.Struct, frozen=True):
    """The line differences of one changed text, such as a configuration file."""

    what: str
    """The heading, such as `web: 7 roles on 4 sites`, `web1 on n1 (north)`, `server n1` or `setting`."""
    path: str
    template: str
    """The template of the roles that share the change. Empty if they have none or the text does not belong to a
    role.
    """
    roles: int
    sites: int
    added: int
    removed: int
    lines: tuple[str, ...]
    """The unified diff, as `diff -u` prints it without the file names."""


class SharedTextChange(msgspec.Struct):
    """One text change and the roles that share it. The line diff is computed only on request."""

    change: diff.Change
    owner: str = ""
    """If the changed text does not belong to roles, its owner: a server, a site, or `setting` for a setting of the
    document.
    """
    roles: list[diff.RoleChange] = []

    def compute_diff(self) -> TextChange:
        """Compare the old and the new text line by line, and return the differences."""
        lines = differing_lines(self.change.old, self.change.new)
        added, removed = (sum(line.startswith(sign) for line in lines) for sign in "+-")
        sites = len({groups.placement_of(role).site for role in self.roles})
        template = self.roles[0].template if self.roles else ""
        heading = self.owner or self._template_heading(template, sites) or self._roles_heading()
        return TextChange(heading, self.change.path, template, len(self.roles), sites, added, removed, lines)

    def _template_heading(self, template: str, sites: int) -> str:
        return template and f"{template}: {wording.count(len(self.roles), 'role')} on {wording.count(sites, 'site')}"

    def _roles_heading(self) -> str:
        placements = [(role.role, groups.placement_of(role)) for role in self.roles[:NAMED]]
        return wording.listing(
            (f"{name} on {location.server} ({location.site})" for name, location in placements),
            total=len(self.roles),
        )


def format_inline(value: object) -> str | None:
    """Format a short value as JSON for display within a line of the plan. Return None if the value is too long or
    has several lines, so that it needs a line diff.
    """
    if value is None:
        return "none"
    if isinstance(value, str) and (pin := secret_references.abbreviate(value)) != value:
        return pin
    key = _hashable_form(value)
    return None if _is_long(key) else _encode(key if isinstance(value, str) else value).decode()


def _is_long(text: bytes | str) -> bool:
    if isinstance(text, str):
        return len(text) > INLINE_BYTES or "\n" in text
    return len(text) > INLINE_BYTES or b"\\n" in text


def _hashable_form(value: object) -> bytes | str:
    """Return a hashable form of a value. A string is returned unchanged, because the roles of a template share
    the string object and its cached hash.
    """
    return artifact_references.abbreviate(value) if isinstance(value, str) else _encode(value)


def needs_line_diff(change: diff.Change) -> bool:
    """Return whether a changed value needs a line diff. That is the case if the value is too long for one line of
    the plan, or has several lines.
    """
    old, new = change.old, change.new
    if isinstance(old, str) and isinstance(new, str) and not (_is_long(old) or _is_long(new)):
        return False
    return _is_long(_hashable_form(old)) or _is_long(_hashable_form(new))


@model.cached_on_argument
def find_all(difference: diff.Difference) -> tuple[SharedTextChange, ...]:
    """Return all changed values that need a line diff. Those of settings, sites and servers come first, followed by
    those of roles.
    """
    other = [
        SharedTextChange(change, owner=owner)
        for owner, changes in (
            *(("setting", (change,)) for change in difference.settings),
            *((f"site {item.name}", item.changes) for item in difference.sites),
            *((f"server {item.name}", item.changes) for item in difference.servers),
            *((f"template {item.name}", item.changes) for item in difference.unused_templates),
            *((f"{item.name}, which does not run", item.changes) for item in difference.idle),
        )
        for change in changes
        if needs_line_diff(change)
    ]
    return (*other, *_group_by_text_change(difference).values())


def _group_by_text_change(difference: diff.Difference) -> dict[Hashable, SharedTextChange]:
    """Group the roles that have the same change to a text. Only the changed lines are compared, so the surrounding
    lines may differ between sites.
    """
    shared: dict[Hashable, SharedTextChange] = {}
    for role in difference.roles:
        for change in role.changes:
            if needs_line_diff(change):
                essence = groups.grouping_key(
                    change, groups.placement_of(role).site, groups.shared_values(difference)
                ) or (
                    _hashable_form(change.old),
                    _hashable_form(change.new),
                )
                key = (role.template, change.path, essence)
                if key not in shared:
                    shared[key] = SharedTextChange(change)
                shared[key].roles.append(role)
    return shared


def differing_lines(old: object, new: object) -> tuple[str, ...]:
    """Return the lines that differ between two values, or nothing if the values are equal."""
    old, new = _make_comparable(old, new), _make_comparable(new, old)
    before, after = list(_lines(old)), list(_lines(new))
    if isinstance(old, str) and isinstance(new, str) and old and new:
        ends = old.endswith("\n"), new.endswith("\n")
        before += [NO_NEWLINE] if ends == (False, True) else []
        after += [NO_NEWLINE] if ends == (True, False) else []
    if before == after and old != new:
        before, after = _as_json(old), _as_json(new)
    return line_diff.unified(before, after)


def _make_comparable(value: object, other: object) -> object:
    """Make two versions of a file comparable, and return the adjusted `value`. A file is either a plain string or a
    map with `text` and settings such as the mode. If `value` is a string and `other` is such a map, `value` is
    wrapped in a map too.
    """
    if isinstance(value, str) and isinstance(other, Mapping) and isinstance(other.get("text"), str):
        return {"text": value}
    return value


def _lines(value: object) -> Iterator[str]:
    """Convert a value to lines for a line diff. A string is split into its lines, a list such as a command gives
    one line per item, and a map gives `key: value` lines.
    """
    if value is None:
        return
    if isinstance(value, str):
        yield from value.removesuffix("\n").split("\n")
    elif isinstance(value, Mapping):
        for key, item in sorted(value.items()):
            inner = list(_lines(item))
            if len(inner) == 1:
                yield f"{key}: {inner[0]}"
            else:
                yield f"{key}:"
                yield from (f"  {line}" for line in inner)
    elif isinstance(value, list | tuple):
        for item in value:
            yield from _lines(item)
    else:
        yield msgspec.json.encode(value).decode()


def _as_json(value: object) -> list[str]:
    """Format a value as JSON to distinguish values that look alike, such as a number and the text of its digits."""
    return [] if value is None else msgspec.json.format(msgspec.json.encode(value), indent=2).decode().split("\n")
