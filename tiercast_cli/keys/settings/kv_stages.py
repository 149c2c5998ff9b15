"""Follows a staged change of settings, which the coordinator drives, and defines `tiercast kv abort`."""

import collections
import shlex
from collections.abc import Callable, Iterator, Sequence
from typing import Final

import click
import msgspec

from tiercast import errors
from tiercast.api import readers, staged_changes
from tiercast.common import durations, key_names, wording
from tiercast.connection import api_client, change_requests, key_requests, polling
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import kv_progress

POLL_S: Final = 0.5
RETURN_S: Final = 10.0  # for which a command waits until the programs have the earlier values
IN_A_ROW_S: Final = 10.0  # between the end of one change and the start of the next, as in a script
_UNCONFIRMED: Final = {
    readers.WAITING: "no answer yet",
    readers.REJECTED: "the earlier values are rejected",
    readers.CALLBACK_FAILED: "on_change has failed",
    readers.INVALID_SITE: "the site has no valid earlier values",
    readers.SILENT: "no recent report",
}
_EXITS: Final = {
    staged_changes.PASSED: exits.Exit.OK,
    staged_changes.UNTRIED: exits.Exit.OK,
    staged_changes.SUPERSEDED: exits.Exit.SUPERSEDED,
}
_ENDINGS, _name = change_requests.ENDINGS, change_requests.format_folder
_UNREADABLE: Final = frozenset({exits.Exit.NOT_ALLOWED, exits.Exit.CONFLICT, exits.Exit.USAGE})
_OPEN: Final = frozenset({staged_changes.RUNNING, staged_changes.UNTRIED})
_COMPLETED: Final = frozenset({staged_changes.PASSED, staged_changes.REJECTED})


def read(console: session.Session, folder: str) -> staged_changes.Change | None:
    return console.client().call(key_requests.get("staged", {"prefix": folder})).as_(staged_changes.Found).change


def find_last(console: session.Session, prefix: str, **query: bool) -> staged_changes.Found:
    """Look for the last change of some keys. The result is empty if the token may not read it."""
    try:
        return console.client().call(key_requests.get("staged", {"prefix": prefix, **query})).as_(staged_changes.Found)
    except errors.TiercastError as error:
        if exits.of_code(api_client.code_of(error)) not in _UNREADABLE:
            raise
    return staged_changes.Found()


def withdraw(console: session.Session, change: staged_changes.Change, *, keeps_folder: bool = True) -> bool:
    """Tell the coordinator that the folder's own keys are wanted, and not the change. Return False if the change has
    reached the folder in the meantime. Without `keeps_folder`, it goes back even then.
    """
    request = {"prefix": change.prefix, "id": change.id, "keeps_folder": keeps_folder}
    after = kv_requests.post(console, "abort", request, errors.TEMPORARY).as_(staged_changes.Found).change
    if change.state != staged_changes.RUNNING:
        return True
    if after is None or after.id != change.id or after.state in {staged_changes.RUNNING, *_COMPLETED}:
        return False
    console.message("\n".join((f"ended the staged change by {change.author}", *_describe_return(after))))
    return True


def is_second_in_a_row(change: staged_changes.Change) -> bool:
    """Return whether a change closely follows one of the same account, which has not followed another in that way."""

    def follows(started: float, other: staged_changes.Outcome) -> bool:
        return (other.author, other.state) == (
            change.author,
            staged_changes.PASSED,
        ) and started - other.ended < IN_A_ROW_S

    starts = (change.started, *(one.started for one in change.earlier))
    return list(map(follows, starts, change.earlier[:2], strict=False)) in ([True], [True, False])


# --- texts ------------------------------------------------------------------------------------------------------------


def announce(change: staged_changes.Change, expected_s: float) -> str:
    time = f", which takes about {kv_progress.format_estimate(expected_s)}" if expected_s else ""
    stages = f" in {len(change.stages)} stages" if len(change.stages) > 1 else ""
    return f"trying the change on the programs that read {_name(change.prefix)}{stages}{time} (--urgent writes at once)"


