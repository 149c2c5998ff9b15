"""Finds the folders whose programs have been rejecting their settings for a minute.

A reason can quote a value, so a problem names only the folder, the programs and the revisions.
"""

import collections
import shlex
from collections.abc import Container, Iterator, Mapping

from coordinator.keys import followers
from coordinator.request import context
from coordinator.settings import site_readers
from coordinator.status.problems import of_site_values, of_staged_settings, register, texts
from tiercast.api import problems, readers
from tiercast.common import key_names, limits, wording
from tiercast_core.propagation.keys import reader_table

OTHER_FOLDERS = 50  # any reader can name any number of folders, whereas the owned ones are limited
FAILED_START = "failed_start"


class _Seen(set[str]):
    """The problems that this leader has found itself since it began."""


def find_rejections(ctx: context.RequestContext, open_ids: Container[str]) -> dict[str, list[readers.Ack]]:
    """Return the lasting rejections by folder. Those in the parts of an owned folder count for that folder. If a
    folder's problem is open, every rejection counts, because a new leader does not know when it began.
    """
    table, now, owned = ctx.component(followers.Reports).table, ctx.clock.monotonic(), _owned_folders(ctx)
    table.expire(now)
    found = collections.defaultdict(list)
    for entry, is_lasting in table.rejections(now):
        prefix = entry.ack.prefix
        folder = next(filter(prefix.startswith, owned)) if prefix.startswith(owned) else prefix
        if (is_lasting or _id(folder) in open_ids) and not site_readers.misses_own_values(ctx, entry.ack):
            found[folder].append(entry.ack)
    return found


def find_problems(ctx: context.RequestContext, known: Mapping[str, register.Entry]) -> Iterator[problems.OpenProblem]:
    """Yield the problems, and those of the previous leader whose programs may not have reported yet."""
    found, owned = find_rejections(ctx, known), _owned_folders(ctx)
    others = sorted(found.keys() - owned, key=lambda folder: (_id(folder) not in known, folder))
    current = [_problem(folder, found[folder], problems.WARNING) for folder in owned if folder in found]
    current += (_problem(folder, found[folder], problems.INFO) for folder in others[:OTHER_FOLDERS])
    current += of_site_values.find_problems(ctx)
    yield from current
    yield from of_staged_settings.find_problems(ctx)
    seen, age_s = ctx.component(_Seen), ctx.clock.monotonic() - ctx.began_at
    if age_s < reader_table.RESTART_S:
        seen.update(problem.id for problem in current)
        for problem in (entry.problem for key, entry in known.items() if key not in seen):
            is_reported = problem.kind == problems.SETTINGS and problem.code not in of_staged_settings.CODES
            if is_reported and (age_s < followers.COLLECTING_S or problem.code == FAILED_START):
                yield problem


def _problem(folder: str, acks: list[readers.Ack], severity: str) -> problems.OpenProblem:
    causes = set()
    for ack in acks:
        program = texts.sanitize_line(ack.program[: limits.NAME_CHARACTERS]) or "a program"
        causes.add(f"{program} {'cannot start with' if ack.closed else 'rejects'} revision {ack.rejected}")
    name = _name(folder)
    return problems.OpenProblem(
        _id(folder),
        problems.SETTINGS,
        severity,
        f"the settings in {name} are rejected",
        wording.listing(sorted(causes)),
        f"tiercast kv readers {shlex.quote(name)}",
        code=FAILED_START if all(ack.closed for ack in acks) else "",
    )


def _name(folder: str) -> str:
    short = folder.removeprefix(key_names.ROOT)
    return wording.escape_line_breaks(short if short[:1].isalnum() else folder)


def _id(folder: str) -> str:
    return f"{problems.SETTINGS}/{wording.shorten(_name(folder), limits.DETAIL_CHARACTERS // 2)}"


def _owned_folders(ctx: context.RequestContext) -> tuple[str, ...]:
    return () if ctx.kv is None else tuple(prefix.decode() for prefix in ctx.kv.owned.recorded)
