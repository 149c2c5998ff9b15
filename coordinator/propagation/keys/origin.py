"""Turns the store's changes into a signed snapshot of the published keys for each site. This module runs on the
active coordinator.

Invariants:

- A snapshot contains exactly the keys that the store had under the site's prefixes at the snapshot's revision.
- Sites that share a prefix also share the Merkle tree of that prefix.
- A snapshot is signed only when a connection needs it. All outdated snapshots are then signed together.
"""

from collections.abc import Callable, Iterable, Mapping

from coordinator import names
from coordinator.config import published_keys
from coordinator.propagation.keys import batch_signature, hash_tree, messages, snapshot

Sites = Mapping[names.SiteName, tuple[bytes, ...]]
Grants = Mapping[names.SiteName, tuple[messages.Grant, ...]]
Prepared = Mapping[bytes, tuple[hash_tree.Node, int]]
"""For each changed prefix, its new tree and the newest creation revision of a deleted key."""


class Origin:
    """The coordinator's copy of the published keys of all sites. The coordinator needs a new `Origin` for each
    leadership term, and whenever the key prefixes that are published to the sites change.
    """

    def __init__(self, sites: Sites, entries: Iterable[hash_tree.Entry], revision: int) -> None:
        self.sites = sites
        self.revision = revision
        """The store revision up to which all changes have been applied."""
        self.last_purge = 0
        """The value of `SiteKeyDigests.last_purge`, which must not exceed `revision`."""
        self._readers: dict[bytes, list[names.SiteName]] = {}
        for site, prefixes in sites.items():
            for prefix in prefixes:
                self._readers.setdefault(prefix, []).append(site)
        self._matcher = published_keys.Matcher(self._readers)
        self._trees = dict.fromkeys(self._readers, hash_tree.EMPTY)
        self._deleted_until = dict.fromkeys(self._readers, revision)
        """For each prefix, the value of `SiteKeyDigests.deleted_until`. The deletions before `revision` are
        not known.
        """
        self._snapshots: dict[names.SiteName, snapshot.Snapshot] = {}
        self.revisions = dict.fromkeys(sites, revision)
        """The revision of each site's snapshot. A change to keys that are not published to the site does not
        advance it.
        """
        self.apply(((entry.key, entry) for entry in entries), revision)

    def is_published(self, key: bytes) -> bool:
        return bool(self._matcher.matching_prefixes(key))

    def apply(self, changes: Iterable[snapshot.Change], revision: int) -> set[names.SiteName]:
        """Apply the store's key changes up to `revision`, and return the sites that the changes affect. The changes
        must consist of whole transactions.
        """
        return self.commit(self.prepare(changes), revision)

    def prepare(self, changes: Iterable[snapshot.Change]) -> Prepared:
        """Compute the effect of key changes without applying them. Another thread may use the origin meanwhile."""
        by_prefix: dict[bytes, dict[bytes, hash_tree.Entry | None]] = {}
        deleted_until: dict[bytes, int] = {}
        for key, entry in changes:
            for prefix in self._matcher.matching_prefixes(key):
                of_prefix = by_prefix.setdefault(prefix, {})
                if entry is None and (deleted := of_prefix.get(key) or hash_tree.get(self._trees[prefix], key)):
                    deleted_until[prefix] = max(deleted_until.get(prefix, 0), deleted.create_revision)
                of_prefix[key] = entry
        return {
            prefix: (hash_tree.apply_changes(self._trees[prefix], of_prefix), deleted_until.get(prefix, 0))
            for prefix, of_prefix in by_prefix.items()
        }

    def commit(self, prepared: Prepared, revision: int) -> set[names.SiteName]:
        """Apply the result of the last `prepare`, and return the sites that it affects."""
        for prefix, (tree, deleted_until) in prepared.items():
            self._trees[prefix], self._deleted_until[prefix] = tree, max(self._deleted_until[prefix], deleted_until)
        self.revision = max(self.revision, revision)
        affected = {site for prefix in prepared for site in self._readers[prefix]}
        self.advance(affected)
        return affected

    def advance(self, sites: Iterable[names.SiteName]) -> None:
        """Move the published keys of these sites to the current store revision. Each site's snapshot is signed
        again when it is next needed.
        """
        for site in sites:
            self.revisions[site] = self.revision
            self._snapshots.pop(site, None)

    def includes(self, site: names.SiteName, stored: int, revision: int) -> bool:
        """Return whether a server has received a particular change to the published keys. `revision` is the store
        revision of the change, and `stored` is the revision that the server has on disk.

        If `stored` is ahead of the site's current snapshot, the server's keys come from writes that the store has
        since lost. The result is then False.
        """
        return site in self.revisions and min(revision, self.revisions[site]) <= stored <= self.revisions[site]

    def confirm(self, sites: Iterable[names.SiteName]) -> None:
        """Discard the signed snapshots of these sites, so that they are signed again. The new signature tells each
        site that its published keys are still current.
        """
        for site in sites:
            self._snapshots.pop(site, None)

    def snapshot(self, site: names.SiteName, signer: "Signer", now: float) -> snapshot.Snapshot | None:
        """Return the current snapshot of a site, or None if nothing is published to it."""
        if site not in self._snapshots and site in self.sites:
            heads = [self._head(other, signer) for other in self.sites if other not in self._snapshots]
            for head, signed in zip(heads, batch_signature.sign(heads, signer.sign), strict=True):
                trees = {prefix: self._trees[prefix] for prefix in head.digests}
                self._snapshots[head.site] = snapshot.Snapshot(head, signed, trees, now)
        return self._snapshots.get(site)

    def _head(self, site: names.SiteName, signer: "Signer") -> messages.SiteKeyDigests:
        digests = {prefix: self._trees[prefix].digest for prefix in self.sites[site]}
        return messages.SiteKeyDigests(
            signer.next_position(self.revisions[site]),
            site,
            digests,
            signer.grants.get(site),
            max(map(self._deleted_until.__getitem__, digests), default=0),
            self.last_purge,
        )


class Signer:
    """Numbers and signs the digests of each site's published keys (`SiteKeyDigests`) during one leadership term."""

    def __init__(self, generation: int, term: int, sign: Callable[[str, bytes], bytes]) -> None:
        self.generation = generation
        self.sign = sign
        self.grants: Grants = {}
        """The grants that are signed together with the digests of each site."""
        self._term = term
        self._count = 0

    def next_position(self, revision: int) -> messages.Position:
        self._count += 1
        return self.generation, revision, self._term, self._count
