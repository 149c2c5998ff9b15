"""Waits until the running programs that read secrets as settings have taken new versions of them.

Invariant: the wait succeeds only if the coordinator knows all programs, and none that has reported one of the secrets
is known to lack its new version.
"""

import urllib.parse
from collections.abc import Iterable, Mapping

from tiercast.api import readers, secrets
from tiercast.common import wording
from tiercast.connection import api_client
from tiercast_cli.console import exits, polling, session
from tiercast_core.support import prefixes

PAUSE_S = 1.0  # a program checks its secrets only every 20 s
NAMED = 10  # programs in one line


def describe_use(use: secrets.ProgramUse) -> str:
    processes = f" ({use.processes} processes)" if use.processes > use.host_count else ""
    return wording.escape_line_breaks(f"{use.program} on {wording.listing(use.hosts, total=use.host_count)}{processes}")


def may_have_programs(programs: secrets.Programs | None) -> bool:
    return programs is not None and bool(programs.uses or programs.omitted or programs.collecting_s)


def await_programs(
    console: session.Session, versions: Mapping[str, int], before: secrets.Programs | None, deadline: float
) -> int:
    """Wait for these versions of secrets until a monotonic time, print the result, and return the exit code. `before`
    has the programs at the time of the change.
    """
    poller, uses = polling.Poller(console, console.client()), before.uses if before else ()
    reporting: set[str] = set()
    while True:
        reporting |= {use.program for use in uses if use.version}
        found, awaited = _list_programs(poller, versions), "a response from the coordinator"
        if found is not None:
            uses = found.uses
            if failed := [one for one in found.unconfirmed if one.state != readers.WAITING]:
                console.message(f"error: the new value is stored, but has failed in {_list(map(_describe, failed))}")
                console.message("  hint: `tiercast kv readers` shows the reason; keep the old password valid")
                return exits.Exit.FAILED
            if not (awaited := _describe_awaited(found, versions, reporting)):
                return _conclude(console, uses, reporting)
        if (left_s := deadline - console.clock.monotonic()) <= 0:
            console.message(f"error: the new value is stored, but the command has timed out waiting for {awaited}")
            return exits.Exit.TIMED_OUT
        poller.report(f"waiting for {awaited} (usually up to 30 s, and longer while programs restart)")
        console.sleep(min(PAUSE_S, left_s))


def _list_programs(poller: polling.Poller, versions: Mapping[str, int]) -> secrets.Programs | None:
    """Return None during an outage. A list is sorted by name, so other names displace none of a secret's own uses."""

    def ask(prefix: str) -> secrets.Programs | None:
        answer = poller.get(f"{api_client.ADMIN}/secrets/status?{urllib.parse.urlencode({'prefix': prefix})}")
        return answer.as_(secrets.Status).programs if answer else None

    answers = [first := ask(prefixes.common(versions) if versions else "")]
    if first and first.omitted:
        answers = list(map(ask, versions))
    if len(lists := [one for one in answers if one]) < len(answers):
        return None
    return secrets.Programs(
        uses=tuple(use for one in lists for use in one.uses if use.name in versions),
        collecting_s=max(one.collecting_s for one in lists),
        unconfirmed=tuple(process for one in lists for process in one.unconfirmed if process.name in versions),
    )


def _describe_awaited(found: secrets.Programs, versions: Mapping[str, int], reporting: set[str]) -> str:
    """A program that has reported a version, and now reports none, is restarting."""
    behind = (one for one in found.uses if one.state != "current" or one.version < versions[one.name])
    names = _list(describe_use(one) for one in behind if one.program in reporting or one.version)
    collecting = "the reports that follow a restart or failover of the coordinator" if found.collecting_s else ""
    return names or _list(map(_describe, found.unconfirmed)) or collecting


def _conclude(console: session.Session, uses: Iterable[secrets.ProgramUse], reporting: set[str]) -> int:
    """Print the result of a wait in which no program is left to wait for, and return the exit code."""
    current, unknown = [one for one in uses if one.version], [one for one in uses if not one.version]
    gone = _list(sorted(reporting - {one.program for one in current}))
    if unknown:
        console.message(f"warning: not awaited, because they report no versions: {_list(map(describe_use, unknown))}")
    if gone and not current:
        console.message(f"error: the new value is stored, but no program has confirmed it, and {gone} left meanwhile")
        return exits.Exit.FAILED
    if confirming := [one for one in current if not one.is_overridden]:
        console.message(f"confirmed by {_list(map(describe_use, confirming))}")
    for name in dict.fromkeys(one.name for one in current if one.is_overridden):
        programs = _list(describe_use(one) for one in current if one.is_overridden and one.name == name)
        console.message(f"warning: no effect on {programs}, where a variable overrides {name}")
    if gone:
        console.message(f"warning: not awaited, because they no longer report the secret: {gone}")
    return exits.Exit.OK


def _describe(process: secrets.Unconfirmed) -> str:
    return f"{process.program} on {process.host}"


def _list(names: Iterable[str]) -> str:
    return wording.escape_line_breaks(wording.listing(dict.fromkeys(names), NAMED, separator="; "))
