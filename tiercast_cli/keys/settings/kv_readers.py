"""Defines `tiercast kv readers`, and waits until the programs that read a folder have answered a change.

Invariants:

- A wait succeeds only if the coordinator knows all programs, and none that reports has an older revision.
- If programs were awaited, a wait succeeds only if one has confirmed the change, or their servers have gone offline.
"""

import contextlib
import shlex
from typing import Any, Final

import click
import msgspec

from tiercast import errors
from tiercast.api import kv, readers
from tiercast.common import backoff, durations, key_names, wording
from tiercast.connection import api_client, key_requests, polling, time_limits
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import kv_stages, reader_text, wait_deadline
from tiercast_core.settings import turn_progress

ASKING_S: Final = 3.0  # the coordinator may be asking the servers when the timeout ends
PAUSE_FIRST_S, PAUSE_LIMIT_S = 0.25, 4.0  # between the requests for a state that the coordinator does not wait for
TURN_POLL_S: Final = 2.0  # while replicas take turns, to show their progress
FIRST_POLL_S: Final = 0.1  # the first response shows which programs have to answer


@click.command("readers", epilog=options.examples("tiercast kv readers shop/"))
@click.argument("prefix", default="")
@options.system
@printing.output_option("table", "json", "yaml")
def list_readers(prefix: str, form: str) -> int:
    """List the programs that read a folder of settings, with the revision that each one uses.

    Programs report to the coordinator or to their server agent, through `settings` and `kv exec --restart`. Plain
    watches are not listed. A long table combines the programs that are in the same state.
    """
    console = session.current()
    folder = key_names.absolute(prefix).removesuffix("/") + "/"
    answer = console.client().call(key_requests.get("readers", {"prefix": folder}))
    state = answer.as_(readers.Readers)
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if state.readers:
        console.say_coloured(printing.table(*reader_text.tabulate(state.readers)))
    if omitted := sum(getattr(state, kind) for kind in readers.STATES) - len(state.readers):
        console.message(f"the list omits {wording.count(omitted, 'program')}")
    console.message("\n".join((reader_text.summarise(state), *reader_text.describe_gaps(state))))
    for change in state.staged or ():
        console.message("\n".join(kv_stages.describe(change)))
    return exits.Exit.OK


def await_programs(
    console: session.Session, prefix: str, wait: kv_requests.Wait, form: str, fields: dict[str, Any]
) -> int:
    """Wait for the programs that read the keys with a prefix and, if those are published, for the servers. Print the
    result, and return the exit code. `fields` describe the command's change, and have its `revision` if there was one.
    """
    prefix, written, now = key_names.absolute(prefix), fields["revision"] or 0, console.clock.monotonic
    deadline = wait_deadline.Deadline(now(), wait.timeout_s, is_default=wait.has_default_timeout)
    try:
        state, awaited = _poll(console, prefix, wait, written, deadline)
        delivery = None
        if not wait.site:  # otherwise, `state` shows whether the site has stored the keys
            delivery = _await_servers(console, prefix, written or state.revision, deadline.at - now())
    except (errors.TiercastError, KeyboardInterrupt) as error:
        text = f"{f'revision {written} was written, but ' if written else ''}the programs could not be checked"
        if wait.min_programs or not (isinstance(error, errors.TiercastError) and _is_denied(error)):
            console.message(text)
            raise
        console.message(f"warning: {text}: {error.message}")
        printing.print_structured(console, form, msgspec.json.encode(fields))
        return exits.Exit.OK
    is_about_programs = reader_text.has_programs(state) or (wait.is_explicit and prefix.endswith("/"))
    state, overriding = reader_text.discount_overrides(state, written, prefix)
    whole = fields | {"readers": state} | ({} if delivery is None else {"delivery": delivery})
    if not printing.print_structured(console, form, msgspec.json.encode(whole)):
        rest = state if is_about_programs else reader_text.without_programs(state, delivery)
        programs = (
            reader_text.summarise(state, written),
            *reader_text.describe_programs(state, deadline.total_s),
            *overriding,
        )
        servers = reader_text.describe_delivery(rest, delivery, deadline.total_s)
        if text := "\n".join((*programs * is_about_programs, *reader_text.describe_gaps(rest, wait.site), *servers)):
            (console.say if wait.is_explicit else console.message)(text)
    if state.rejected or state.callback_failed:
        console.message(f"hint: {_advise(console, prefix.rpartition('/')[0] + '/', state, written)}")
        return exits.Exit.FAILED
    if any(wait.site in one.sites for groups in state.invalid_sites.values() for one in groups):
        return exits.Exit.FAILED
    if _is_incomplete(state) or state.overflow or (delivery is not None and delivery.waiting):
        return exits.Exit.TIMED_OUT
    had_clients = bool(fields.get("has_clients")) and not (wait.site or state.base)  # they can end at once
    awaited = {} if overriding else awaited or ({"the programs that were reporting": ""} if had_clients else {})
    if not (code := _check_confirmations(console, state, wait, awaited)) and is_about_programs and not state.current:
        console.message("warning: no program has confirmed these settings")
    return code


def _check_confirmations(
    console: session.Session, state: readers.Readers, wait: kv_requests.Wait, awaited: dict[str, str]
) -> int:
    """Return the exit code of a wait in which no program has failed, and none is left to wait for."""
    if state.current < wait.min_programs:
        console.message(f"error: too few programs have confirmed: {state.current} (--min-programs {wait.min_programs})")
        return exits.Exit.TIMED_OUT
    if not state.current and (gone := [name for name, at in awaited.items() if at not in state.offline_servers]):
        console.message(f"error: no program has confirmed these settings, and {wording.listing(gone)} left meanwhile")
        return exits.Exit.FAILED
    return exits.Exit.OK


