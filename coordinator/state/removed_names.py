"""Records the data and the servers that removed roles and sites had, because old revisions are pruned.

The record is written by the transaction that activates the removal. It is read only for names that no stored revision
has.
"""

import msgspec

from coordinator.state import keys
from coordinator.store import commands, port
from tiercast_core import names
from tiercast_core.document import expansion, identities
from tiercast_core.document.changes import site_renames

RECORD_BYTES = 1024 * 1024  # fits into one value of the store, and holds more than 10,000 names


class Removed(msgspec.Struct, frozen=True):
    """The removed roles and sites, oldest first."""

    roles: dict[names.RoleName, names.RoleName] = {}
    """The last identity of each removed program that was stateful or renamed."""
    sites: dict[names.SiteName, site_renames.EarlierSite] = {}


DECODER = msgspec.msgpack.Decoder(Removed)


async def load(store: port.Store) -> Removed:
    """Return the stored record."""
    item = await store.get(keys.REMOVED_NAMES)
    return Removed() if item is None else DECODER.decode(item.value)


async def record_removal_writes(
    store: port.Store, old: expansion.Expanded, new: expansion.Expanded
) -> list[commands.Put]:
    """Return the write that records what a new revision removes."""
    if old is new or (old.roles.keys() <= new.roles.keys() and old.document.sites.keys() <= new.document.sites.keys()):
        return []
    known = await load(store)
    roles, sites, document = dict(known.roles), dict(known.sites), old.document
    for name in sorted(old.roles.keys() - new.roles.keys()):
        placed = old.roles[name]
        if roles.pop(name, None) or placed.identity != name or identities.is_stateful(placed):
            roles[name] = placed.identity
    for site in sorted(document.sites.keys() - new.document.sites.keys()):
        sites.pop(site, None)
        sites[site] = site_renames.EarlierSite.from_document(document, site)
    if Removed(roles, sites) == known:
        return []
    while len(value := msgspec.msgpack.encode(Removed(roles, sites))) > RECORD_BYTES:
        roles = dict(list(roles.items())[len(roles) // 4 + 1 :])
        sites = dict(list(sites.items())[len(sites) // 4 + 1 :])
    return [commands.put(keys.REMOVED_NAMES, value)]
