"""Formats a forecast as the lines that end a plan. The text stays short however many sites restart."""

import re
from collections.abc import Iterator, Sequence

from tiercast.api import forecast
from tiercast.common import wording

GROUPS = 12  # with two lines each
NAMES = 10
PROGRAMS = 4
SCHEDULED_GROUPS = 2  # more groups that the change leaves alone share one line
NOTES = 8
_DATE = re.compile(r"\d{4}-\d\d-\d\d ")
_UNCHANGED = "unchanged:"
_ORIGINS = {"kind": "implied"}
_WARNINGS = frozenset({"last_replica", "source", "stages"})
_UNINTERRUPTED = frozenset({forecast.START, forecast.RELOAD})


def append_forecast(page: str, prediction: forecast.Forecast | None, *, full: bool = False) -> str:
    """Append a forecast to the text of a plan. If the change starts waiting changes, the plan's summary says so."""
    if prediction is None:
        return page
    summary = page.rstrip().rpartition("\n")[2]
    if prediction.early is not None and (summary.startswith(_UNCHANGED) or summary.endswith(" unchanged")):
        page = f"{page.rstrip()}; starts {format_early_start(prediction.early, prediction.restarts)}"
    elif summary.startswith(_UNCHANGED) and all(one.cause == forecast.WAITING for one in prediction.restarts):
        return page
    if prediction.postponed_fixes and summary.endswith(" unchanged"):
        page = f"{page.rstrip()}; postpones an urgent fix at {wording.listing(prediction.postponed_fixes)}"
    text = "\n".join(_lines(prediction, full=full))
    return f"{page.rstrip()}\n{text}\n" if text else page


def _lines(prediction: forecast.Forecast, *, full: bool) -> Iterator[str]:
    if policy := _format_policy(prediction.policy):
        yield f"policy: {policy}"
    yield from restart_lines(prediction, full=full)
    if (started := prediction.early) is not None:
        instead = f"; {started.instead} would leave them waiting" if started.instead else ""
        changes = format_early_start(started, prediction.restarts)
        yield f"warning early: {changes} start ahead of their maintenance window{instead}"
    if sites := wording.listing(prediction.postponed_fixes, NAMES):
        yield (
            "warning urgent_fix: until this rollout has ended, an urgent fix can only start together with a later "
            f"release at {sites}"
        )


def restart_lines(prediction: forecast.Forecast, *, full: bool = False) -> Iterator[str]:
    """Yield a line for each group of restarts, under a heading for its time and place, and then the notes. With
    `full`, no list is shortened.
    """
    later = {site for group in prediction.restarts if group.when != forecast.NOW for site in group.sites}
    groups = [
        group
        for group in prediction.restarts
        # Otherwise, the later restart of an offline site would seem to be its next one.
        if _is_informative(group) or (group.offline and group.waiting_revisions and later & {*group.sites})
    ]
    scheduled = [group for group in groups if group.cause == forecast.WAITING]
    if full or len(scheduled) <= SCHEDULED_GROUPS:
        scheduled = []
    groups = [group for group in groups if not (scheduled and group.cause == forecast.WAITING)]
    by_site = any(one.name == "by" and one.value == "site" for one in prediction.policy)
    blocks: dict[tuple[str, tuple[str, ...]], list[str]] = {}
    for group in groups if full else groups[:GROUPS]:
        heading = f"{_format_time(group)}: {_format_location(group, by_site=by_site, full=full)}"
        lines = blocks.setdefault((heading, group.sites), [heading])
        lines.append(f"    {_programs(group, full=full)}; {_format_strategy(group)}{_format_cause(group, prediction)}")
    yield from (line for lines in blocks.values() for line in lines)
    if not full and (rest := groups[GROUPS:]):
        yield f"later restarts: {_sites(rest)}; `-o json` lists them all"
    if scheduled:
        yield f"still waiting as scheduled{wording.listing(_waits_by_revision(scheduled, prediction), separator=';')}"
    for note in prediction.notes if full else prediction.notes[:NOTES]:
        yield f"warning {note.kind}: {note.message}" if note.kind in _WARNINGS else note.message
    if not full and len(prediction.notes) > NOTES:
        yield wording.and_more(len(prediction.notes) - NOTES, "note")


def _waits_by_revision(groups: Sequence[forecast.Restarts], prediction: forecast.Forecast) -> Iterator[str]:
    """Yield each awaited revision with the sites that wait for it, starting with the oldest."""
    if staged := [group for group in groups if group.stage]:
        yield f" for their stage: {_sites(staged)}"
    numbers = {number for group in groups for number in group.waiting_revisions}
    for number in sorted(numbers, key=lambda one: prediction.first_revisions.get(one, one)):
        sites = _sites([group for group in groups if number in group.waiting_revisions])
        yield f" for {_revisions([number], prediction)}: {sites}"
    if others := [group for group in groups if not (group.stage or group.waiting_revisions)]:
        yield f" at {_sites(others)}"


def format_early_start(started: forecast.Early, restarts: Sequence[forecast.Restarts] = ()) -> str:
    """Return a phrase such as `waiting changes at 2 other sites (4 servers)`. If the forecast's `restarts` show that
    the command only starts waiting changes, no site is an "other" site.
    """
    if not started.sites:
        return f"waiting changes on {wording.count(started.servers, 'other server')}"
    is_only_effect = restarts and all(group.cause != forecast.CHANGE for group in restarts)
    sites = wording.count(started.sites, "site" if is_only_effect else "other site")
    return f"waiting changes at {sites} ({wording.count(started.servers, 'server')})"


