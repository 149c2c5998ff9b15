"""Laws of the choice between the revisions that a target names."""

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from tests.support import canaries
from tiercast_core import names
from tiercast_core.propagation.protocol import effective, objects

SERVER = st.text("abcdef0123456789", min_size=1, max_size=12).map(names.ServerId)
SERVERS = st.lists(SERVER, unique=True, max_size=60)
SITE = st.sampled_from(["north", "south", "west"]).map(names.SiteName)
BELOW = st.integers(0, effective.POSITIONS)
REVISION = st.integers(2, 2**40)
SITES = st.lists(SITE, max_size=2).map(tuple)


def target(
    revision: int, early: objects.EarlyServers | None = None, unconfirmed: objects.Unconfirmed | None = None
) -> objects.Target:
    active = objects.RevisionPointer(revision - 1, names.Digest("a" * 64))
    prepared = objects.RevisionPointer(revision, names.Digest("b" * 64), 100)
    return objects.Target(1, 9, active, prepared, names.RolloutId("r"), 1, early, unconfirmed)


def early(target_: objects.Target, servers: list[names.ServerId], site: str = "north") -> set[str]:
    at = names.SiteName(site)
    return {one for one in servers if effective.running_revision(target_, one, at) == target_.prepared}


@given(REVISION, SERVERS, st.data())
def test_a_share_is_exact(revision: int, servers: list[names.ServerId], data: st.DataObject) -> None:
    count = data.draw(st.integers(0, len(servers)))
    below = canaries.canary_hash_threshold(1, revision, servers, count)
    assert len(early(target(revision, objects.EarlyServers(below=below)), servers)) == count


@given(REVISION, SERVERS, st.tuples(SITES, SITES), st.tuples(BELOW, BELOW), SITE)
def test_no_server_leaves_the_new_revision_while_stages_grow(
    revision: int,
    servers: list[names.ServerId],
    sites: tuple[tuple[names.SiteName, ...], tuple[names.SiteName, ...]],
    below: tuple[int, int],
    site: names.SiteName,
) -> None:
    before = objects.EarlyServers(sites[0], tuple(servers[:2]), min(below))
    after = objects.EarlyServers(sites[0] + sites[1], tuple(servers[:4]), max(below))
    assert early(target(revision, before), servers, site) <= early(target(revision, after), servers, site)


@given(REVISION, SERVER, SITE, BELOW, st.booleans())
def test_without_the_fields_the_active_revision_runs(
    revision: int, server: names.ServerId, site: names.SiteName, below: int, expired: bool
) -> None:
    plain = target(revision)
    assert effective.running_revision(plain, server, site, expired=expired) == plain.active
    nothing_prepared = msgspec.structs.replace(plain, prepared=None, early=objects.EarlyServers((site,), (), below))
    assert effective.running_revision(nothing_prepared, server, site, expired=expired) == plain.active


@given(REVISION, SERVER, SITE)
def test_an_unconfirmed_revision_runs_until_its_time_has_expired(
    revision: int, server: names.ServerId, site: names.SiteName
) -> None:
    previous = objects.RevisionPointer(revision - 2, names.Digest("c" * 64), 10)
    unconfirmed = target(revision, None, objects.Unconfirmed(previous, 300.0))
    assert effective.running_revision(unconfirmed, server, site) == unconfirmed.active
    assert effective.running_revision(unconfirmed, server, site, expired=True) == previous
    confirmed = msgspec.structs.replace(unconfirmed, unconfirmed=None)
    assert effective.running_revision(confirmed, server, site, expired=True) == unconfirmed.active


class Released(msgspec.Struct, frozen=True, array_like=True):
    """The fields of a target that a program of the first release knows."""

    generation: int
    seq: int
    active: objects.RevisionPointer
    prepared: objects.RevisionPointer | None
    rollout: names.RolloutId
    term: int


@given(REVISION, SERVERS, SITES, BELOW)
def test_older_readers_pass_over_the_fields(
    revision: int, servers: list[names.ServerId], sites: tuple[names.SiteName, ...], below: int
) -> None:
    previous = objects.RevisionPointer(revision - 2, names.Digest("c" * 64), 10)
    made = target(revision, objects.EarlyServers(sites, tuple(servers), below), objects.Unconfirmed(previous, 1.5))
    read = msgspec.msgpack.decode(objects.encode(made), type=Released)
    assert all(getattr(read, name) == getattr(made, name) for name in Released.__struct_fields__)
    assert objects.decode_target(objects.encode(read)) == msgspec.structs.replace(made, early=None, unconfirmed=None)
    assert objects.decode_target(objects.encode(made)) == made


def test_the_position_of_a_server_never_changes() -> None:
    """Servers of all versions must agree on it."""
    assert effective.position(1, 43, names.ServerId("n1")) == 0x351C9C88
