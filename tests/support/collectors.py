"""Waits for the values that a real coordinator collects in the background.

A system that has converged may still lack the facts about its machines, count a deleted key, or not know the state of a
standby. This module uses only the command line and the standard library, so it works with every release.
"""

import functools
import json
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Protocol

from tests.support import conditions

WITHIN_S = 180.0
WITHOUT_MACHINE_FACTS = ("0.1.", "0.2.", "0.3.")


class Ran(Protocol):
    code: int
    out: str


class CommandFailedError(Exception):
    pass


def wait_until_settled(run: Callable[..., Ran], *, standby_groups: Iterable[str] = ()) -> None:
    """Wait until the coordinator has the facts of every connected server's machine, and has counted the last write.

    `run` runs a `tiercast` command as an administrator. `standby_groups` names one role of each standby group that must
    also have one active instance and only synced standbys. No client may write keys during the wait.
    """
    ask, roles, pending = functools.partial(_ask, run), tuple(standby_groups), list[str]()

    def is_settled() -> bool:
        pending[:] = [*_missing_machine_facts(ask), *_uncounted_keys(ask), *_unsynced_groups(ask, roles)]
        return not pending

    conditions.until(
        is_settled,
        lambda: f"the collectors have settled: {'; '.join(pending)}",
        WITHIN_S,
        pause_s=0.25,
        ignoring=(CommandFailedError,),
    )


def _ask(run: Callable[..., Ran], *words: str) -> Any:
    ran = run(*words, "-o", "json")
    if ran.code != 0:
        raise CommandFailedError(str(ran))
    return json.loads(ran.out)


def _missing_machine_facts(ask: Callable[..., Any]) -> Iterator[str]:
    if ask("version")["tiercast"].startswith(WITHOUT_MACHINE_FACTS):
        return
    for server in ask("servers"):
        is_polled = server["linked"] and server["sync"] not in {"parked", "expelled"}
        is_too_old = server["revision"] and (server["program"] or "0.1.0").startswith(WITHOUT_MACHINE_FACTS)
        if is_polled and not is_too_old and "machine" not in server:
            yield f"the machine of {server['server']} is not known"


def _uncounted_keys(ask: Callable[..., Any]) -> Iterator[str]:
    items = ask("kv", "get", "/kv/", "--prefix")["items"]
    usage, last_write = ask("kv", "usage"), max((item["mod_revision"] for item in items), default=0)
    if usage["keys"] != len(items) or usage["revision"] < last_write:
        yield f"the count is {usage}, but {len(items)} keys exist, and the last write has revision {last_write}"


def _unsynced_groups(ask: Callable[..., Any], roles: Iterable[str]) -> Iterator[str]:
    for role in roles:
        states = sorted(instance["does"] for instance in ask("describe", role)["instances"])
        if states[:1] != ["active"] or set(states[1:]) != {"synced"}:
            yield f"the instances of {role} are {states}"
