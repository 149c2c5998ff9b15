"""Decides what becomes of an early stage whose sites have gone offline.

A site that falls silent with the change may have been cut off by it. A site whose servers have announced their
shutdown, or that has not got the change yet, says nothing about it.

Invariants:

- No site gets a change because another one has fallen silent with it.
- No site gets a change because two pilots in a row have shut down with it, since the change may stop its machines.
- A change reaches its last stage only after some site has passed an early one.
"""

from collections.abc import Collection
from typing import Final

import msgspec

from coordinator.keyspace.stages import selection, verdicts
from tiercast.api import staged_changes
from tiercast.common import wording

_SITE_FIELDS: Final = "sites", "added"
_replace: Final = msgspec.structs.replace


def decide(
    change: staged_changes.Change,
    absence: verdicts.Verdict,
    differences: selection.Differences,
    offline: Collection[str],
) -> staged_changes.Change | verdicts.Verdict:
    """Return the change as it continues without the sites of a verdict of the kind `ABSENT`, or else a verdict that
    fails or waits. `offline` has all sites that could not take their place.
    """
    own, earlier = change.stages[change.stage - 1], change.stages[: change.stage - 1]
    kept = [site for site in own.sites if site not in absence.sites]
    trying = [*(site for one in earlier for site in one.sites if site not in one.left), *kept]
    later = [site for one in change.stages[change.stage :] for site in one.sites if site in differences]
    untried = (_values(absence.silent, differences) & _values(later, differences)) - _values(trying, differences)
    if untried or len(absence.silent) > len(kept):
        return verdicts.Verdict(verdicts.Kind.FAIL, absence.reason)
    unready = (site for cause, sites in change.left_for_last.items() if cause != selection.UNTRIED for site in sites)
    unfit = {*offline, *unready}
    spare = [site for site in later if site not in unfit]
    added = selection.cover(spare, differences, filter(differences.__contains__, trying)) or spare[: not kept]
    is_required = own.is_required and set(own.sites).difference(own.added).issubset(absence.sites)
    is_second_shutdown = change.is_delivered and not kept and bool(earlier) and earlier[-1].left == earlier[-1].sites
    if is_required or is_second_shutdown or not (trying or added):
        return verdicts.Verdict(verdicts.Kind.WAIT, absence.text)
    return _continue_without(change, absence, tuple(sorted(added)))


def _values(sites: Collection[str], differences: selection.Differences) -> set[tuple[bytes, bytes | None]]:
    return {(one.name, one.value) for own in {differences.get(site, frozenset()) for site in sites} for one in own}


def _continue_without(
    change: staged_changes.Change, absence: verdicts.Verdict, added: tuple[str, ...]
) -> staged_changes.Change:
    """If the absent sites have the change, they keep it and their stage ends. Otherwise, they wait for the last one."""
    index, lost = change.stage - 1, absence.sites
    before, own, later = change.stages[:index], change.stages[index], change.stages[index + 1 :]
    kept = [site for site in own.sites if site not in lost]
    *early, last = (
        _replace(
            one, **{name: tuple(site for site in getattr(one, name) if site not in added) for name in _SITE_FIELDS}
        )
        for one in later
    )
    text = f"{wording.listing(lost)} {'shut down' if change.is_delivered and not absence.silent else 'went offline'}"
    if change.is_delivered:
        before += (_replace(own, result=text, left=tuple(site for site in own.sites if site in lost)),)
        own = staged_changes.Stage(selector=own.selector, sites=added, added=added)
    else:
        last = _replace(last, sites=tuple(sorted({*last.sites, *lost})))
        own = _replace(own, sites=tuple(sorted((*kept, *added))), added=(*filter(kept.__contains__, own.added), *added))
    left = {cause: tuple(site for site in sites if site not in added) for cause, sites in change.left_for_last.items()}
    left["offline"] = (*left.get("offline", ()), *(() if change.is_delivered else lost))
    return _replace(
        change,
        stages=(*before, *(one for one in (own, *early) if one.sites), last),
        stage=len(before) + 1,
        is_delivered=False,
        left_for_last={cause: sites for cause, sites in left.items() if sites},
        warnings=(*change.warnings, f"{text}; {wording.listing(added) or 'no other site'} will try the change instead"),
    )
