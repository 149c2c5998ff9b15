"""An excerpt tells a server and a worker process the same as the whole document, and an index of a changed document
equals a fresh one.
"""

import random

import hypothesis
import msgspec
import pytest
from hypothesis import strategies as st

from nodeagent.basedrole import follower
from tiercast_core.document import (
    active_references,
    document_index,
    excerpts,
    expansion,
    model,
    networks,
    public_addresses,
    standby,
    topology,
)

SEEDS = st.integers(0, 2**32)
FEW = hypothesis.settings(max_examples=25, deadline=None)


@pytest.fixture(autouse=True, scope="module")
def _small_blocks_and_few_parents():
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(document_index, "BLOCK_BYTES", 100)
        patch.setattr(topology, "PARENTS", 6)
        yield


def chain(seed):
    """Return a document in which references, groups and standbys cross sites, directly or through templates."""
    draw = random.Random(seed)
    structure = {f"s{s}": {f"s{s}n{n}": [] for n in range(draw.randint(1, 3))} for s in range(draw.randint(1, 7))}
    servers = [server for placed in structure.values() for server in placed]
    names = [*(f"r{number}" for number in range(3 * len(servers))), "params", "environment"]

    def definition():
        choices = {
            "standby": (0.4, ["true"]),
            "standby_on": (0.15, draw.choice([*servers, "alias://paths/other"])),
            "environment": (0.3, {"A": f"{{address:{draw.choice(names)}}}", "B": "alias://paths/port"}),
            "follows": (0.3, draw.choice([*names, "a", "b"])),
            "port": (0.5, draw.randint(1, 9999)),
        }
        return {
            "type": draw.choice(["process"] * 6 + ["job", "ic", "mic"]),
            "params": {key: value for key, (odds, value) in choices.items() if draw.random() < odds},
            "group": draw.choice([None, None, "a", "b", "c"]),
            "node": draw.choice([None, None, "shared"]),
            "enabled": draw.choice([None] * 9 + [False]),
        }

    templates = {f"t{number}": definition() for number in range(4)}
    uses = [{"like": name} for name in templates]
    roles = {name: draw.choice([definition(), draw.choice(uses), definition() | uses[0]]) for name in names}
    for name in names[1:]:
        site = structure[draw.choice(list(structure))]
        site[draw.choice(list(site))].append(name)
    content = {
        "schema": model.SCHEMA,
        "general": {"master_domain": "acme"},
        "aliases": {"paths": {"other": draw.choice(servers), "port": f"{{port:{draw.choice(names)}}}"}},
        "templates": templates,
        "sites": {
            site: {"type": "communication", "labels": draw.choice([{}, {networks.LABEL: networks.PRIVATE}])}
            for site in structure
        },
        "servers": {
            name: {
                "interfaces": {"lan": draw.choice([f"10.0.0.{number}"] * 4 + [model.AUTO])},
                "labels": draw.choice([{}] * 4 + [{public_addresses.LABEL: f"192.0.2.{number}"}]),
            }
            for number, name in enumerate(servers)
        },
        "roles": roles,
        "structure": structure,
    }
    return model.canonical(msgspec.convert(content, model.Document))


def content_of(index):
    sections = ("templates", "sites", "servers", "roles", "structure")
    decoded = {name: getattr(index, name).by_names(getattr(index, name).names()) for name in sections}
    return msgspec.structs.replace(index.settings, **decoded)


@FEW
@hypothesis.given(SEEDS)
def test_an_excerpt_gives_every_server_and_worker_process_what_the_whole_document_gives(seed):
    body = chain(seed)
    whole, index = expansion.expand(model.decode(body)), document_index.build(body)
    groups = standby.groups(whole)
    active = {name: group.instances[-1] for name, group in groups.items()}
    for server in (*whole.document.servers, "unknown"):
        site = excerpts.excerpt_for_sites(index, excerpts.site_of_server(index, server))
        for derive in (topology.nodes, topology.site_relays, topology.coordinators_for_server):
            assert derive(site, server) == derive(whole, server)
        assert topology.parents(site, server) == topology.parents(whole, server)
        assert site.by_server.get(server) == whole.by_server.get(server)
        for placed in whole.by_server.get(server, ()):
            assert standby.group_of(site, placed) == standby.group_of(whole, placed)
            for name in active_references.referenced_sets(whole, placed):
                assert standby.groups(site)[name] == groups[name]
        for node in topology.nodes(site, server):
            own = expansion.expand(model.decode(model.canonical(excerpts.excerpt_for_worker(site, node))))
            wanted = follower.desired_roles(whole, server, node.name, active)
            assert node in topology.nodes(own, server)
            assert follower.desired_roles(own, server, node.name, active) == wanted


@FEW
@hypothesis.given(SEEDS, SEEDS)
def test_an_index_that_reuses_earlier_blocks_holds_exactly_the_new_document(seed, other_seed):
    draw, document, other = random.Random(seed), model.decode(chain(seed)), model.decode(chain(other_seed))
    index = document_index.build(chain(other_seed))
    for _ in range(5):
        roles = {name: role for name, role in document.roles.items() if draw.random() < 0.9}
        roles |= {name: role for name, role in other.roles.items() if draw.random() < 0.1}
        nested = {"params": msgspec.to_builtins(document.roles)}  # looks like the blocks of the previous index
        roles[draw.choice(list(other.roles))] = model.Role(**nested)
        document = msgspec.structs.replace(document, roles=roles)
        body = model.canonical(document)
        index = document_index.build(body, index)
        assert content_of(index) == model.decode(body)


@FEW
@hypothesis.given(SEEDS)
def test_an_index_rejects_exactly_the_damaged_documents_that_decoding_rejects(seed):
    draw, body = random.Random(seed), chain(seed)
    previous = document_index.build(body)
    for _ in range(20):
        at = draw.randrange(len(body))
        damaged = body[:at] + draw.choice([b"", b"z", b" ", b"0", b",", b"}", b"\xff"]) + body[at + 1 :]
        try:
            expected = model.decode(damaged)
        except msgspec.DecodeError:
            with pytest.raises(msgspec.DecodeError):
                document_index.build(damaged, previous)
        else:
            assert content_of(document_index.build(damaged, previous)) == expected


def test_a_change_to_one_role_replaces_one_block_and_keeps_the_others():
    document = model.decode(chain(5))
    before = document_index.build(model.canonical(document))
    changed = msgspec.structs.replace(document, roles={**document.roles, "r1": model.Role(type="dc")})
    after = document_index.build(model.canonical(changed), before)
    kept = set(map(id, before.roles.blocks))
    assert len(kept) > 5
    assert sum(id(block) not in kept for block in after.roles.blocks) == 1


def test_a_site_does_not_decode_the_standbys_of_other_sites_that_share_its_template():
    template = {"type": "process", "group": "a", "params": {"standby": ["true"], "standby_on": "a2"}}
    content = {
        "schema": model.SCHEMA,
        "general": {"master_domain": "acme"},
        "templates": {"db": template},
        "servers": {name: {"interfaces": {"lan": "10.0.0.1"}} for name in ("a1", "a2", "b1", "b2")},
        "roles": {"dba": {"like": "db"}, "dbb": {"like": "db", "group": "b", "params": {"standby_on": "b2"}}},
        "structure": {"a": {"a1": ["dba"], "a2": []}, "b": {"b1": ["dbb"], "b2": []}},
    }
    index = document_index.build(model.canonical(msgspec.convert(content, model.Document)))
    assert list(excerpts.excerpt_for_sites(index, {"a"}).roles) == ["dba"]
