"""Formats findings and plans as plain text for both the command line and the API.

Every violated rule, offline server and changed role appears in the output, either by name or in a count.
"""

import sys
from collections.abc import Callable, Collection, Iterator, Sequence

import msgspec

from tiercast.api import findings
from tiercast.common import redaction, wording
from tiercast_core.document.changes import as_written, diff, groups, renames, text_changes, text_rendering, transition

LINE_CHARACTERS = 120  # of a quoted line; JSON may be one line of megabytes
ROLES = 40  # shown without --full
CHANGES = 4  # of one role
OFFLINE_LINES = 3  # that may say the same about different servers
UNBOUNDED = sys.maxsize


def render_finding(finding: findings.Finding, text: str) -> str:
    """Format a validation error or warning with its position, message, source line and hint. `text` is the
    content of the source file.
    """
    return render_finding_with_line(finding, *excerpt(finding, text))


def render_finding_with_line(finding: findings.Finding, shown: str, caret: int) -> str:
    """Format a validation error or warning like `render_finding`, for a caller that already has the source line.
    `shown` is that line, and `caret` is the column to mark.
    """
    place = f"{finding.file}:{finding.line}:{finding.column}: " if finding.file else ""
    lines = [f"{place}{finding.severity} {finding.rule}: {finding.message}"]
    lines += _source_lines(finding, shown, caret)
    if finding.hint:
        lines.append(f"  hint: {finding.hint}")
    return "\n".join(lines)


