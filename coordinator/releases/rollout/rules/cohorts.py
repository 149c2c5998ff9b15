"""Assigns servers to the stages of a rollout.

The module also encodes a set of servers compactly. The set must fit into the target, which is the signed message
that tells servers which revision to run.

The module is pure. Each server belongs to exactly one stage. `document.rollout_settings` defines the syntax of a
stage.
"""

import math
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

import msgspec

from coordinator.state import records
from tiercast import errors
from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import rollout_settings
from tiercast_core.propagation.protocol import effective, objects

REST = rollout_settings.REST
Early = objects.EarlyServers


class AffectedServer(msgspec.Struct, frozen=True):
    """A server that the change affects."""

    id: names.ServerId
    name: names.ServerName
    site: names.SiteName
    online: bool
    last: bool = False
    """Whether the server runs the coordinator, in which case it should not be a canary."""
    labels: Mapping[str, str] = {}
    """The server's own labels, merged over those of its site."""
    active: bool = False
    """Whether the change affects an active instance on this server. If so, the servers of the standbys should be
    updated first.
    """
    is_bound: bool = False
    """Whether the server shares a rotated secret, or a new address or port that one application calls in another, and
    enters its stage with all such servers of its site.
    """
    programs: frozenset[str] = frozenset()
    """The changed programs that run on the server. This field and the following ones are set only for a trial."""
    is_failing: bool = False
    """Whether one of those programs is failing before the change."""
    opens_in_s: int = 0
    """The time until the maintenance window of the server's site opens."""


class StageLayout(msgspec.Struct, frozen=True):
    """The stages into which the servers of one revision are divided."""

    stages: tuple[str, ...] = ()
    lenient: bool = False
    """Whether a stage that adds no reachable server is omitted instead of causing an error."""
    by_site: bool = False
    is_trial: bool = False
    """Whether the first stage consists of the pilots that `choose_pilots` returns."""


_Unit = tuple[AffectedServer, ...]
"""The servers that enter a stage together: one server, the bound servers of one site, or with `--by site`
all servers of one site.
"""


def assign_to_stages(
    layout: StageLayout, members: Collection[AffectedServer], version: names.Version
) -> tuple[records.Cohort, ...]:
    """Assign the affected servers to stages, and return the servers that each stage adds. The last stage is `rest`.

    Raises `UsageError` if a stage such as `site:NAME` matches no server, and `ConflictError` if all servers of the
    stage are offline. If `layout.lenient` is set, such stages are dropped instead, and if the first stage is offline,
    another server takes its place.

    A stage can also be given as a number of servers. If earlier stages already include that many servers, the stage
    is always dropped.
    """
    units = _stage_units(members, version, by_site=layout.by_site)
    remaining, cohorts = units, list[records.Cohort]()
    for stage in layout.stages:
        if stage == REST:
            break
        chosen = _pilots(units) if layout.is_trial and not cohorts else _matching(stage, units, remaining)
        text = stage
        if layout.lenient and chosen and not cohorts and not any(map(_is_online, chosen)):
            text, chosen = _substitute_canary(layout, units)
        servers = tuple(member.id for unit in chosen for member in unit)
        if any(map(_is_online, chosen)):
            cohorts.append(records.Cohort(text, servers))
            assigned_ids = frozenset(servers)
            remaining = [unit for unit in remaining if unit[0].id not in assigned_ids]
        elif not layout.lenient and (":" in stage or not cohorts):
            raise _unusable_stage_error(stage, units, is_offline=bool(chosen) or ":" not in stage)
    rest = _standbys_first(remaining, len(remaining))
    return (*cohorts, records.Cohort(REST, tuple(member.id for unit in rest for member in unit)))


def choose_pilots(members: Collection[AffectedServer], version: names.Version) -> tuple[names.ServerId, ...]:
    """Return the servers that try a change first, or nothing if no server with a changed program is online."""
    return tuple(member.id for unit in _pilots(_stage_units(members, version, by_site=False)) for member in unit)


