"""Describes the programs that read a folder of settings. Those that need attention come first, and programs with the
same state and reason share a line.
"""

import collections
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from tiercast.api import kv, readers
from tiercast.common import durations, key_names, wording
from tiercast_cli.keys.settings import site_text

NAMED: Final = 10  # lines for each state, and servers in a line
HOSTS: Final = 3  # in the line of a group
ROWS: Final = 30  # a longer table combines equal rows
_UNCOUNTED: Final = {
    readers.FAILED: "{} whose last start has failed",
    readers.BASE: "{} with the base instead of its site's values",
    readers.INVALID_SITE: "{} whose site has invalid values",
    readers.DOWN: "{} not running",
    readers.SILENT: "{} without a recent report",
    readers.UNKNOWN: "{} without any report",
}


_COUNTED: Final = readers.CURRENT, readers.WAITING, readers.REJECTED, readers.CALLBACK_FAILED


def _choose_nouns(listed: Sequence[readers.Reader]) -> tuple[str, str]:
    """A list has a row for each process, so it counts programs only if each of them has one process."""
    programs = {(one.server, one.role or (one.account, one.program)) for one in listed}
    return ("program", "programs") if len(programs) == len(listed) else ("process", "processes")


def summarise(state: readers.Readers, written: int = 0) -> str:
    listed = sum(one.state == readers.CURRENT for one in state.readers)  # more than counted after `discount_overrides`
    total = max(state.current, listed) + state.waiting + state.rejected + state.callback_failed
    nouns = _choose_nouns([one for one in state.readers if one.state in _COUNTED])
    programs, settings = wording.count(total, *(f"reporting {one}" for one in nouns)), written and f"revision {written}"
    text = f"{state.current} of {programs} {'uses' if total == 1 else 'use'} {settings or 'the current settings'}"
    if not total:
        text = (
            f"no program uses {settings or 'the current settings'}" if state.invalid_site else "no program is reporting"
        )
    if sites := len(state.offline_sites):
        return f"{text}; {wording.count(sites, 'site')} {'is' if sites == 1 else 'are'} offline"
    return text


def tabulate(listed: Sequence[readers.Reader]) -> tuple[list[str], list[list[str]]]:
    """Return the head and the rows of the table of programs."""
    groups = collections.defaultdict[object, list[readers.Reader]](list)
    for index, one in enumerate(listed):
        folder = one.prefix.removeprefix(key_names.ROOT) or one.prefix
        is_silent = one.state == readers.SILENT  # its text has the age, which differs between programs
        same = folder, one.program, one.role, one.revision, one.state if is_silent else _describe_state(one)
        groups[same if len(listed) > ROWS else index].append(one)
    rows = [_row(group) for group in groups.values()]
    head = [name for name in rows[0] if name not in {"ROLE", "SITE"} or any(row[name] for row in rows)]
    return head, [[row[name] for name in head] for row in rows]


def _row(group: Sequence[readers.Reader]) -> dict[str, str]:
    first = min(group, key=lambda one: one.age_s)
    return {
        "FOLDER": first.prefix.removeprefix(key_names.ROOT) or first.prefix,
        "PROGRAM": first.program,
        "ROLE": first.role,
        "SITE": wording.listing(dict.fromkeys(one.site for one in group if one.site), 1),
        "HOST": wording.listing(dict.fromkeys(one.host for one in group), HOSTS),
        "PID": f"({len(group)} {_choose_nouns(group)[1]})" if len(group) > 1 else str(first.pid or ""),
        "REVISION": str(first.revision or ""),
        "STATE": _describe_state(first),
    }


def _describe_state(one: readers.Reader) -> str:
    reason = f"revision {one.rejected}{one.reason and ': '}{one.reason}"
    waiting = _why_waiting(one)
    is_exception = " " not in one.callback_error  # `kv render` reports a sentence
    texts = {
        readers.REJECTED: f"rejected {reason}",
        readers.CALLBACK_FAILED: f"on_change raised {one.callback_error}" if is_exception else one.callback_error,
        readers.WAITING: f"waiting{waiting and ': '}{waiting}",
        readers.FAILED: f"failed to start with {reason}",
        readers.BASE: "reads the base, not its site's values",
        readers.INVALID_SITE: "its site's new values are invalid",
        readers.SILENT: f"silent for {durations.format_duration(round(one.age_s))}",
    }
    ignored = wording.listing(one.list_ignored())
    return texts.get(one.state, f"{one.state}, but a variable overrides {ignored}" if ignored else one.state)


