"""Combines the `rollout` sections of the applications in a joint release. The module is pure.

The result protects each application at least as well as its own section does. If no section can do that, the result
names the settings that contradict each other.
"""

import itertools
import math
from collections.abc import Iterator, Mapping, Sequence
from typing import Literal, NamedTuple

from coordinator.releases.rollout.rules import cohorts
from tiercast.common import units, wording
from tiercast_core.document import model, rollout_settings

_Sections = Mapping[str, model.Rollout]
"""The `rollout` section of each application."""
_Units = Mapping[str, frozenset[str]]
"""For each named stage, the servers in it or, in a rollout by site, the sites."""


class Combination(NamedTuple):
    """The settings of a joint release."""

    section: model.Rollout
    contradictions: Mapping[str, str] = {}
    """The reason for each setting that cannot satisfy all applications, by its name in the `rollout` section."""


class _Stage(NamedTuple):
    size: int
    """How many servers or sites have the release at the end of this stage."""
    text: str
    allowed: frozenset[str] | None
    """The only servers or sites that may have the release by then, or None if a number has left the choice open."""


def combine(sections: _Sections, members: Sequence[cohorts.AffectedServer]) -> Combination:
    """Return the settings for a change of several applications. `members` are the servers that the change affects."""
    by_site = any(one.by == "site" for one in sections.values())
    watching = [one for one in sections.values() if _stages_of(one) or one.auto_revert]
    staged = {name: one for name, one in sections.items() if _stages_of(one)}
    stages = _merge_stages(list(staged.values()), members, by_site=by_site)
    keep_per, is_keep_met = _merge_keep_per(list(sections.values()), by_site=by_site)
    contradictions = {}
    if stages is None:
        stages = _stages_of(next(iter(staged.values())))
        listed = (f"{','.join(_stages_of(one))} by {one.by} for {name}" for name, one in staged.items())
        contradictions["stages"] = f"no order of servers follows the stages {' and '.join(listed)}"
    if not is_keep_met:
        contradictions["keep_per"] = (
            f"of {wording.listing(sections)}, one counts `keep` in the whole system and another at each site"
        )
    section = model.Rollout(
        stages=stages,
        stage_time=max((one.stage_time for one in watching or sections.values()), key=units.parse_duration_s),
        keep=max(one.keep for one in sections.values()),
        by="site" if by_site else "server",
        keep_per=keep_per,
        auto_revert=any(one.auto_revert for one in sections.values()),
    )
    return Combination(section, contradictions)


def _stages_of(section: model.Rollout) -> tuple[str, ...]:
    """Return the stages of a section. A rollout by site begins with one site by default."""
    return tuple(map(str, section.stages)) or (("1", cohorts.REST) if section.by == "site" else ())


def _merge_keep_per(
    sections: Sequence[model.Rollout], *, by_site: bool
) -> tuple[Literal["system", "site"] | None, bool]:
    """Return where the replicas are counted, and whether that satisfies every section. Without a value, `keep` replicas
    stay up in the whole system and one at each site.
    """
    scopes = [(one.keep_per or ("site" if one.by == "site" else None), one.keep) for one in sections if one.keep]
    distinct = {scope for scope, _ in scopes}
    if distinct == {"system"}:
        return "system", True
    if by_site or distinct == {"site"} or any(scope == "site" and keep > 1 for scope, keep in scopes):
        return "site", "system" not in distinct
    return None, True


def _merge_stages(
    sections: Sequence[model.Rollout], members: Sequence[cohorts.AffectedServer], *, by_site: bool
) -> tuple[str, ...] | None:
    """Return stages in which no application gets ahead of its own stages, or None if there are none."""
    if by_site and any(one.by != "site" and _divides_a_site(_stages_of(one), members) for one in sections):
        return None
    lists = list(dict.fromkeys(map(_stages_of, sections)))
    if len(lists) <= 1:
        return lists[0] if lists else ()
    named = _named_units(members, by_site=by_site)
    total = len({_unit(one, by_site=by_site) for one in members})
    canary = _named_canary(lists, members, by_site=by_site)
    resolved = [list(_resolve((canary, *stages[1:]) if stages[0] == "1" else stages, named, total)) for stages in lists]
    merged = sorted(itertools.chain(*resolved), key=lambda stage: (stage.size, stage.allowed is None))
    needs_approval = [own[-1].size for own, stages in zip(resolved, lists, strict=True) if stages[-1] != cohorts.REST]
    if not _is_consistent(merged, named, total) or any(size < merged[-1].size for size in needs_approval):
        return None
    return (*dict.fromkeys(stage.text for stage in merged), *(() if needs_approval else (cohorts.REST,)))


def _unit(member: cohorts.AffectedServer, *, by_site: bool) -> str:
    return member.site if by_site else member.name


def _named_units(members: Sequence[cohorts.AffectedServer], *, by_site: bool) -> _Units:
    result: dict[str, set[str]] = {}
    for member in members:
        for stage in rollout_settings.matching_stages(member.name, member.site, member.labels):
            result.setdefault(stage, set()).add(_unit(member, by_site=by_site))
    return {stage: frozenset(matching) for stage, matching in result.items()}


def _divides_a_site(stages: Sequence[str], members: Sequence[cohorts.AffectedServer]) -> bool:
    """Return whether stages of single servers would release fewer servers than the same stages of whole sites."""
    servers, sites = _named_units(members, by_site=False), _named_units(members, by_site=True)
    has_larger_site = len({one.site for one in members}) < len(members)
    return any(
        (stage.isdecimal() and has_larger_site)
        or any(servers[f"site:{site}"] - servers[stage] for site in sites.get(stage, ()))
        for stage in stages
    )


def _named_canary(lists: Sequence[Sequence[str]], members: Sequence[cohorts.AffectedServer], *, by_site: bool) -> str:
    """Return the stage that stands for a single canary. It belongs to the first stage of the applications that name
    one.
    """
    named = _named_units(members, by_site=by_site)
    firsts = [named[stages[0]] for stages in lists if stages[0] in named]
    ordered = sorted(members, key=lambda one: (not one.online, one.last, one.active, one.name))
    candidates = (_unit(one, by_site=by_site) for one in ordered)
    chosen = next((unit for unit in candidates if firsts and all(unit in first for first in firsts)), "")
    return f"{'site' if by_site else 'server'}:{chosen}" if chosen else "1"


def _resolve(stages: Sequence[str], named: _Units, total: int) -> Iterator[_Stage]:
    """Yield the stages before `rest`, with the servers or sites that each of them permits."""
    size, reached, is_open = 0, frozenset[str](), False
    for text in (one for one in stages if one != cohorts.REST):
        if ":" in text:
            reached |= named.get(text, frozenset())
            size = max(size, len(reached))
        else:
            number, is_open = int(text.removesuffix("%")), True
            size = max(size, min(total, math.ceil(total * number / 100) if text.endswith("%") else number))
        yield _Stage(size, text, None if is_open else reached)


def _is_consistent(merged: Sequence[_Stage], named: _Units, total: int) -> bool:
    """Return whether each stage ends with the release only on the servers that it permits."""
    reached, is_open = frozenset[str](), False
    for stage in merged:
        is_open |= ":" not in stage.text and stage.size > len(reached)
        reached |= named.get(stage.text, frozenset())
        if stage.allowed is not None and stage.size < total and (is_open or not reached <= stage.allowed):
            return False
    return True