def _format_policy(settings: Sequence[forecast.Setting]) -> str:
    """List the settings that somebody has chosen, and the defaults that are in force because of them."""
    values = {one.name: one.value for one in settings}
    is_watched = bool(values.get("stages")) or values.get("auto_revert") == "true"
    in_force = {
        "stages": bool(values.get("stages")),
        "stage_time": is_watched,
        "keep": values.get("keep") != "0",
    }
    return ", ".join(
        f"{one.name} {one.value or 'none'} ({_ORIGINS.get(one.origin, one.origin)})"
        for one in settings
        if in_force.get(one.name) or (one.origin != "default" and one.name != "stage_time")
    )


def _is_informative(group: forecast.Restarts) -> bool:
    """Return whether a group says more than the list of changed roles and the list of offline servers do."""
    if group.when != forecast.NOW or group.cause not in {forecast.CHANGE, forecast.WAITING}:
        return True
    actions = {program.action for server in group.servers for program in server.programs}
    return group.cause == forecast.CHANGE and not actions <= _UNINTERRUPTED


def _format_time(group: forecast.Restarts) -> str:
    parts = (
        "after the freeze," if group.when == forecast.FREEZE else "",
        group.local_time and f"{wording.format_time(group.at)} ({_DATE.sub('', group.local_time)})",
        f"in step {group.step}" if group.step else "",
        f"in stage {group.stage}" if group.stage else "",
        "once the rollout continues" if group.when == forecast.ROLLOUT else "",
    )
    earliest = "on joining" if group.not_installed else "on reconnecting" if group.offline else "now"
    text = " ".join(filter(None, parts)) or earliest
    is_exact = group.when in {forecast.WINDOW, forecast.FREEZE} and not group.offline
    return f"{'earliest' if group.local_time and not is_exact else 'next'} restart {text}"


def _format_location(group: forecast.Restarts, *, by_site: bool, full: bool) -> str:
    if group.stage and not by_site:
        places, total = [one.server for one in group.servers], group.server_count
    else:
        places, total = [f"site {site}" if group.stage else site for site in group.sites], len(group.sites)
    absence = " (not installed)" if group.not_installed else " (offline)" * group.offline
    return wording.listing(places, total if full else NAMES, total=total) + absence


def _programs(group: forecast.Restarts, *, full: bool) -> str:
    listed = [(program, server.server) for server in group.servers for program in server.programs]
    qualifier = "" if any(program.certain for program, _ in listed) else "possibly "
    if full or group.program_count <= PROGRAMS:
        by_action: dict[str, list[str]] = {}
        for program, server in listed:
            action = program.action if program.certain else f"possibly {program.action}"
            by_action.setdefault(action, []).append(f"{program.role} on {server}")
        return "; ".join(f"{action} {', '.join(items)}" for action, items in by_action.items())
    servers = wording.listing((one.server for one in group.servers), PROGRAMS, total=group.server_count)
    is_upgrade = all(program.action == forecast.UPGRADE for program, _ in listed)
    return (
        f"{qualifier}{'upgrade tiercast' if is_upgrade else wording.count(group.program_count, 'program')} on {servers}"
    )


def _format_strategy(group: forecast.Restarts) -> str:
    actions = {program.action for server in group.servers for program in server.programs}
    if actions <= {*_UNINTERRUPTED, forecast.UPGRADE}:
        return "no program stops"
    if not group.keep:
        return "all replicas together"
    if not group.takes_turns:
        return "together, because no replica can stay up"
    turns = "in turn" if group.keep == 1 else f"in turn, keeping {group.keep} replicas up"
    if group.interrupted:
        return f"{turns}, but no replica of {wording.listing(group.interrupted, PROGRAMS)} stays up at its site"
    return turns


def _format_cause(group: forecast.Restarts, prediction: forecast.Forecast) -> str:
    waiting = _revisions(group.waiting_revisions, prediction) if group.waiting_revisions else ""
    moves = "moves" if len(group.waiting_revisions) == 1 else "move"
    return {
        forecast.CHANGE: waiting and f"; takes along the waiting {waiting}",
        forecast.EARLY: f"; starts the waiting {waiting} ahead of the window",
        forecast.HANDOVER: "; to follow the active instance of a standby group",
        forecast.RESCHEDULED: f"; the waiting {waiting} {moves} to the window {group.window}",
    }.get(group.cause, f"; already scheduled{waiting and f' for {waiting}'}")


def _revisions(numbers: Sequence[int], prediction: forecast.Forecast) -> str:
    known = prediction.messages
    named = (
        wording.revision(number, prediction.first_revisions.get(number, 0)).removeprefix("revision ")
        + (f" ({wording.shorten(known[number], 60)})" if number in known else "")
        for number in reversed(numbers)
    )
    return f"{'revision' if len(numbers) == 1 else 'revisions'} {wording.listing(named, 2)}"


def _sites(groups: Sequence[forecast.Restarts]) -> str:
    return wording.listing(sorted({site for group in groups for site in group.sites}), NAMES)
