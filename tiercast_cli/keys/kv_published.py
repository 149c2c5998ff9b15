"""The options of `tiercast kv` for published keys: `--local` for reads and watches, and `--wait` for writes."""

import functools
import math
from collections.abc import Callable, Iterator
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import kv
from tiercast.common import durations, limits, wording
from tiercast.connection import key_requests, local_socket
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing

WAIT_S = 60.0
NAMED = 20  # servers in one message


def local_options(command: Callable[..., int]) -> Callable[..., int]:
    """Add the options `--local` and `--dir` to a command. The command receives the path of the server agent's
    socket as `socket`, or None if neither option is given.
    """
    return _with_socket(
        command,
        "Read from the local server's copy of the published keys instead of from the coordinator.",
        "Read from",
    )


def local_write_options(command: Callable[..., int]) -> Callable[..., int]:
    """Like `local_options`, for a command that writes."""
    return _with_socket(command, "Write to the local server, which delivers the change to the coordinator.", "Write to")


def _with_socket(command: Callable[..., int], help_text: str, verb: str) -> Callable[..., int]:
    @click.option(
        "--local",
        "is_local",
        is_flag=True,
        help=help_text,
    )
    @click.option(
        "--dir",
        "directory",
        default=None,
        help=f"{verb} the local server whose data is in this directory. This option implies --local.",
    )
    @functools.wraps(command)
    def wrapped(*, is_local: bool, directory: str | None, **arguments: object) -> int:
        is_local |= directory is not None
        socket = local_socket.path(session.current().environment, directory) if is_local else None
        return command(socket=socket, **arguments)

    return wrapped


_WAIT_HELP = (
    "Wait until every reachable server has stored a published key or, with --local, until the coordinator has "
    "committed the write."
)


def wait_options(command: Callable[..., int], text: str = _WAIT_HELP, default: str = "60s") -> Callable[..., int]:
    """Add the options `--wait` and `--timeout` to a command. The command receives the number of seconds to wait as
    `wait_s`, or None without `--wait`.
    """

    @click.option("--wait", "waits", is_flag=True, help=text)
    @click.option(
        "--timeout",
        type=options.Duration(),
        default=None,
        help=f"With --wait, stop waiting after this time [default: {default}].",
    )
    @functools.wraps(command)
    def wrapped(*, waits: bool, timeout: float | None, **arguments: object) -> int:
        if timeout is not None and not waits:
            raise errors.UsageError("--timeout requires --wait")
        return command(wait_s=(WAIT_S if timeout is None else timeout) if waits else None, **arguments)

    return wrapped


def has_default_timeout() -> bool:
    """Return whether the running command has the `wait_options`, and was not given `--timeout`."""
    context = click.get_current_context()
    return context.get_parameter_source("timeout") is click.core.ParameterSource.DEFAULT


def reject_rev_with_local(revision: int | None) -> None:
    if revision:
        raise errors.UsageError(
            "--rev cannot be used with --local, because a server keeps only the latest value of each key",
            hint="omit --local to read the history from the coordinator",
        )


def read_local_page(
    socket: str, key: str, limit: int | None, *, prefix: bool, keys_only: bool
) -> tuple[kv.Ranged, bytes]:
    """Read published keys from the local server's copy, and return them in the same format as a page from the API.
    Print a warning if the copy is stale.
    """
    keys = local_socket.read_published_keys(socket, key, prefix=prefix)
    if keys.age_s > limits.STALE_S:
        session.current().message(describe_stale_copy(keys))
    items = tuple(msgspec.structs.replace(item, value="") if keys_only else item for item in keys.items[:limit])
    ranged = kv.Ranged(revision=keys.revision, items=items, more=len(items) < len(keys.items))
    return ranged, msgspec.json.encode(msgspec.structs.asdict(keys) | {"items": items, "more": ranged.more})


def describe_stale_copy(keys: kv.LocalKeys) -> str:
    age = durations.format_duration(keys.age_s)
    return (
        f"this server's copy of the keys is from revision {keys.revision}, and was last confirmed to "
        f"be current {age} ago"
    )


def watch_local_events(
    console: session.Session, socket: str, key: str, *, prefix: bool, initial: bool = False, previous: bool = False
) -> Iterator[tuple[kv.Event, object]]:
    """Yield each future change to the local server's copy of the published keys. Each change is paired with the
    object that `-o json` prints for it. With `initial`, the current keys come first.
    """
    known: dict[bytes, kv.Item] | None = {} if initial else None
    for changes in local_socket.watch(
        socket, key, prefix=prefix, on_outage=lambda reason: console.progress(f"{reason}; retrying")
    ):
        if known is None:
            known = {key_requests.key_bytes(event.item): event.item for event in changes.events}
            continue
        state = {"generation": changes.generation, "revision": changes.revision, "age_s": changes.age_s}
        for event in _missed_events(known, changes) if changes.reset else changes.events:
            before = known.pop(key_requests.key_bytes(event.item), None)
            if event.type != "delete":
                known[key_requests.key_bytes(event.item)] = event.item
            change = msgspec.structs.replace(event, previous=before if previous else None)
            yield change, msgspec.to_builtins(change) | state


def _missed_events(known: dict[bytes, kv.Item], reset: kv.LocalChanges) -> list[kv.Event]:
    """Return the key changes that a local watch missed while the server agent was restarting. `known` holds the
    keys from before the restart, and `reset` lists all current keys.
    """
    current = {key_requests.key_bytes(event.item): event for event in reset.events}
    deleted = (
        kv.Event(type="delete", item=kv.Item(key=item.key, encoding=item.encoding, mod_revision=reset.revision))
        for key, item in known.items()
        if key not in current
    )
    return [*(event for key, event in current.items() if known.get(key) != event.item), *deleted]


def require_published(console: session.Session, key: str, timeout_s: float = math.inf) -> None:
    """Raise an error if the key is not published. `kv put --wait` calls this function before it writes the key."""
    key_requests.check_published(console.client(), key, timeout_s)


def await_delivery(
    console: session.Session, key: str, done: kv.Done, wait_s: float, form: str, fields: dict[str, Any] | None = None
) -> int:
    """Wait until the reachable servers have stored a newly written key, print the result, and return the exit code.
    `fields` are added to a structured result.
    """
    if form == "plain":
        console.say(f"revision {done.revision}")
    try:
        state = key_requests.wait_for_delivery_blocking(
            console.client(), key, done.revision, wait_s, console.clock.monotonic
        )
    except errors.TiercastError:
        console.message(
            f"the key was written at revision {done.revision}, but its delivery to the servers could not be checked"
        )
        raise
    whole: dict[str, Any] = (fields or {}) | msgspec.to_builtins(done) | {"delivery": state}
    console.say(
        printing.format_structured(form, msgspec.json.encode(whole)) or "\n".join(describe_delivery(state, wait_s))
    )
    return exits.Exit.TIMED_OUT if state.waiting else exits.Exit.OK


def describe_delivery(state: kv.Delivery, wait_s: float) -> Iterator[str]:
    total = state.confirmed + len(state.waiting) + len(state.offline)
    yield f"stored on {state.confirmed} of {wording.count(total, 'server')}"
    if state.offline:
        yield f"offline, will catch up after reconnecting: {wording.listing(state.offline, NAMED)}"
    if state.waiting:
        yield f"not confirmed after {durations.format_duration(wait_s)}: {wording.listing(state.waiting, NAMED)}"