def _is_denied(error: errors.TiercastError) -> bool:
    return api_client.code_of(error) == errors.NotAllowedError.code


def _is_incomplete(state: readers.Readers) -> bool:
    return bool(state.waiting or state.collecting_s or state.waiting_servers)


def _has_only_replaced_rejections(state: readers.Readers) -> bool:
    """Return whether every rejection is that of a failed start, which another process seems to have replaced."""
    return 0 < state.rejected == sum(one.expires_s > 0 for one in state.readers) and not state.callback_failed


def _may_improve(state: readers.Readers, wait: kv_requests.Wait, written: int, waited_s: float) -> bool:
    """Return whether a complete list, for which the coordinator does not wait, can still turn into a success."""
    if state.rejected or state.callback_failed:
        has_failed_again = any(one.expires_s and one.age_s < waited_s for one in state.readers)
        return _has_only_replaced_rejections(state) and not (written or has_failed_again)
    return state.current < wait.min_programs


def _poll(
    console: session.Session, prefix: str, wait: kv_requests.Wait, written: int, deadline: wait_deadline.Deadline
) -> tuple[readers.Readers, dict[str, str]]:
    """Return the final state or the state at the timeout, and the connected programs that were awaited, each with its
    server. An outage only ends the wait if it lasts until the timeout.
    """
    now = console.clock.monotonic
    began, unlimited, awaited, announced = now(), console.client(), dict[str, str](), 0.0
    poll_s, pauses_s, turns = FIRST_POLL_S, backoff.delays_s(PAUSE_FIRST_S, PAUSE_LIMIT_S), ""
    while True:
        left_s = max(0.0, deadline.at - now())
        client = time_limits.LimitedClient(unlimited, now, deadline.at + ASKING_S)
        query = {"prefix": prefix, "wait": f"{round(min(poll_s, left_s), 1):g}s"}
        ask = key_requests.get("readers", query | ({"site": wait.site} if wait.site else {}))
        try:
            answer = client.call(msgspec.structs.replace(ask, timeout_s=poll_s + polling.SLACK_S))
        except errors.TiercastError as error:
            is_outage = exits.of_code(api_client.code_of(error)) in {exits.Exit.NO_COORDINATOR, exits.Exit.TIMED_OUT}
            if not is_outage and api_client.code_of(error) != errors.BusyError.code:
                raise
            if now() + kv_requests.AGAIN_S >= deadline.at:
                raise errors.TimedOutError(f"timed out without a coordinator: {error.message}") from error
            console.progress(f"{error.message}; retrying")
            console.sleep(kv_requests.AGAIN_S)
            continue
        deadline.observe(state := answer.as_(readers.Readers), now())
        awaited |= reader_text.name_awaited(one for one in state.readers if one.server or not one.is_unobserved)
        if _is_incomplete(state):
            if left_s <= poll_s and now() + PAUSE_FIRST_S >= deadline.at:
                return state, awaited
        elif now() >= deadline.at or not _may_improve(state, wait, written, now() - began):
            return state, awaited
        if deadline.at > announced:
            announced = deadline.at
            console.message(reader_text.announce(state, deadline.at - now()))
        turns = _show_progress(console, state, wait.site, turns)
        if not _is_incomplete(state) or left_s <= poll_s:
            console.sleep(min(next(pauses_s), max(0.0, deadline.at - now())))
        poll_s = key_requests.FIRST_POLL_S if poll_s == FIRST_POLL_S else key_requests.POLL_S
        poll_s = min(poll_s, TURN_POLL_S) if turns else poll_s


def _show_progress(console: session.Session, state: readers.Readers, site: str, shown_turns: str) -> str:
    """Return the progress of the turns, each step of which also appears in a log."""
    if not (turns := turn_progress.describe(state.readers)):
        console.transient("; ".join((reader_text.summarise(state), *reader_text.describe_gaps(state, site))))
    elif turns != shown_turns:
        console.progress(turns)
    return turns


def _await_servers(console: session.Session, prefix: str, revision: int, left_s: float) -> kv.Delivery | None:
    """Return None if the keys are not published, or the token may not ask; the list of programs has the servers."""
    try:
        return key_requests.wait_for_delivery_blocking(
            console.client(), prefix, revision, max(0.0, left_s), console.clock.monotonic
        )
    except errors.TiercastError as error:
        if api_client.code_of(error) != errors.UsageError.code and not _is_denied(error):
            raise
    return None


def _advise(console: session.Session, folder: str, state: readers.Readers, written: int) -> str:
    if _has_only_replaced_rejections(state) and not written:
        left = durations.format_duration(round(max(one.expires_s for one in state.readers)) + 1)
        return f"if that process was replaced, its rejection ends in {left}; --timeout 6m waits long enough for any pod"
    if not state.rejected:
        return "the program's log has the exception; correct the callback or the settings"
    if (
        sum(one.state == readers.REJECTED and 0 < one.rejected == one.revision for one in state.readers)
        == state.rejected
    ):
        return "the programs use the current keys, so check their secrets with `tiercast secret status`"
    with contextlib.suppress(errors.TiercastError):  # a hint must not hide the rejection
        if not key_requests.read_history_blocking(console.client(), folder, 1, prefix=True).recorded:
            return "the values stay in the folder, which has no history; write correct ones"
    name = shlex.quote(wording.escape_line_breaks(folder.removeprefix(key_names.ROOT) or folder))
    return (
        f"the values stay in the folder; correct them, or find earlier ones with `tiercast kv history {name} --prefix`"
    )