def _pilots(units: Sequence[_Unit]) -> list[_Unit]:
    """Choose one server for each changed program of one site. A program that this site lacks gets a pilot too if it
    runs at several other sites, unless that pilot's window opens later.

    A failing replica proves little, so it goes first only if `keep` could make the healthy ones wait for it.
    """
    online = [unit for unit in _standbys_first(units, 0) if _is_online(unit) and _programs_of(unit)]
    impaired = {unit[0].site for unit in online if _is_failing(unit)}
    has_spare = sum(not _is_failing(unit) for unit in online) > 1
    online.sort(key=lambda unit: (unit[0].opens_in_s, has_spare and unit[0].site in impaired, not _is_failing(unit)))
    sites = Counter(name for name, _ in {(name, unit[0].site) for unit in online for name in _programs_of(unit)})
    pilots, tried = list[_Unit](), set[str]()
    for unit in sorted(online, key=lambda unit: unit[0].site != online[0][0].site):
        first, new = online[0][0], _programs_of(unit) - tried
        is_needed = unit[0].opens_in_s <= first.opens_in_s and any(sites[name] > 1 for name in new)
        if new and (unit[0].site == first.site or is_needed):
            pilots.append(unit)
            tried |= new
    return pilots


def _programs_of(unit: _Unit) -> set[str]:
    return {name for member in unit for name in member.programs}


def _is_failing(unit: _Unit) -> bool:
    return any(member.is_failing for member in unit)


def has_untried_program(members: Iterable[AffectedServer], pilots: Collection[names.ServerId]) -> bool:
    """Return whether a connected server runs a changed program that none of the pilots runs."""
    online = [one for one in members if one.online]
    tried = {name for one in online if one.id in pilots for name in one.programs}
    return any(one.programs - tried for one in online)


def _substitute_canary(layout: StageLayout, units: Sequence[_Unit]) -> tuple[str, Sequence[_Unit]]:
    """Return the name and the servers of a first stage that replaces one whose servers are offline.

    The canary comes from the earliest named stage that has a reachable server. The choice does not depend on the
    revision, so that a plan names the server that the rollout uses.
    """

    def rank(unit: _Unit) -> tuple[bool, int, bool, str]:
        selectors = {selector for member in unit for selector in _matching_stage_selectors(member)}
        stage = next((index for index, one in enumerate(layout.stages) if one in selectors), len(layout.stages))
        return any(member.last for member in unit), stage, unit[0].active, min(member.name for member in unit)

    if (unit := min(filter(_is_online, units), key=rank, default=None)) is None:
        return "", ()
    return f"site:{unit[0].site}" if layout.by_site or len(unit) > 1 else f"server:{unit[0].name}", (unit,)


def unreachable_stages(
    layout: StageLayout, members: Collection[AffectedServer], version: names.Version
) -> list[tuple[str, str]]:
    """Return the named stages that a lenient layout omits although the change affects their servers. Each comes with
    the stage that takes its place, or an empty string.
    """
    offline = {selector for member in members if not member.online for selector in _matching_stage_selectors(member)}
    if not layout.lenient or offline.isdisjoint(layout.stages):
        return []
    used = [cohort.text for cohort in assign_to_stages(layout, members, version)[:-1]]
    first = next(stage for stage in layout.stages if stage in offline or stage in used)
    omitted = [stage for stage in layout.stages if stage in offline and stage not in used]
    return [(stage, used[0] if used and stage == first else "") for stage in omitted]


def assign_upgrade_stages(
    layout: StageLayout, members: Collection[AffectedServer], version: names.Version, leader: str
) -> tuple[tuple[records.Cohort, ...], int]:
    """Assign servers to the stages of an upgrade, in which each coordinator has a stage of its own after all other
    servers, and the `leader` comes last. Also return how many stages come from the layout, before `rest`.

    Servers that are offline cannot prove a stage, so those that would be alone in one follow in the last stage.
    """
    others = [member for member in members if not member.last]
    is_lenient = layout.lenient or not any(member.online for member in others)
    *canaries, rest = assign_to_stages(msgspec.structs.replace(layout, lenient=is_lenient), others, version)
    coordinators = sorted((one for one in members if one.last), key=lambda one: (one.name == leader, one.name))
    later = [rest, *(records.Cohort(f"server:{one.name}", (one.id,)) for one in coordinators)]
    online = {member.id for member in members if member.online}
    *earlier, last = [cohort for cohort in later if not online.isdisjoint(cohort.servers)] or [records.Cohort(REST, ())]
    offline = (server for cohort in later if online.isdisjoint(cohort.servers) for server in cohort.servers)
    return (*canaries, *earlier, records.Cohort(last.text, (*last.servers, *offline))), len(canaries)