def discount_overrides(state: readers.Readers, written: int, key: str) -> tuple[readers.Readers, list[str]]:
    """Return the state without the confirmations of programs that ignore a written key, and lines about them."""
    groups = collections.defaultdict[tuple[str, str], list[readers.Reader]](list)
    for one in state.readers:
        if one.state != readers.CURRENT:
            continue
        if ignored := one.list_ignored(written or state.revision + 1, key):
            groups[one.role or one.program, f"where a variable overrides {wording.listing(ignored)}"].append(one)
        elif key.startswith(one.prefix) and not key.endswith("/") and not one.reads(key):
            groups[one.role or one.program, f"which does not use {key.removeprefix(one.prefix)}"].append(one)
    lines = [
        f"warning: no effect on {name} on {_describe_group(group)}, {cause}" for (name, cause), group in groups.items()
    ]
    current = state.current - sum(map(len, groups.values()))
    return msgspec.structs.replace(state, current=current), list(map(wording.escape_line_breaks, lines))


def describe_programs(state: readers.Readers, wait_s: float) -> Iterator[str]:
    """Yield the lines about the programs that do not use the current settings."""
    for kind, opening in (
        (readers.REJECTED, "rejected by"),
        (readers.CALLBACK_FAILED, "on_change has failed in"),
        (readers.WAITING, f"no answer after {durations.format_duration(wait_s)} from"),
        (readers.FAILED, "the last start has failed for"),
        (readers.BASE, "warning: the base instead of the site's values is read by"),
        (readers.DOWN, "not running:"),
        (readers.SILENT, "no recent report from"),
        (readers.UNKNOWN, "no report from"),
    ):
        groups = collections.defaultdict[tuple[str, str], list[readers.Reader]](list)
        for one in (one for one in state.readers if one.state == kind):
            groups[one.role or one.program, _reason(one)].append(one)
        shown = sorted(groups.items(), key=lambda item: (item[1][0].awaits_turn, -len(item[1])))[:NAMED]
        for (name, reason), group in shown:
            words = "postponed by" if kind == readers.WAITING and group[0].postponed else opening
            words = "skipped by" if kind == readers.REJECTED and group[0].awaits_turn else words
            yield wording.escape_line_breaks(f"{words} {name} on {_describe_group(group)}{reason and ': '}{reason}")
        if (rest := getattr(state, kind) - sum(len(group) for _, group in shown)) > 0:
            yield f"{opening} {wording.count(rest, 'more program' if shown else 'program')}"


def _why_waiting(one: readers.Reader) -> str:
    if one.reason and not one.rejected:
        return f"it has failed with these values, and is trying them again ({one.reason})"
    return one.postponed or ("the program still has the old secrets" if one.has_old_secrets else "")


def _reason(one: readers.Reader) -> str:
    reasons = {readers.CALLBACK_FAILED: one.callback_error, readers.WAITING: _why_waiting(one), readers.SILENT: ""}
    reasons[readers.BASE] = "it is a client of the coordinator, and should read its server's copy"
    return reasons.get(one.state, one.reason)


def _describe_group(group: Sequence[readers.Reader]) -> str:
    """Say where the programs run, and which revision they use."""
    first, is_single = group[0], len(group) == 1
    hosts = dict.fromkeys(one.host for one in group)
    text = wording.listing(hosts, HOSTS)
    if len(group) > len(hosts):
        text += f" ({len(group)} processes)"
    elif is_single and first.pid and not first.role:
        text += f" (pid {first.pid})"
    if first.state not in {readers.REJECTED, readers.WAITING, readers.SILENT} or not first.pid:
        return text
    if not any(revisions := {one.revision for one in group}):
        may_be_starting = first.role or first.restarts
        return text if may_be_starting else f"{text}, which {'has' if is_single else 'have'} no valid settings"
    verb = "last used" if first.state != readers.REJECTED else "keeps" if is_single else "keep"
    return f"{text}, which {verb} {f'revision {first.revision}' if len(revisions) == 1 else 'earlier revisions'}"