def advise_on_several_keys(change: staged_changes.Change) -> str:
    return (
        "hint: each command has a trial of its own; to try several keys together, put them into a file and run "
        f"`tiercast kv apply FILE {shlex.quote(_name(change.prefix))}`"
    )


def print_stages(console: session.Session, change: staged_changes.Change, say: Callable[[str], None]) -> None:
    """A change that has only the clients of the coordinator has nothing to list."""
    if _count_sites(change.stages):
        say("\n".join(_describe_stages(change)))
    for warning in change.warnings:
        console.message(f"warning: {warning}")


def _describe_stages(change: staged_changes.Change) -> Iterator[str]:
    """Yield the lines about who gets a change when."""
    for number, one in enumerate(change.stages, 1):
        chosen = [site for site in one.sites if site not in {*one.added, *one.without_programs}]
        time = durations.format_option(one.run_s or change.stage_s)
        receivers, length = [_list_sites(chosen)] if chosen else [], "until ready" if one.is_brief else time
        receivers += ["all other programs"] if number == len(change.stages) else []
        who = " and ".join(receivers) or "no site"
        yield f"stage {number} of {len(change.stages)} ({one.selector}, {length}): {who}"
        if one.added:
            yield f"added to stage {number}, to try values that would otherwise be untried: {_list_sites(one.added)}"
    for cause, sites in change.left_for_last.items():
        if listed := [site for site in sites if site not in change.stages[-1].without_programs]:
            yield f"left for the last stage ({cause}): {wording.listing(listed)}"


def _count_sites(stages: Sequence[staged_changes.Stage]) -> int:
    return sum(len(set(one.sites).difference(one.without_programs)) for one in stages)


def _list_sites(sites: Sequence[str]) -> str:
    return f"{wording.count(len(sites), 'site')} ({wording.listing(sites)})"


def _describe_return(change: staged_changes.Change) -> Iterator[str]:
    reached, total = len(change.reached_sites), _count_sites(change.stages)
    if change.state == staged_changes.STUCK:
        yield "the change could not go back, so its values are still in the folder"
    elif change.state == staged_changes.REJECTED:
        yield f"the change stays in the folder{'' if change.auto_revert else ', because of --no-auto-revert'}"
    elif change.is_written:
        yield f"went back everywhere; the folder had the change from revision {change.revision}"
    elif change.is_deferred:
        spared = f"; {wording.count(total - reached, 'site')} never received the change" if total > reached else ""
        yield f"the folder has its earlier values again{spared}"
    elif reached and change.state == staged_changes.SUPERSEDED:
        yield f"the change had reached {wording.count(reached, 'site')}; the folder's current values apply again"
    elif reached:
        spared = f"; {wording.count(total - reached, 'site')} never received the change" if total > reached else ""
        yield f"went back at {wording.count(reached, 'site')}{spared}"
    else:
        yield "nobody has received the change"
    yield from change.notes


def describe(change: staged_changes.Change) -> Iterator[str]:
    """Yield the lines about a change that is running, or whose problem is open."""
    head = f"the staged change of {_name(change.prefix)} by {change.author}"
    if change.state == staged_changes.RUNNING:
        yield f"{head} is in stage {change.stage} of {len(change.stages)}, and waits for {change.waits_for}"
    elif change.state == staged_changes.UNTRIED:
        yield f"{head} is untried, and can still go back; it waits for {change.waits_for}"
    elif change.has_problem:
        yield f"{head} {_ENDINGS.get(change.state, change.state)} in {change_requests.describe_cause(change)}"


def describe_history(change: staged_changes.Change) -> Iterator[str]:
    """Yield a line for each recent change of a folder, newest first."""
    is_running = change.state in _OPEN
    yield from describe(change) if is_running else ()
    ended: list[staged_changes.Change | staged_changes.Outcome] = [change, *change.earlier]
    for one in ended[is_running:]:
        ending = f"{_ENDINGS.get(one.state, one.state)}{one.cause and ': '}{one.cause}"
        yield f"{wording.format_time(one.ended)}: a staged change of {_name(change.prefix)} by {one.author} {ending}"


# --- following --------------------------------------------------------------------------------------------------------


