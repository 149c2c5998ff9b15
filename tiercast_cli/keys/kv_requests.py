"""Sends the write and watch requests of the `tiercast kv` commands to the coordinator."""

import functools
import shlex
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from tiercast import errors
from tiercast.api import kv as api_kv
from tiercast.common import key_names, limits, wording
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import exits, session
from tiercast_core.support import prefixes

AGAIN_S = 1.0
PATIENCE_S = 30.0  # several times as long as a failover
UNKNOWN = frozenset({"unknown_outcome", "lost", "timed_out"})
"""The codes of the errors after which a write may or may not have taken effect."""
_REPEATABLE = frozenset({"put", "txn", "staged"})


class Wait(NamedTuple):
    """How a command waits for the servers and the programs after its write."""

    timeout_s: float = 60.0
    has_default_timeout: bool = True
    is_explicit: bool = False
    """Whether the command line asks for the wait, whose result is then a part of the command's output."""
    min_programs: int = 0
    site: str = ""
    """Wait only for the programs at this site."""


def post(
    console: session.Session, path: str, parameters: dict[str, Any] | None = None, codes: Collection[str] = ()
) -> api_client.Answer:
    """Send a POST request to the key-value API. If `parameters` is None, the request has no body.

    A write of keys is sent again with the same idempotency key after an unknown outcome, and after the errors `codes`.
    """
    ask = console.build_post(f"{key_requests.KV}/{path}", b"" if parameters is None else parameters)
    send = functools.partial(console.client().call, ask)
    return (
        persist(console, send, {*codes, *UNKNOWN}, is_write=True)
        if path in _REPEATABLE
        else persist(console, send, codes)
    )


def persist[Result](
    console: session.Session, call: Callable[[], Result], codes: Collection[str], *, is_write: bool = False
) -> Result:
    """Repeat a call for up to `PATIENCE_S`, if it fails with one of some codes. From then on, any temporary error
    counts. Raises `UnknownOutcomeError` if a write may have taken effect.
    """
    deadline, unknown = None, ""
    while True:
        try:
            return call()
        except errors.TiercastError as error:
            code, now = api_client.code_of(error), console.clock.monotonic()
            if code not in (codes if deadline is None else errors.TEMPORARY):
                raise
            unknown = unknown or (error.message if is_write and code in UNKNOWN else "")
            if deadline is None:
                deadline = now + PATIENCE_S
                console.progress(f"{error.message}; retrying")
            elif now >= deadline and unknown:
                raise errors.UnknownOutcomeError(unknown, hint="read the keys before you repeat the command") from error
            elif now >= deadline:
                raise
        console.sleep(AGAIN_S)


def read_usage(console: session.Session) -> api_kv.Usage:
    return console.client().call(api_client.Ask(path=f"{key_requests.KV}/usage")).as_(api_kv.Usage)


def common_prefix(keys: Collection[bytes]) -> bytes:
    return prefixes.common(keys) if keys else b""


def batches(keys: Iterable[bytes], values: Mapping[bytes, bytes], count: int) -> Iterator[list[bytes]]:
    """Yield absolute keys in batches that each fit into one transaction, with a condition for each key."""
    batch: list[bytes] = []
    size_bytes = 0
    for key in keys:
        own_bytes = 2 * len(key) + len(values[key])
        if batch and (len(batch) == count or size_bytes + own_bytes > limits.KV_TXN_BYTES):
            yield batch
            batch, size_bytes = [], 0
        batch.append(key)
        size_bytes += own_bytes
    if batch:
        yield batch


def format_revert(console: session.Session, key: str, words: str) -> str:
    """Return a `kv revert` for the same system as the running command."""
    system = {"--server": console.server, "--context": console.context}
    words += "".join(f" {option} {shlex.quote(value)}" for option, value in system.items() if value)
    relative = key.removeprefix(key_names.ROOT)
    name = key_names.absolute(key) if relative[:1] in {"", "/", "-"} else relative
    return f"tiercast kv revert {shlex.quote(wording.escape_line_breaks(name))} {words}"


def watch_changes(
    console: session.Session, key: str, revision: int, *, prefix: bool, previous: bool = False
) -> Iterator[api_kv.Watched]:
    """Yield batches of key changes until the user interrupts the command. If the coordinator restarts, the watch
    resumes without missing a change.
    """
    client = console.client()
    while True:
        batch = retry(
            console,
            functools.partial(
                key_requests.poll_changes_blocking, client, key, revision, prefix=prefix, previous=previous
            ),
        )
        yield batch
        revision = batch.revision + 1


def retry[Result](console: session.Session, read: Callable[[], Result]) -> Result:
    """Repeat a read until a coordinator responds."""
    while True:
        try:
            return read()
        except (errors.UnreachableError, api_client.ProblemError) as error:
            if exits.of_code(api_client.code_of(error)) is not exits.Exit.NO_COORDINATOR:
                raise
            console.progress(f"{error.message}; retrying")
            console.sleep(AGAIN_S)
