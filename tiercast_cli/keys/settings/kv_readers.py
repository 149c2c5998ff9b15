"""Defines `tiercast kv readers`, and waits until the programs that read an owned folder have answered a change.

Invariant: a wait succeeds only if the coordinator knows all programs, and none that reports has an older revision.
"""

from typing import Any, Final, NamedTuple

import click
import msgspec

from tiercast import errors
from tiercast.api import kv, readers
from tiercast.common import backoff, durations, key_names, wording
from tiercast.connection import api_client, key_requests, polling, time_limits
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_published, kv_requests
from tiercast_cli.keys.settings import kv_stages, reader_text, rejection_hint, wait_deadline

ASKING_S: Final = 3.0  # the coordinator may be asking the servers when the timeout ends
PAUSE_FIRST_S, PAUSE_LIMIT_S = 0.25, 4.0  # between the requests for a state that the coordinator does not wait for


class Wait(NamedTuple):
    timeout_s: float
    min_programs: int = 0
    site: str = ""
    """Wait only for the programs at this site."""
    remedy: str = ""
    """How to undo a write at that site, where a rewind of the folder would also undo the changes of other sites."""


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


def await_programs(console: session.Session, prefix: str, wait: Wait, form: str, fields: dict[str, Any]) -> int:
    """Wait for the programs that read a part of an owned folder and, if it is published, for the servers. Print the
    result, and return the exit code. `fields` describe the command's change, and have its `revision` if there was one.
    """
    folder, written, now = prefix.rpartition("/")[0] + "/", fields["revision"] or 0, console.clock.monotonic
    deadline = wait_deadline.Deadline(now(), wait.timeout_s, is_default=kv_published.has_default_timeout())
    if written and form == "plain":
        console.say(f"revision {written}")
    try:
        state = _poll(console, folder, wait, written, deadline)
        delivery = None
        if not wait.site:  # otherwise, `state` shows whether the site has stored the keys
            delivery = _await_servers(console, prefix, written or state.revision, deadline.at - now())
    except errors.TiercastError:
        console.message(
            f"{f'revision {written} was written, but ' if written else ''}the programs could not be checked"
        )
        raise
    lines = [
        reader_text.summarise(state, written),
        *reader_text.describe_programs(state, deadline.total_s),
        *reader_text.describe_gaps(state, wait.site),
        *(() if delivery is None else reader_text.describe_delivery(state, delivery, deadline.total_s)),
    ]
    whole = fields | {"readers": state} | ({} if delivery is None else {"delivery": delivery})
    console.say(printing.format_structured(form, msgspec.json.encode(whole)) or "\n".join(lines))
    if state.rejected or state.callback_failed:
        console.message(f"hint: {_advise(console, folder, state, written, wait.remedy)}")
        return exits.Exit.FAILED
    if any(wait.site in one.sites for groups in state.invalid_sites.values() for one in groups):
        return exits.Exit.FAILED
    if _is_incomplete(state) or state.overflow or (delivery is not None and delivery.waiting):
        return exits.Exit.TIMED_OUT
    if state.current < wait.min_programs:
        console.message(f"error: too few programs have confirmed: {state.current} (--min-programs {wait.min_programs})")
        return exits.Exit.TIMED_OUT
    if not state.current:
        console.message("warning: no program has confirmed these settings")
    return exits.Exit.OK


def _is_incomplete(state: readers.Readers) -> bool:
    return bool(state.waiting or state.collecting_s or state.waiting_servers)


def _has_only_replaced_rejections(state: readers.Readers) -> bool:
    """Return whether every rejection is that of a failed start, which another process seems to have replaced."""
    return 0 < state.rejected == sum(one.expires_s > 0 for one in state.readers) and not state.callback_failed


def _may_improve(state: readers.Readers, wait: Wait, written: int, waited_s: float) -> bool:
    """Return whether a complete list, for which the coordinator does not wait, can still turn into a success."""
    if state.rejected or state.callback_failed:
        has_failed_again = any(one.expires_s and one.age_s < waited_s for one in state.readers)
        return _has_only_replaced_rejections(state) and not (written or has_failed_again)
    return state.current < wait.min_programs


def _poll(
    console: session.Session, folder: str, wait: Wait, written: int, deadline: wait_deadline.Deadline
) -> readers.Readers:
    """Return the final state, or the state at the timeout. An outage only ends the wait if it lasts until then."""
    now = console.clock.monotonic
    began, unlimited = now(), console.client()
    poll_s, pauses_s = key_requests.FIRST_POLL_S, backoff.delays_s(PAUSE_FIRST_S, PAUSE_LIMIT_S)
    while True:
        left_s = max(0.0, deadline.at - now())
        client = time_limits.LimitedClient(unlimited, now, deadline.at + ASKING_S)
        query = {"prefix": folder, "wait": f"{round(min(poll_s, left_s), 1):g}s"}
        ask = key_requests.get("readers", query | ({"site": wait.site} if wait.site else {}))
        try:
            answer = client.call(msgspec.structs.replace(ask, timeout_s=poll_s + polling.SLACK_S))
        except errors.TiercastError as error:
            if exits.of_code(api_client.code_of(error)) not in {exits.Exit.NO_COORDINATOR, exits.Exit.TIMED_OUT}:
                raise
            if now() + kv_requests.AGAIN_S >= deadline.at:
                raise errors.TimedOutError(f"timed out without a coordinator: {error.message}") from error
            console.progress(f"{error.message}; retrying")
            console.sleep(kv_requests.AGAIN_S)
            continue
        deadline.observe(state := answer.as_(readers.Readers), now())
        if _is_incomplete(state):
            if left_s <= poll_s and now() + PAUSE_FIRST_S >= deadline.at:
                return state
        elif now() >= deadline.at or not _may_improve(state, wait, written, now() - began):
            return state
        console.transient("; ".join((reader_text.summarise(state), *reader_text.describe_gaps(state, wait.site))))
        if not _is_incomplete(state) or left_s <= poll_s:
            console.sleep(min(next(pauses_s), max(0.0, deadline.at - now())))
        poll_s = key_requests.POLL_S


def _await_servers(console: session.Session, prefix: str, revision: int, left_s: float) -> kv.Delivery | None:
    """Return None if the keys are not published."""
    try:
        return key_requests.wait_for_delivery_blocking(
            console.client(), prefix, revision, max(0.0, left_s), console.clock.monotonic
        )
    except errors.TiercastError as error:
        if api_client.code_of(error) != errors.UsageError.code:
            raise
    return None


def _advise(console: session.Session, folder: str, state: readers.Readers, written: int, remedy: str) -> str:
    if _has_only_replaced_rejections(state) and not written:
        left = durations.format_duration(round(max(one.expires_s for one in state.readers)) + 1)
        return f"if that process was replaced, its rejection ends in {left}; --timeout 6m waits long enough for any pod"
    return rejection_hint.advise(console, folder, state, written, remedy)
