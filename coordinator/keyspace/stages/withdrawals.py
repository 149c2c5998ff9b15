"""Records at which revisions sites have had the values of a change that went back, so that their roles pass a freeze.

Invariant: a withdrawal lists only folders whose keys the return has changed at its sites. Every role that reads such a
folder therefore reads it again, and keeps a revision of the withdrawal only if it still runs the withdrawn values.
"""

import collections
import functools
from collections.abc import Collection, Iterable, Mapping
from typing import Final

import msgspec

from coordinator.keyspace.sites import evaluation, resolution
from tiercast_core import names
from tiercast_core.propagation.keys import messages, site_table

_PER_SITE: Final = 64  # they are repeated in every signed confirmation of the site's keys


class Withdrawal(msgspec.Struct, frozen=True, array_like=True):
    """The fields are those of `messages.Withdrawal`, for several sites and folders."""

    sites: tuple[names.SiteName, ...]
    folders: tuple[str, ...]
    generation: int
    first: int
    end: int = 0
    """It is stored as 0 by the transaction that takes the change back."""


def find(outcome: evaluation.Outcome, deliveries: Mapping[str, int], last: int, generation: int) -> list[Withdrawal]:
    """Describe a return. A site has had the change from its revision in `deliveries`, or else from `last`."""
    old, new, before, after = outcome.table, outcome.next_table, outcome.before.base, outcome.after.base

    @functools.cache
    def find_folders(old_row: site_table.Row, new_row: site_table.Row) -> tuple[str, ...]:
        withdrawn = resolution.overrides_of(old, old_row).over(before)
        changed = withdrawn.items() ^ resolution.overrides_of(new, new_row).over(after).items()
        keys = ((after.folder + name).decode(errors="replace") for name, _ in changed)
        return tuple(sorted({key[: key.rfind("/") + 1] for key in keys}))

    groups = collections.defaultdict(list)
    for site in outcome.audience.sites if outcome.audience.is_published else ():
        if (first := deliveries.get(site, last)) and (folders := find_folders(old.row(site), new.row(site))):
            groups[folders, first].append(site)
    return [Withdrawal(tuple(sites), folders, generation, first) for (folders, first), sites in groups.items()]


def keep_latest(withdrawals: Collection[Withdrawal], count: int) -> tuple[Withdrawal, ...]:
    """Return the withdrawals of the last returns."""
    ends = sorted({(one.generation, one.end) for one in withdrawals})[-count:]
    return tuple(one for one in withdrawals if (one.generation, one.end) in ends)


def by_frozen_site(
    withdrawals: Iterable[Withdrawal], frozen: Collection[str], generation: int
) -> dict[names.SiteName, tuple[messages.Withdrawal, ...]]:
    """An empty name in `frozen` stands for all sites. The revisions of another generation mean nothing."""
    found = collections.defaultdict[names.SiteName, list[messages.Withdrawal]](list)
    for one in sorted((one for one in withdrawals if one.generation == generation), key=lambda one: one.end):
        own = [messages.Withdrawal(folder, one.first, one.end) for folder in one.folders]
        for site in (site for site in one.sites if "" in frozen or site in frozen):
            found[site] += own
    return {site: tuple(own[-_PER_SITE:]) for site, own in found.items()}