def await_end(console: session.Session, other: staged_changes.Change, expected_s: float, limit_s: float) -> None:
    """Wait for a change that another command has started. Raises `TimedOutError` if that takes too long."""
    time = f" (about {kv_progress.format_estimate(expected_s)})" if expected_s else ""
    name, deadline = (
        f"the change of {_name(other.prefix)} by {other.author}",
        console.clock.monotonic() + limit_s,
    )
    console.message(f"waiting until {name} has ended{time}; --urgent takes it back and writes at once")
    progress = kv_progress.Progress(console, expected_s, is_logged=False)
    for state in _read_states(console, other, deadline):
        if (other := state).state == staged_changes.RUNNING:
            progress.show(other)
    if other.state == staged_changes.RUNNING:
        raise errors.TimedOutError(f"nothing was written, because {name} is still running")
    console.message(f"{name} {_ENDINGS.get(other.state, other.state)}")


def follow(
    console: session.Session,
    change: staged_changes.Change,
    say: Callable[[str], None],
    expected_s: float,
    limit_s: float,
) -> staged_changes.Change:
    """Print the progress of a change until it has ended, and return its last state. Raises `TimedOutError` if that
    takes too long.
    """
    printed, warnings, progress = 0, set(change.warnings), kv_progress.Progress(console, expected_s)
    try:
        for state in _read_states(console, change, console.clock.monotonic() + limit_s):
            change = state
            for warning in (one for one in change.warnings if one not in warnings):
                console.message(f"warning: {warning}")
            warnings.update(change.warnings)
            for number, one in enumerate(change.stages[printed:], printed + 1):
                if one.result:
                    say(f"stage {number} of {len(change.stages)}: {one.result}")
                    printed = number
            if change.state == staged_changes.RUNNING:
                progress.show(change)
    except KeyboardInterrupt, errors.TiercastError:
        console.message(change_requests.describe_continuation(change))
        raise
    if change.state == staged_changes.RUNNING:
        raise errors.TimedOutError(
            f"timed out waiting for {change.waits_for or 'the programs'}",
            hint=change_requests.describe_continuation(change),
        )
    _print_end(console, change, say)
    return change


def _print_end(console: session.Session, change: staged_changes.Change, say: Callable[[str], None]) -> None:
    for line in _describe_end(change):
        say(line)
    if change.state in {staged_changes.WENT_BACK, staged_changes.REJECTED} and change.has_timed_out:
        _warn_of_unconfirmed(console, change)
        console.message(f"hint: `tiercast kv readers {_name(change.prefix)}` shows the state of the programs")
    elif change.state == staged_changes.WENT_BACK and not change.reason:  # no program has complained
        console.message("hint: find out whether the change has caused this, and then run the command again")
    elif change.state == staged_changes.WENT_BACK:
        console.message(
            "hint: correct the settings, and run the command again; if the values are right and the program is at "
            "fault, --urgent writes them at once"
        )
    elif change.state == staged_changes.REJECTED:
        history = f"tiercast kv history {_name(change.prefix)} --prefix"
        console.message(f"hint: correct the settings, or find earlier ones with `{history}`")


def _describe_end(change: staged_changes.Change) -> Iterator[str]:
    if change.state == staged_changes.PASSED:
        yield from change.notes if change.stages else ("the change has passed",)
        if change.watched_until:
            time = durations.format_option(change.watch_s)
            yield f"the coordinator watches the change for {time}, and takes it back if programs fail because of it"
    elif change.state == staged_changes.UNTRIED:
        yield from describe(change)
    elif not change.stages:
        yield f"the change {_ENDINGS.get(change.state, change.state)}: {change.cause}"
    else:
        yield change_requests.describe_cause(change)
        yield from _describe_return(change)


def _read_states(
    console: session.Session, known: staged_changes.Change, deadline: float
) -> Iterator[staged_changes.Change]:
    """Yield the states of a change until it has ended, or until the deadline."""
    yield known
    now, index = console.clock.monotonic, ""
    poll_s = kv_progress.REDRAW_S if console.has_live_line else key_requests.POLL_S
    while known.state == staged_changes.RUNNING and now() < deadline:
        found = _read_through_outages(console, known.prefix, index, min(poll_s, deadline - now()))
        if (state := change_requests.find_state(known, found)) is None:
            raise errors.UnknownOutcomeError("the coordinator no longer knows the change", hint="run the command again")
        known, index = state, found.index
        yield known


