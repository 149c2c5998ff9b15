"""Turns the store's changes into a signed snapshot of the published keys for each site. This module runs on the
active coordinator.

Invariants:

- A snapshot contains exactly the keys that the store had under the site's prefixes at the snapshot's revision, with the
  site's rows of the site tables of that revision laid over them.
- Sites that share a prefix also share the Merkle tree of that prefix, as far as their rows allow.
- A snapshot is signed only when a connection needs it. All outdated snapshots are then signed together.
"""

import dataclasses
from collections.abc import Callable, Iterable, Mapping

from tiercast_core import names
from tiercast_core.document import published_keys
from tiercast_core.propagation.keys import batch_signature, hash_tree, messages, site_table, site_trees, snapshot

Sites = Mapping[names.SiteName, tuple[bytes, ...]]
Grants = Mapping[names.SiteName, tuple[messages.Grant, ...]]
_Trees = snapshot.Trees  # within `Origin`, a method hides the module


@dataclasses.dataclass
class Prepared:
    """The effect of some changes of the store."""

    tables: site_trees.Tables
    """All site tables after the changes."""
    trees: dict[bytes, tuple[hash_tree.Node, int]] = dataclasses.field(default_factory=dict)
    """For each changed prefix, its new tree and the newest creation revision of a deleted key."""
    own_trees: dict[bytes, dict[names.SiteName, hash_tree.Node]] = dataclasses.field(default_factory=dict)
    """For each changed prefix, the trees of all sites that differ from the shared tree."""
    affected: set[names.SiteName] = dataclasses.field(default_factory=set)
    reshaped: set[names.SiteName] = dataclasses.field(default_factory=set)
    """The sites at which a new row has added or removed a key."""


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
        self._tables: site_trees.Tables = {}
        self._own_trees: dict[bytes, dict[names.SiteName, hash_tree.Node]] = {prefix: {} for prefix in self._readers}
        self._reshaped_at: dict[names.SiteName, int] = {}
        self._parts: dict[tuple[names.SiteName, bytes], site_trees.Parts] = {}
        self._lacking: dict[names.SiteName, tuple[bytes, ...]] = {}
        """The folders that each site does not get."""
        self._unlisted: set[names.SiteName] = set()
        """The sites that wait for a row, and have no snapshot until then."""
        self._snapshots: dict[names.SiteName, snapshot.Snapshot] = {}
        self.revisions = dict.fromkeys(sites, revision)
        """The revision of each site's snapshot. A change to keys that are not published to the site does not
        advance it.
        """
        self.apply(((entry.key, entry) for entry in entries), revision)

    def is_published(self, key: bytes) -> bool:
        return bool(self._matcher.matching_prefixes(key)) or key.startswith(published_keys.SITE_TABLES)

    def apply(self, changes: Iterable[snapshot.Change], revision: int) -> set[names.SiteName]:
        """Apply the store's key changes up to `revision`, and return the sites that the changes affect. The changes
        must consist of whole transactions.
        """
        return self.commit(self.prepare(changes), revision)

    def prepare(self, changes: Iterable[snapshot.Change]) -> Prepared:
        """Compute the effect of key changes without applying them. Another thread may use the origin meanwhile."""
        by_prefix: dict[bytes, dict[bytes, hash_tree.Entry | None]] = {}
        deleted_until: dict[bytes, int] = {}
        stored_tables: dict[bytes, hash_tree.Entry | None] = {}
        for key, entry in changes:
            if key.startswith(published_keys.SITE_TABLES):
                folder = published_keys.ROOT + key.removeprefix(published_keys.SITE_TABLES)
                stored_tables[folder] = entry
            for prefix in self._matcher.matching_prefixes(key):
                of_prefix = by_prefix.setdefault(prefix, {})
                if entry is None and (deleted := of_prefix.get(key) or hash_tree.get(self._trees[prefix], key)):
                    deleted_until[prefix] = max(deleted_until.get(prefix, 0), deleted.create_revision)
                of_prefix[key] = entry
        prepared = Prepared(self._with_tables(stored_tables))
        for prefix, of_prefix in by_prefix.items():
            tree = hash_tree.apply_changes(self._trees[prefix], of_prefix)
            prepared.trees[prefix] = tree, deleted_until.get(prefix, 0)
        moved = self._sites_with_other_rows(prepared.tables, stored_tables)
        for prefix in by_prefix.keys() | moved.keys():
            self._prepare_sites(prepared, prefix, by_prefix.get(prefix, {}), moved.get(prefix, set()))
        return prepared

    def _with_tables(self, stored: Mapping[bytes, hash_tree.Entry | None]) -> site_trees.Tables:
        if not stored:
            return self._tables
        kept = {folder: table for folder, table in self._tables.items() if folder not in stored}
        return kept | {folder: site_table.decode(one.value, one.mod_revision) for folder, one in stored.items() if one}

    def _sites_with_other_rows(
        self, tables: site_trees.Tables, folders: Iterable[bytes]
    ) -> dict[bytes, set[names.SiteName]]:
        """Return those sites by prefix."""
        found: dict[bytes, set[names.SiteName]] = {}
        for folder in folders:
            old, new = (one.get(folder, site_table.EMPTY) for one in (self._tables, tables))
            is_comparable = old.is_closed == new.is_closed and new.has_same_numbers(old)
            for prefix in site_trees.overlapping(self._readers, folder):
                readers = self._readers[prefix]
                before, after = old.rows.get, new.rows.get
                moved = (site for site in readers if before(site) != after(site)) if is_comparable else readers
                found.setdefault(prefix, set()).update(moved)
        return found

    def _prepare_sites(
        self, prepared: Prepared, prefix: bytes, changes: hash_tree.Changes, moved: set[names.SiteName]
    ) -> None:
        """Compute the sites' trees for a prefix. `moved` are the sites with other rows."""
        tables = site_trees.overlapping(prepared.tables, prefix) if prepared.tables else {}
        if not tables and not moved:
            prepared.affected.update(self._readers[prefix])
            return
        old_base = self._trees[prefix]
        base = prepared.trees[prefix][0] if changes else old_base
        overlay = site_trees.Overlay(prefix, base, tables, changes)
        own = prepared.own_trees[prefix] = dict(self._own_trees[prefix])
        for site in self._readers[prefix] if changes else moved:
            old = own.pop(site, old_base)
            if site in moved or site in self._unlisted:
                new = overlay.build(site, old)
                absent = (not (entry and hash_tree.get(old, key)) for key, entry in hash_tree.difference(old, new))
                if new is not old and (old is hash_tree.EMPTY or any(absent)):
                    prepared.reshaped.add(site)
            else:
                new = overlay.follow(site, old)
            if new.digest != base.digest:
                own[site] = new
            if new.digest != old.digest:
                prepared.affected.add(site)

    def commit(self, prepared: Prepared, revision: int) -> set[names.SiteName]:
        """Apply the result of the last `prepare`, and return the sites that it affects."""
        for prefix, (tree, deleted_until) in prepared.trees.items():
            self._trees[prefix], self._deleted_until[prefix] = tree, max(self._deleted_until[prefix], deleted_until)
        self._own_trees |= prepared.own_trees
        self.revision = max(self.revision, revision)
        self._reshaped_at |= dict.fromkeys(prepared.reshaped, self.revision)
        if prepared.tables is not self._tables:
            self._tables = prepared.tables
            prepared.affected |= self._find_lacking_sites()
        self.advance(prepared.affected)
        return prepared.affected

    def _find_lacking_sites(self) -> set[names.SiteName]:
        """Update which sites lack a folder or a row, and return the sites for which that has changed."""
        lacking: dict[names.SiteName, tuple[bytes, ...]] = {}
        unlisted: set[names.SiteName] = set()
        for folder, table in sorted(self._tables.items()):
            missing = self.sites.keys() - table.rows.keys() if table.is_closed else set()
            withheld = (site for site in table.invalid_sites if table.rows[site].state is site_table.State.WITHHELD)
            for site in (*missing, *withheld):
                if any(folder.startswith(prefix[: len(folder)]) for prefix in self.sites.get(site, ())):
                    lacking[site] = (*lacking.get(site, ()), folder)
                    unlisted.update({site} & missing)
        changed = {site for site, _ in lacking.items() ^ self._lacking.items()} | (unlisted ^ self._unlisted)
        self._lacking, self._unlisted = lacking, unlisted
        self._parts = {key: parts for key, parts in self._parts.items() if key[0] not in changed}
        return changed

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

    def snapshot(self, site: names.SiteName, signer: Signer, now: float) -> snapshot.Snapshot | None:
        """Return the current snapshot of a site, or None if nothing is published to it or it waits for a row."""
        if site in self._unlisted:
            return None
        if site not in self._snapshots and site in self.sites:
            outdated = (other for other in self.sites if other not in self._snapshots and other not in self._unlisted)
            trees = {other: self._trees_of(other) for other in outdated}
            heads = [self._head(other, own, signer) for other, own in trees.items()]
            for head, signed in zip(heads, batch_signature.sign(heads, signer.sign), strict=True):
                self._snapshots[head.site] = snapshot.Snapshot(head, signed, trees[head.site], now)
        return self._snapshots.get(site)

    def _trees_of(self, site: names.SiteName) -> _Trees:
        trees = {prefix: self._own_trees[prefix].get(site) or self._trees[prefix] for prefix in self.sites[site]}
        for prefix in self.sites[site] if site in self._lacking else ():
            if withheld := [folder for folder in self._lacking[site] if folder.startswith(prefix[: len(folder)])]:
                parts = self._parts.setdefault((site, prefix), site_trees.Parts(withheld)).split(trees.pop(prefix))
                trees.update(parts if len(trees) + len(parts) <= site_trees.PREFIXES else {})
        return trees

    def _head(self, site: names.SiteName, trees: _Trees, signer: Signer) -> messages.SiteKeyDigests:
        deleted_until = max(map(self._deleted_until.__getitem__, self.sites[site]), default=0)
        return messages.SiteKeyDigests(
            signer.next_position(self.revisions[site]),
            site,
            {prefix: tree.digest for prefix, tree in trees.items()},
            signer.grants.get(site),
            max(deleted_until, self._reshaped_at.get(site, 0)),
            self.last_purge,
            self._lacking.get(site, ()),
            signer.withdrawals.get(site, ()),
            signer.trials.get(site, ()),
        )


class Signer:
    """Numbers and signs the digests of each site's published keys (`SiteKeyDigests`) during one leadership term."""

    def __init__(self, generation: int, term: int, sign: Callable[[str, bytes], bytes]) -> None:
        self.generation = generation
        self.sign = sign
        self.grants: Grants = {}
        """The grants that are signed together with the digests of each site."""
        self.withdrawals: Mapping[names.SiteName, tuple[messages.Withdrawal, ...]] = {}
        self.trials: dict[str, tuple[messages.Trial, ...]] = {}
        """The folders that each site has on trial. They must change together with the site's keys."""
        self._term = term
        self._count = 0

    def next_position(self, revision: int) -> messages.Position:
        self._count += 1
        return self.generation, revision, self._term, self._count
