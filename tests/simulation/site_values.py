"""Adds a folder with sections, changing labels and a site that opens later to the simulation of published keys.

Invariants, besides those of `published_keys`:

1. A snapshot is a function of the store at its revision, and is the same under every leader.
2. If a site's value changes, its revision and the key's `mod_revision` rise. A resumed watch converges or is compacted.
3. A change that leaves a site's values equal sends it nothing.
4. A site has its merged values if they are valid. Otherwise it keeps what it has, and never gets the base instead.
"""

import msgspec

from coordinator.keyspace.sites import evaluation, sections
from tests.simulation import published_keys
from tiercast.api import site_values
from tiercast_core.document import published_keys as prefixes
from tiercast_core.document.key_schemas import checking
from tiercast_core.propagation.keys import hash_tree, history, origin, site_table, snapshot

FOLDER = b"/kv/flags/till/"
TABLE = prefixes.SITE_TABLES + FOLDER.removeprefix(prefixes.ROOT)
NAMES = ("tax", "tills", "banner", "printer/port", "printer/paper")
LABELS = ("label:country=de", "label:country=fr", "label:size=large")
SELECTORS = (*LABELS, *(f"site:{site}" for site in published_keys.SITES))
CHECKERS = [checking.Checker(FOLDER, {"required": ["tax"]})]
SIGNER = origin.Signer(1, 1, lambda _kind, _payload: b"")


def merge(base, items, selectors):
    """A second implementation of the merge, without the `{}` of an emptied mapping."""
    values = dict(base)
    for section in sorted(items, key=lambda one: one.selector.startswith("site:")):
        if section.selector in selectors:
            values = {name: one for name, one in values.items() if not {name, name.split("/")[0]} & {*section.removed}}
            values |= section.values
    return values


def folder_values(entries):
    found = {key[len(FOLDER) :].decode(): one.value.decode() for key, one in entries.items() if key.startswith(FOLDER)}
    return {name: text for name, text in found.items() if text != "{}"}


def _without_numbers(table):
    return {
        site: ([table.cells[one] for one in row.cells], *msgspec.structs.astuple(row)[1:])
        for site, row in table.rows.items()
    }