def excerpt(finding: findings.Finding, text: str) -> tuple[str, int]:
    """Return the shortened line of `text` that the finding refers to, and the finding's column in that line. The
    line is empty if `text` has no such line.
    """
    lines = text.split("\n", finding.line)
    if len(lines) < finding.line or not lines[finding.line - 1].strip():
        return "", 0
    line = lines[finding.line - 1].rstrip("\r")
    start = max(0, finding.column - 1 - LINE_CHARACTERS // 2) if len(line) > LINE_CHARACTERS else 0
    before = min(start, LINE_CHARACTERS)  # a secret's name may precede the visible part
    visible_text = redaction.mask_line(line[start - before : start + 2 * LINE_CHARACTERS])[before:][:LINE_CHARACTERS]
    return visible_text.replace("\t", " "), finding.column - start


def _source_lines(finding: findings.Finding, source_line: str, caret: int) -> list[str]:
    if not source_line:
        return []
    number = str(finding.line)
    margin = " " * len(number)
    return [f"  {number} | {source_line}", f"  {margin} | {' ' * (caret - 1)}^"]


def render_difference(difference: diff.Difference, *, full: bool = False, room: int = UNBOUNDED) -> str:
    """Format the differences between two documents as text. The last line gives the number of roles for each
    action.
    """
    return render_diff_with_omissions(difference, full=full, room=room).text


class Rendered(msgspec.Struct, frozen=True):
    """A plan or difference that has been formatted as text."""

    text: str
    left_out: int
    """The number of lines and items that the text counts but does not list."""


def render_plan_with_omissions(
    plan: transition.Plan, *, full: bool = False, room: int = UNBOUNDED, uninterrupted: Collection[str] = ()
) -> Rendered:
    """Format a plan, and count the lines and items that the text omits. The `uninterrupted` roles already run with
    their new settings.

    The parts that require action from the user come last, so that they stay on the screen. `room` is the size limit
    in bytes. If the text is too large, the other parts are shortened first.
    """
    page = _SizeLimitedFormatter(room, full=full)
    refused = list(_refusals(plan, page))
    warned = page.fitting_lines(plan.warnings, lambda item: f"warning {item.rule}: {item.message}", "warnings")
    absent = plan.absent if full else sorted(plan.absent, key=lambda absent_server: absent_server.outcome, reverse=True)
    offline_lines = page.fitting_lines(
        _group_offline_servers(absent, single=full), _format_offline_servers, "offline servers", len
    )
    removals = plan.removals
    removed = [f"removes {removals}; to confirm, add --allow-removals {removals.count}"] if removals.hazard else []
    changed, kept = _split_roles(plan.difference, uninterrupted)
    lines = [*_difference(plan.difference, page, uninterrupted), *offline_lines, *removed, *warned, *refused]
    last = summary(msgspec.structs.replace(plan, difference=changed) if kept.roles else plan)
    return Rendered("\n".join((*lines, last)), page.left_out)


def _split_roles(
    difference: diff.Difference, uninterrupted: Collection[str]
) -> tuple[diff.Difference, diff.Difference]:
    """Return a difference in which the `uninterrupted` roles count as unchanged, and one with only those roles."""
    kept = tuple(one for one in difference.roles if one.role in uninterrupted)
    if not kept:
        return difference, diff.Difference()
    roles = tuple(one for one in difference.roles if one.role not in uninterrupted)
    changed = msgspec.structs.replace(difference, roles=roles, unchanged=difference.unchanged + len(kept))
    return changed, diff.Difference(roles=kept)


def _group_offline_servers(
    absent: Sequence[transition.AbsentServer], *, single: bool
) -> list[list[transition.AbsentServer]]:
    """Group the offline servers about which the plan says the same, if there are more than a few of them."""
    by_text: dict[str, list[transition.AbsentServer]] = {}
    for server in absent:
        by_text.setdefault(server.name if single else server.description, []).append(server)
    grouped: list[list[transition.AbsentServer]] = []
    for servers in by_text.values():
        grouped += [servers] if len(servers) > OFFLINE_LINES else [[server] for server in servers]
    return grouped


def _format_offline_servers(servers: Sequence[transition.AbsentServer]) -> str:
    if servers[0].outcome == "not enrolled yet":
        return f"not installed yet: {wording.listing(server.name for server in servers)}"
    if len(servers) == 1:
        return f"offline {servers[0].name}: {servers[0].description}"
    listed = wording.listing(server.name for server in servers)
    return f"{wording.count(len(servers), 'offline server')} ({listed}): {servers[0].description}"


def render_diff_with_omissions(difference: diff.Difference, *, full: bool = False, room: int = UNBOUNDED) -> Rendered:
    """Format the differences between two documents like `render_difference`. Return the text together with the
    number of lines and items that it omits.
    """
    page = _SizeLimitedFormatter(room, full=full)
    lines = [*_difference(difference, page), _counts(difference)]
    return Rendered("\n".join(lines), page.left_out)


class _SizeLimitedFormatter:
    """Formats the lists of a plan within a size limit in bytes. Each list shows its first items and says how many
    more there are.
    """

    def __init__(self, room: int, *, full: bool) -> None:
        self._most = None if full else ROLES
        self._room = room
        self._left_out = 0
        self._texts = text_rendering.LineBudget(full=full)

    @property
    def left_out(self) -> int:
        """Return how many items and lines the output does not show individually."""
        return self._left_out + self._texts.left_out

    def fitting_lines[Item](
        self,
        items: Sequence[Item],
        line: Callable[[Item], str],
        things: str,
        size: Callable[[Item], int] = lambda _: 1,
    ) -> list[str]:
        """Return one line for each item that fits, followed by a line that says how many were omitted. An item
        may stand for several objects, such as a group of roles; `size` returns how many.
        """
        lines: list[str] = []
        for item in items[: self._most]:
            text = line(item)
            self._room -= len(text.encode()) + 1
            if self._room < 0:
                break
            lines.append(text)
            self._left_out += size(item) if size(item) > 1 else 0
        omitted = sum(map(size, items[len(lines) :]))
        self._left_out += omitted
        return [*lines, f"{wording.and_more(omitted)} {things}"] if omitted else lines

    def roles(self, difference: diff.Difference, line: Callable[[groups.Group], str]) -> list[str]:
        """Return the plan's lines for the changed roles. Identical changes share one line, unless the full output
        was requested.
        """
        grouped = groups.of_roles(difference)
        if self._most is None:
            grouped = [groups.Group([change]) for group in grouped for change in group.changes]
        return self.fitting_lines(grouped, line, "roles", lambda group: len(group.changes))

    def items(self, items: Sequence[diff.SiteOrServerChange], noun: str) -> list[str]:
        """Return the plan's lines for the changed sites or servers. Identical changes share one line, unless the
        full output was requested.
        """
        grouped = [[item] for item in items] if self._most is None else groups.group_item_changes(items)
        return self.fitting_lines(grouped, lambda group: _format_item_group(group, noun), f"{noun}s", len)

    def texts(self, changes: Sequence[text_changes.SharedTextChange]) -> list[str]:
        """Return the plan's line diffs for changed files and other long values. If not all diffs fit, the last line
        says how many were omitted.
        """
        lines: list[str] = []
        for change in changes:
            if self._texts.lines <= 0 and not self._texts.full:
                break
            text = text_rendering.format_diff_block(change.compute_diff(), self._texts)
            self._room -= len(text.encode()) + 1
            if self._room < 0:
                break
            lines.append(text)
        omitted = len(changes) - len(lines)
        self._left_out += omitted
        return [*lines, wording.and_more(omitted, "changed text")] if omitted else lines


def summary(plan: transition.Plan) -> str:
    """Return the last line of a plan, which counts the roles by action."""
    if plan.verdict == "unchanged":
        return "unchanged: the document is the active one"
    counts = _counts(plan.difference)
    if plan.renames:
        counts += f"; renames {renames.describe_inferred(plan.renames)}"
    return f"refused: {counts}" if plan.verdict == "refused" else counts


def _counts(difference: diff.Difference) -> str:
    count = renames.merge_renames(difference).count
    return (
        f"{count(diff.RoleAction.START)} to start, {count(diff.RoleAction.STOP)} to stop, "
        f"{count(diff.RoleAction.HOT)} to reload, {count(diff.RoleAction.RESTART)} to restart, "
        f"{count(diff.RoleAction.MOVE)} to move, {difference.unchanged} unchanged"
    )


def _verb(action: diff.RoleAction) -> str:
    """Return the verb that starts a role's line in the plan, such as `restart` or `reload`."""
    return "reload" if action is diff.RoleAction.HOT else action


def _refusals(plan: transition.Plan, page: _SizeLimitedFormatter) -> Iterator[str]:
    """Yield the first few violations of each rule, each with the steps that resolve it."""
    by_rule: dict[str, list[transition.Refusal]] = {}
    for refusal in plan.refusals:
        by_rule.setdefault(refusal.rule, []).append(refusal)
    for rule, refusals in by_rule.items():
        yield from page.fitting_lines(refusals, _refusal, f"refused by {rule}")


def _refusal(refusal: transition.Refusal) -> str:
    steps = (f"  {number}. {step}" for number, step in enumerate(refusal.steps, 1))
    return "\n".join((f"refused {refusal.rule}: {refusal.message}", *steps))


def _difference(
    stored: diff.Difference, page: _SizeLimitedFormatter, uninterrupted: Collection[str] = ()
) -> Iterator[str]:
    difference = as_written.without_internal_labels(stored)
    yield from page.items(difference.sites, "site")
    yield from page.items(difference.servers, "server")
    yield from page.fitting_lines(difference.settings, lambda change: f"setting {_change(change)}", "settings")
    yield from page.fitting_lines(difference.unused_templates, lambda item: f"template {_item(item)}", "templates")
    yield from page.fitting_lines(
        difference.idle, lambda item: f"{_item(item)}; it does not run", "roles that do not run"
    )
    changed, kept = _split_roles(difference, uninterrupted)
    yield from page.roles(changed, _format_role_group)
    yield from page.roles(kept, _format_uninterrupted_group)
    yield from page.texts(text_changes.find_all(difference))


def _format_item_group(items: Sequence[diff.SiteOrServerChange], noun: str) -> str:
    if items[0].action == "renamed":
        pairs = wording.listing(f"{item.name} to {item.changes[0].new}" for item in items)
        subject = noun if len(items) == 1 else wording.count(len(items), noun)
        return f"{subject} renamed: {pairs}; {renames.CARRIED_OVER}"
    if len(items) == 1:
        return f"{noun} {_item(items[0])}"
    paths = f" ({', '.join(change.path for change in items[0].changes)})" if items[0].changes else ""
    return f"{wording.count(len(items), noun)} {items[0].action}{paths}: {wording.listing(item.name for item in items)}"


def _format_role_group(group: groups.Group) -> str:
    first = group.changes[0]
    if len(group.changes) == 1:
        return _role(first)
    line = (
        f"{_verb(first.action):<8}{group.name}: {wording.count(len(group.changes), 'role')} on "
        f"{wording.count(group.site_count, 'site')}"
    )
    if renames.former_name(first):
        return f"{line}: renamed{first.keeps and '; they keep their data'}"
    if first.action in {diff.RoleAction.STOP, diff.RoleAction.MOVE}:
        line += f" ({wording.listing((change.role for change in group.changes), 3)})"
    site = groups.placement_of(first).site
    reasons = [
        _change(change)
        if group.same_values and all(change in other.changes for other in group.changes)
        else groups.site_independent_path(change, site)
        for change in _shown_changes(first)
    ]
    line += f": {wording.listing(reasons, CHANGES)}" if reasons else ""
    line += "" if group.same_values else " (the values differ)"
    return f"{line}; their data stays on the servers" if first.keeps else line


def _format_uninterrupted_group(group: groups.Group) -> str:
    description = _format_role_group(group).partition(" ")[2].lstrip()
    return f"{'leave':<8}{description}; the earlier change has not started there, so nothing restarts"


def _item(item: diff.SiteOrServerChange) -> str:
    return f"{item.name} {item.action}{_format_changes(item.changes)}"


def _role(change: diff.RoleChange) -> str:
    location = groups.placement_of(change)
    where = f"{location.server} ({location.site})"
    if former := renames.former_name(change):
        data = change.keeps and f"; it keeps its data in {change.keeps}"
        return f"{_verb(change.action):<8}{change.role} on {where}: renamed from {former}{data}"
    if change.action is diff.RoleAction.MOVE and change.old is not None:
        where = f"{change.old.server} -> {where}"
    return (
        f"{_verb(change.action):<8}{change.role} on "
        f"{where}{_format_changes(_shown_changes(change))}{_data_note(change)}"
    )


def _data_note(change: diff.RoleChange) -> str:
    """Describe where the data of a removed role stays, and which data a renamed role takes over."""
    if change.old is None and change.placed is not None and change.placed.identity != change.role:
        return f"; it uses the data in state/{change.placed.identity}/"
    if not change.keeps or change.old is None:
        return ""
    return f"; its data stays in {change.keeps} on {change.old.server}"


def _shown_changes(change: diff.RoleChange) -> tuple[diff.Change, ...]:
    """Return the changes to print. For a moved role, omit the changes that merely result from the move."""
    if change.action is not diff.RoleAction.MOVE:
        return change.changes
    return tuple(item for item in change.changes if item.path not in {"site", "server", "address", "node"})


def _format_changes(changes: tuple[diff.Change, ...]) -> str:
    return f": {wording.listing(map(_change, changes[:CHANGES]), CHANGES, total=len(changes))}" if changes else ""


def _change(change: diff.Change) -> str:
    """Format a changed value as `path old -> new`. If the value looks like a secret, or is a long text that gets
    its own line diff, return only the path.
    """
    if redaction.is_secret_name(change.path.rpartition(".")[2]):
        return change.path
    old, new = text_changes.format_inline(change.old), text_changes.format_inline(change.new)
    return change.path if old is None or new is None else redaction.redact_tokens(f"{change.path} {old} -> {new}")
