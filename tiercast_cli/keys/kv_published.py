"""The parts of `tiercast kv` that concern the readers of keys: `--local`, `--base`, and the wait after a write."""

import functools
from collections.abc import Callable, Iterator
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import kv
from tiercast.common import durations, limits
from tiercast.connection import key_requests, local_socket
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import kv_readers

base_option = click.option(
    "--base", is_flag=True, help="Read the base, even if this server's site has values of its own."
)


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
        if is_local and arguments.get("base"):
            raise errors.UsageError("--base cannot be used with --local, because a server has only its site's values")
        socket = local_socket.path(session.current().environment, directory) if is_local else None
        return command(socket=socket, **arguments)

    return wrapped


def wait_options(command: Callable[..., int]) -> Callable[..., int]:
    """Add the options for the wait after a write. The command receives them as `wait`, or None for `--no-wait`."""

    @click.option(
        "--wait/--no-wait",
        "waits",
        default=None,
        help="Wait until every reachable server has stored the write, and every program that reports on it has "
        "answered [default: wait].",
    )
    @click.option(
        "--timeout",
        type=options.Duration(),
        help="Stop waiting after this time, which for a staged change begins when it should have ended [default: 60s, "
        "and longer while programs restart or a change is staged].",
    )
    @click.option(
        "--min-programs",
        type=click.IntRange(0),
        default=0,
        metavar="N",
        help="Fail unless at least this many programs confirm the settings.",
    )
    @functools.wraps(command)
    def wrapped(*, waits: bool | None, timeout: float | None, min_programs: int, **arguments: object) -> int:
        wait = kv_requests.Wait(is_explicit=bool(waits or min_programs), min_programs=min_programs)
        if timeout is not None:
            wait = wait._replace(timeout_s=timeout, has_default_timeout=False)
        if waits is False and wait != kv_requests.Wait():
            raise errors.UsageError("--timeout and --min-programs cannot be used with --no-wait")
        return command(wait=None if waits is False else wait, **arguments)

    return wrapped


def finish_write(  # noqa: PLR0913 every command that writes ends here
    console: session.Session,
    prefix: str,
    wait: kv_requests.Wait | None,
    form: str,
    fields: dict[str, Any],
    *,
    text: str | None = None,
    is_single: bool = False,
) -> int:
    """Print the result of a write, wait for whatever depends on it, and return the exit code.

    `fields` are the structured result, with those of `kv.Done` if something was written. `text` replaces the revision
    as the plain result. `is_single` marks a write of one key or a deletion, which may be ordinary data.
    A failover must not delay that.
    """
    if text is None:
        text = f"revision {fields['revision']}" if fields["revision"] else ""
    if text and form == "plain":
        console.say(text)
    if wait is not None:
        if wait.is_explicit or fields.get("is_followed", not is_single):
            return kv_readers.await_programs(console, prefix, wait, form, fields)
        if "is_followed" not in fields:
            console.message(
                "note: not waiting for programs, because the coordinator has just started, and cannot say whether "
                "there are any; --wait waits anyway"
            )
    printing.print_structured(console, form, msgspec.json.encode(fields))
    return exits.Exit.OK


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
    head = {"generation": keys.generation, "revision": keys.revision, "age_s": keys.age_s}
    return ranged, msgspec.json.encode(head | {"items": items, "more": ranged.more})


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