class World(published_keys.World):
    layouts = (*published_keys.LAYOUTS, dict.fromkeys(published_keys.SITES, (FOLDER, b"/kv/sites/")))

    def __init__(self, seed):
        self.labels, self.items = {"north": LABELS[:1]}, ()
        self._views, self._published = {}, {site: [] for site in published_keys.SITES}
        self.resumed = self.invalid = self.withheld = 0
        super().__init__(seed)
        self.apply_folder(items=(site_values.NewSection(selector=LABELS[0], values={"tax": "1"}),))

    def view(self, revision, site, layout):
        """What a new leader would publish."""
        if (key := (revision, site, layout[site])) not in self._views:
            fresh = origin.Origin({site: layout[site]}, self.history[revision].values(), revision)
            self._views[key] = fresh.snapshot(site, SIGNER, 0.0)
        return self._views[key]

    def check_snapshot(self, site, current):
        views = (self.view(current.revision, site, layout) for layout in self.layouts)
        digests = [one.head.digests for one in views if one is not None]
        assert current.head.digests in digests, "a reader saw keys that were never committed together"
        for folder in current.head.withheld:
            assert not any(folder.startswith(one) or one.startswith(folder) for one in current.trees), "an empty folder"
            self.withheld += 1

    def write(self):
        actions = (super().write, self.apply_folder, self.apply_folder, self.put, self.relabel, self.reconcile)
        self.random.choice(actions)()

    def _site_entries(self):
        views = {site: self.view(len(self.history) - 1, site, self.layouts[-1]) for site in self.labels}
        return {
            site: published_keys.content({FOLDER: one.trees[FOLDER]}) if one and FOLDER in one.trees else None
            for site, one in views.items()
        }

    def _content(self, entries, items):
        base = sections.Base(FOLDER, (one for one in entries.values() if one and one.key.startswith(FOLDER)))
        return evaluation.FolderState(base, sections.parse(FOLDER, items, sections.NONE), CHECKERS)

    def _value(self):
        return str(self.random.randrange(3))

    def _section(self, selector):
        removed = self.random.sample(("banner", "printer", "printer/port"), self.random.choice((0, 0, 1)))
        values = {name: self._value() for name in self.random.sample(NAMES, self.random.randint(0, 3))}
        return site_values.NewSection(selector=selector, values=values, removed=tuple(removed))

    def _writes(self, count):
        wanted = {FOLDER + name.encode(): self._value().encode() for name in self.random.sample(NAMES, count)}
        stored = {key: one.value for key, one in self.history[-1].items()}
        return {
            key: None if self.random.random() < 0.4 else hash_tree.Entry(key, value, 0, 0, 0)
            for key, value in wanted.items()
            if stored.get(key) != value
        }

    def apply_folder(self, items=None):
        writes = {} if items else self._writes(self.random.randint(0, 3))
        if items is None:
            selector = self.random.choice(SELECTORS)
            kept = [one for one in self.items if one.selector != selector and self.random.random() < 0.9]
            items = self.random.choice((self.items, tuple(kept), *[(*kept, self._section(selector))] * 3))
        before = self._content(self.history[-1], self.items)
        self._evaluate(before, self._content(self.history[-1] | writes, items), writes, items)

    def reconcile(self):
        content = self._content(self.history[-1], self.items)
        self._evaluate(content, content, {}, self.items)

    def relabel(self):
        labels = self.random.sample(LABELS[:2], self.random.randint(0, 1)) + [LABELS[2]] * self.random.randint(0, 1)
        self.labels[self.random.choice(published_keys.SITES)] = tuple(labels)
        self.engine.after(self.random.uniform(0, 0.3), self.reconcile)

    def _table(self):
        stored = self.history[-1].get(TABLE)
        return site_table.decode(stored.value, stored.mod_revision) if stored else site_table.EMPTY

    def _evaluate(self, before, after, writes, items):
        audience = sections.Audience({site: sections.Site(labels) for site, labels in self.labels.items()}, True)
        outcome = evaluation.evaluate(audience, self._table(), before, after)
        if outcome.rejections:
            return
        if (table := outcome.next_table) is not outcome.table:
            has_effect = table.rows or table.is_closed
            stored = msgspec.msgpack.decode(data := site_table.encode(table), type=site_table.Stored)
            assert _without_numbers(stored) == _without_numbers(table), "another coordinator reads another table"
            assert not table.rows or len(data) <= outcome.most_table_bytes, "a dry run could miss the table's limit"
            writes[TABLE] = hash_tree.Entry(TABLE, data, 0, 0, 0) if has_effect else None
        earlier, self.items = self._site_entries(), items
        self._commit(writes)
        for site, entries in self._site_entries().items():
            wanted = merge(folder_values(self.history[-1]), items, (*self.labels[site], f"site:{site}"))
            if "tax" in wanted or not items:
                assert entries is not None
                assert folder_values(entries) == wanted, "a site does not have its merged values"
            else:
                self.invalid += 1
                values = (None if one is None else folder_values(one) for one in (earlier[site], entries))
                assert next(values) == next(values), "an invalid site has not kept what it had"

    def put(self):
        """A plain write reaches exactly the sites that do not override its key."""
        table, writes = self._table(), self._writes(1)
        self._commit(writes)
        for site, entries in self._site_entries().items():
            if entries is not None and not (row := table.row(site)).state:
                assert folder_values(entries) == merge(folder_values(self.history[-1]), self.items, row.selectors)

    def _commit(self, writes):
        revision, stored, leader = len(self.history), self.history[-1], self.coordinators[-1]
        changes = {}
        for key, new in writes.items():
            created, version = (stored[key].create_revision, stored[key].version) if key in stored else (revision, 0)
            changes[key] = new and hash_tree.Entry(key, new.value, created, revision, version + 1)
        before = {site: leader.snapshot(site) for site in self.labels}
        self.history.append({key: entry for key, entry in (stored | changes).items() if entry})
        affected = leader.origin.apply(changes.items(), revision)
        for site, old in before.items():
            if (new := leader.snapshot(site)) is not None:
                self.check_snapshot(site, new)
                self._check_change(old, new, revision, is_sent=site in affected)
                self._resume_watch(site, new)

    def _check_change(self, old, new, revision, *, is_sent):
        if old is None or old.head.withheld:
            return
        changed = snapshot.changes(old.trees, new.trees)
        assert is_sent == bool(changed) or not self.items, "a site without a change was sent something"
        for key, entry in changed:
            assert new.revision == revision
            assert entry is None or entry.mod_revision == revision, "a changed key has an old revision"
            assert entry is None or old.get(key) is None or old.get(key).value != entry.value, "an equal value was sent"

    def _resume_watch(self, site, new):
        """A client has seen one snapshot, and resumes at a relay that has an earlier one and then `new`."""
        published = self._published[site]
        published[:] = [one for one in published[-6:] if one.trees.keys() == new.trees.keys()]
        if published and published[-1].revision == new.revision:
            return
        for index, seen in enumerate(published):
            for start in published[:index]:
                if not history.may_hide_transient_keys(start, new):
                    known = published_keys.content(seen.trees)
                    events = snapshot.changes(start.trees, new.trees)
                    known |= {key: one for key, one in events if one is None or one.mod_revision > seen.revision}
                    known = {key: one for key, one in known.items() if one}
                    assert folder_values(known) == folder_values(published_keys.content(new.trees)), "a missed change"
                    self.resumed += 1
        published.append(new)

    def cross_sites(self):
        if all(self.coordinators[-1].snapshot(site) for site in published_keys.SITES) and len(self.labels) > 1:
            super().cross_sites()

    def run(self, seconds=12.0, faults=8):
        for _ in range(int(seconds * 3)):
            self.engine.after(self.random.uniform(0, seconds), self.write)
        self.engine.after(seconds / 2, lambda: (self.labels.setdefault("south", ()), self.reconcile()))
        super().run(seconds, faults)