def describe_gaps(state: readers.Readers, site: str = "") -> Iterator[str]:
    """Yield the lines about what the count does not cover. With a site, leave out the other invalid sites."""
    counts = ((getattr(state, kind), text) for kind, text in _UNCOUNTED.items())
    if left_out := [text.format(wording.count(count, "program")) for count, text in counts if count]:
        yield f"the count leaves out {', '.join(left_out)}"
    for servers, cause in (
        (state.waiting_servers, "no response about the current settings"),
        (state.offline_servers, "offline"),
    ):
        if servers:
            yield f"unknown: the programs on {wording.listing(servers, NAMED)} ({cause})"
    for folder, groups in state.invalid_sites.items():
        yield from site_text.describe_invalid(folder, site_text.select_invalid(groups, site))
    if state.collecting_s:
        left = durations.format_duration(max(1, round(state.collecting_s)))
        yield f"the count is incomplete: after a restart or failover, reports are still being collected for {left}"
    if state.overflow:
        yield "the count is incomplete: reports have been dropped, because there are too many programs"


def has_programs(state: readers.Readers) -> bool:
    """Return whether anything is known to read the keys as settings. A role that merely may read them is not."""
    return any(getattr(state, kind) for kind in readers.STATES if kind != readers.UNKNOWN)


def name_awaited(listed: Iterable[readers.Reader]) -> dict[str, str]:
    """Return the programs that have not answered yet, each with the server whose copy it reads."""
    waiting = (one for one in listed if one.state == readers.WAITING)
    return {wording.escape_line_breaks(f"{one.role or one.program} on {one.host}"): one.server for one in waiting}


def announce(state: readers.Readers, left_s: float) -> str:
    """Say what a command waits for, and for how long."""
    awaited = []
    if state.waiting:
        awaited.append(wording.listing(name_awaited(state.readers), HOSTS) or wording.count(state.waiting, "program"))
    if state.waiting_servers:
        awaited.append(wording.count(len(state.waiting_servers), "server"))
    if state.collecting_s:
        awaited.append("the reports that follow a restart or failover")
        left_s = left_s if state.waiting or state.waiting_servers else min(left_s, state.collecting_s)
    has_turns = any(one.awaits_turn for one in state.readers)
    limit = durations.format_duration(max(1, round(left_s))) + " for each replica's turn" * has_turns
    return f"waiting for {' and '.join(awaited) or 'programs to confirm the settings'} (up to {limit})"


def without_programs(state: readers.Readers, delivery: kv.Delivery | None) -> readers.Readers:
    """Return the state to describe for keys that are plain data, whose servers only `describe_delivery` names."""
    if delivery is None:
        return msgspec.structs.replace(state, unknown=0)
    waiting_servers = tuple(one for one in state.waiting_servers if one not in delivery.waiting)
    return msgspec.structs.replace(state, unknown=0, waiting_servers=waiting_servers, offline_servers=())


def describe_delivery(state: readers.Readers, delivery: kv.Delivery | None, wait_s: float) -> Iterator[str]:
    """Yield the lines about the servers' copies, without the servers that `describe_gaps` names."""
    if delivery is None:
        return
    total = delivery.confirmed + len(delivery.waiting) + len(delivery.offline)
    counted = set(state.offline_servers).difference(delivery.offline, delivery.waiting)
    note = " (an offline server counts if it already has these values)" if counted else ""
    yield f"stored on {delivery.confirmed} of {wording.count(total, 'server')}{note}"
    if offline := sorted(set(delivery.offline) - set(state.offline_servers)):
        yield f"offline, will catch up after reconnecting: {wording.listing(offline, NAMED)}"
    if waiting := sorted(set(delivery.waiting) - set(state.waiting_servers)):
        yield f"not confirmed after {durations.format_duration(wait_s)}: {wording.listing(waiting, NAMED)}"