def _stage_units(members: Collection[AffectedServer], version: names.Version, *, by_site: bool) -> list[_Unit]:
    """Group the servers into the units that enter a stage together: single servers, or whole sites.

    The units are sorted by a hash (`effective.position`), so that a large stage can be sent to the servers as a
    range of hash values instead of a list. Units that run a coordinator come last.
    """
    ordered = sorted(members, key=lambda member: _hash_position(version, member.id))
    grouped: dict[str, list[AffectedServer]] = {}
    for member in ordered:
        grouped.setdefault(member.site if by_site or member.is_bound else member.id, []).append(member)
    units = [tuple(sorted(group, key=lambda member: member.active)) for group in grouped.values()]
    return sorted(units, key=lambda unit: any(member.last for member in unit))


def _standbys_first(units: Sequence[_Unit], stage_size: int) -> Sequence[_Unit]:
    """Reorder the servers so that standbys are updated before active instances.

    The order is left unchanged if the stage has too many servers to list by id. Such a stage is encoded as a range
    of hash values, so its servers must stay sorted by hash.
    """
    if stage_size > limits.EARLY_SERVERS:
        return units
    return sorted(units, key=lambda unit: (any(member.last for member in unit), unit[0].active))


def _hash_position(version: names.Version, server: names.ServerId) -> int:
    return effective.position(version.generation, version.revision, server)


def _is_online(unit: _Unit) -> bool:
    return any(member.online for member in unit)


def _matching(stage: str, units: Sequence[_Unit], remaining: Sequence[_Unit]) -> Sequence[_Unit]:
    if ":" in stage:
        matches = [unit for unit in remaining if any(stage in _matching_stage_selectors(member) for member in unit)]
        return _standbys_first(matches, len(matches))
    count = int(stage.removesuffix("%"))
    if stage.endswith("%"):
        count = math.ceil(sum(map(_is_online, units)) * count / 100)
    missing = count - (len(units) - len(remaining))
    return _standbys_first(list(filter(_is_online, remaining)), count)[: max(0, missing)]


def _matching_stage_selectors(member: AffectedServer) -> Iterable[str]:
    return rollout_settings.matching_stages(member.name, member.site, member.labels)


def _unusable_stage_error(stage: str, units: Sequence[_Unit], *, is_offline: bool) -> errors.TiercastError:
    if is_offline:
        return errors.ConflictError(
            f"every server of stage {stage} is offline, so the stage would not test the change",
            hint="wait until a server reconnects, or remove the stage",
        )
    known = {selector for unit in units for member in unit for selector in _matching_stage_selectors(member)}
    if stage in known:
        return errors.UsageError(
            f"stage {stage} adds no server, because earlier stages already include its servers",
            hint="remove the stage, or list it earlier",
        )
    return errors.UsageError(
        f"stage {stage[:80]} adds no server, because it matches none of the affected servers",
        hint=findings.suggest(stage[:80], sorted(known), "run `tiercast plan` to see the affected servers"),
    )


def encode_early_servers(
    version: names.Version,
    released: Collection[names.ServerId],
    sites: Mapping[names.ServerId, names.SiteName],
    optional: Collection[names.ServerId] = (),
) -> Early:
    """Encode a set of servers compactly, so that the set can be sent to all servers. The set, `released`, holds the
    servers that run the new revision before it is active. `sites` maps every affected server to its site.

    A small set is listed by id. A large set is described by whole sites and by a range of hash values
    (`effective.position`), and only the remaining servers are listed by id. The range may also include servers from
    `optional` that are not in `released`.
    """
    if len(released) <= limits.EARLY_SERVERS:
        return Early(servers=tuple(sorted(released)))
    held_back = [server for server in sites if server not in released]
    below = min(
        (_hash_position(version, server) for server in held_back if server not in optional),
        default=effective.POSITIONS,
    )
    incomplete = {sites[server] for server in held_back}
    beyond = sorted(server for server in released if _hash_position(version, server) >= below)
    return Early(
        tuple(sorted({sites[server] for server in beyond} - incomplete)),
        tuple(server for server in beyond if sites[server] in incomplete),
        below,
    )


def fits_in_target(description: Early) -> bool:
    """Return whether this selection of servers is small enough for the signed message that tells servers which
    revision to run (the target).
    """
    return len(description.servers) <= limits.EARLY_SERVERS
