"""The Merkle trees of sites with their own values share what the sites have in common."""

import itertools

from coordinator.keyspace.sites import evaluation, sections
from tiercast.api import site_values
from tiercast_core.document import published_keys
from tiercast_core.propagation.keys import hash_tree, origin, site_table

FOLDER = b"/kv/till/"
TABLE = published_keys.SITE_TABLES + b"till/"
SITES = [f"s{number}" for number in range(20)]
SHARED = 100
SIGNER = origin.Signer(1, 1, lambda _kind, _payload: b"")


class Chain:
    def __init__(self):
        self.origin = origin.Origin(dict.fromkeys(SITES, (FOLDER,)), (), 1)
        self._content = evaluation.FolderState(sections.Base(FOLDER, ()), sections.NONE, ())
        self._table, self._revisions = site_table.EMPTY, itertools.count(2)

    def apply(self, shared, numbers):
        items = [site_values.NewSection(selector="label:a=b", values=shared)]
        items += [site_values.NewSection(selector=f"site:{site}", values={"number": numbers[site]}) for site in SITES]
        after = self._content._replace(sections=sections.parse(FOLDER, items, sections.NONE))
        audience = sections.Audience(dict.fromkeys(SITES, sections.Site(("label:a=b",))), True)
        data = site_table.encode(evaluation.evaluate(audience, self._table, self._content, after).next_table)
        revision = next(self._revisions)
        self._content, self._table = after, site_table.decode(data, revision)
        self.origin.apply([(TABLE, hash_tree.Entry(TABLE, data, 1, revision, 1))], revision)

    def tree(self, site):
        return self.origin.snapshot(site, SIGNER, 0.0).trees[FOLDER]

    def copies_of_nodes(self):
        """Return how many node objects repeat the content of another one."""
        nodes, level = {}, list(map(self.tree, SITES))
        while level:
            nodes |= {id(node): node.digest for node in level}
            level = [child for node in level for child in node.children]
        return len(nodes) - len(set(nodes.values()))


def texts(text):
    return {f"t{number}": text for number in range(SHARED)}


def test_the_values_of_a_label_exist_once_also_after_changes_at_single_sites():
    chain, numbers = Chain(), {site: site for site in SITES}
    chain.apply(texts("old"), numbers)
    chain.apply(texts("new"), numbers)
    assert chain.copies_of_nodes() == 0
    for site in SITES[:5]:
        numbers[site] += "!"
        chain.apply(texts("new"), numbers)
    assert chain.copies_of_nodes() == 0
    values = {key[len(FOLDER) :]: one.value for key, one in hash_tree.difference(hash_tree.EMPTY, chain.tree("s1"))}
    assert values == {name.encode(): b"new" for name in texts("")} | {b"number": b"s1!"}


def test_a_change_of_the_base_exists_once_although_the_sites_override_one_of_its_keys():
    chain = Chain()
    chain.apply({}, {site: site for site in SITES})
    keys = [FOLDER + name.encode() for name in ("number", *texts(""))]
    chain.origin.apply([(key, hash_tree.Entry(key, b"base", 9, 9, 1)) for key in keys], 9)
    assert chain.copies_of_nodes() == 0
    assert [hash_tree.get(chain.tree("s1"), key).value for key in keys[:2]] == [b"s1", b"base"]
