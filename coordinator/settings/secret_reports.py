"""Checks what programs report about their secrets, and finds the current state of those secrets."""

import contextlib
from collections.abc import Iterable

import anyio.lowlevel
import msgspec

from coordinator.auth import accounts, scopes
from coordinator.request import context
from coordinator.secrets import reading
from tiercast import errors
from tiercast.api import readers
from tiercast_core.propagation.keys import reader_table
from tiercast_core.support import prefixes

VERSIONS_BYTES = 4096  # of one report, because the table keeps thousands of them for each account


def check(person: accounts.Person, ack: readers.Ack) -> readers.Ack:
    """Return the report as the table keeps it. Raises `NotAllowedError` if it has secrets that the token may not read.

    A program that reports no secrets may use any that its token's scopes reveal.
    """
    if (used := ack.secrets) is None:
        if not (revealed := [one.prefix for one in person.scopes if one.area == scopes.REVEAL]):
            return ack
        used = readers.SecretsInUse(prefix=prefixes.common(revealed), state="")
    else:
        reading.check_may_read(person, used.prefix)
        if len(msgspec.json.encode(used.versions)) <= VERSIONS_BYTES:
            return ack
    return msgspec.structs.replace(ack, secrets=msgspec.structs.replace(used, versions=None))


async def refresh_states(
    ctx: context.RequestContext, entries: Iterable[reader_table.Entry], states: dict[str, str]
) -> int:
    """Read the state of each folder of secrets into `states`, unless its programs already have the state that is there.
    Return the number of folders that were read for the first time.
    """
    known, reported = len(states), (entry.secrets for entry in entries)
    for prefix in {one.prefix for one in reported if one is not None and states.get(one.prefix) != one.state}:
        states[prefix] = ""  # if the folder is unreadable, no program can have its current secrets
        with contextlib.suppress(errors.NotFoundError, errors.TooLargeError):
            states[prefix] = await reading.read_state(ctx, prefix)
        await anyio.lowlevel.checkpoint()
    return len(states) - known