def _read_through_outages(console: session.Session, folder: str, index: str, wait_s: float) -> staged_changes.Found:
    deadline = console.clock.monotonic() + change_requests.OUTAGE_S
    while True:
        try:
            return console.client().call(change_requests.build_read(folder, index, wait_s)).as_(staged_changes.Found)
        except errors.TiercastError as error:
            is_outage = exits.of_code(api_client.code_of(error)) in {exits.Exit.NO_COORDINATOR, exits.Exit.TIMED_OUT}
            if not is_outage or console.clock.monotonic() >= deadline:
                raise
            console.progress(f"{error.message}; retrying")
            console.sleep(kv_requests.AGAIN_S)


def exit_code(change: staged_changes.Change) -> int:
    if change.has_timed_out and change.state == staged_changes.WENT_BACK:
        return exits.Exit.TIMED_OUT
    return _EXITS.get(change.state, exits.Exit.FAILED)


def _warn_of_unconfirmed(console: session.Session, change: staged_changes.Change) -> None:
    has_stayed = change.state in {staged_changes.STUCK, staged_changes.REJECTED}
    if not has_stayed and (change.reached_sites or change.is_written):
        for line in _describe_unconfirmed(console, change):
            console.message(f"warning: {wording.escape_line_breaks(line)}")


def _describe_unconfirmed(console: session.Session, change: staged_changes.Change) -> Iterator[str]:
    """Wait briefly, and yield the lines about the programs that a change has reached, and that have not gone back."""
    ask = key_requests.get("readers", {"prefix": change.prefix, "wait": f"{RETURN_S:g}s"})
    try:
        answer = console.client().call(msgspec.structs.replace(ask, timeout_s=RETURN_S + polling.SLACK_S))
    except errors.TiercastError as error:
        yield f"the programs could not be checked: {error.message}"
        return
    state, reached = answer.as_(readers.Readers), set(change.reached_sites)
    groups = collections.defaultdict[str, dict[str, None]](dict)
    for one in state.readers:
        if one.state in _UNCONFIRMED and (one.site in reached if one.server else change.is_written):
            groups[one.postponed or _UNCONFIRMED[one.state]][f"{one.role or one.program} on {one.host}"] = None
    for cause, programs in groups.items():
        yield f"{wording.listing(programs, 10)} may still run the withdrawn values: {cause}"
    if state.waiting_servers:
        yield f"the programs on {wording.listing(state.waiting_servers)} could not be checked"


@click.command(epilog=options.examples("tiercast kv abort till/"))
@click.argument("prefix")
@options.system
@printing.output_option("plain", "json", "yaml")
def abort(prefix: str, form: str) -> int:
    """End the staged change of a folder, which goes back.

    Keys that have been written since then keep their values. If the folder's last staged change has already failed, the
    command closes its problem. If there is nothing to end, the exit code is 4.
    """
    console, folder = session.current(), key_names.absolute(prefix).removesuffix("/") + "/"
    before = read(console, folder)
    if before is None or not (before.state in _OPEN or before.has_problem):
        last = "" if before is None else f"; the last one {_ENDINGS.get(before.state, before.state)}"
        hint = f"to undo a change, see `tiercast kv history {_name(folder)} --prefix`"
        raise errors.RefusedError(f"no staged change of {_name(folder)} is running{last}", hint=hint)
    answer = kv_requests.post(console, "abort", {"prefix": before.prefix, "id": before.id})
    after = answer.as_(staged_changes.Found).change
    was_running = before.state in _OPEN
    if after is None or after.id != before.id or (was_running and after.state in _COMPLETED):
        raise errors.ConflictError("the staged change has just ended by itself", hint="see `tiercast kv readers`")
    if not printing.print_structured(console, form, answer.body):
        console.say("\n".join(_describe_end(after)) if was_running else "closed the problem of the last staged change")
    if was_running:
        _warn_of_unconfirmed(console, after)
    return exits.Exit.FAILED if was_running and after.state == staged_changes.STUCK else exits.Exit.OK
