"""Tests what recovery adopts: the newest data that it found, under a new generation, with every revocation."""

import types

import msgspec
import pytest

from coordinator.runtime.store import adoption, fleet_query, recovery, recovery_summary
from coordinator.state import bootstrap, keys
from coordinator.store import commands, mvcc
from coordinator.store.backends.raft import log
from tests.support import builders, mic_world
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import model, networks
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects, restarts
from tiercast_core.trust import authority, certificates, sealing, signing

A, B = names.ServerId("id-a"), names.ServerId("id-b")


def found(world: mic_world.World, *revoked: tuple[names.ServerId, ...]) -> recovery.SearchResult:
    assert world.seed is not None
    content = bootstrap.verify_seed(world.seed, mic_world.CLUSTER)
    trusts = [
        mirror.SignedTrust(b"raw", msgspec.structs.replace(content.trust.content, seq=1 + number, revoked=one))
        for number, one in enumerate(revoked)
    ]
    sources = tuple(
        recovery.ConfigSource(f"s{number}", msgspec.structs.replace(content, trust=trust), world.seed.body)
        for number, trust in enumerate(trusts)
    )
    together = tuple(sorted({server for one in revoked for server in one}))
    return recovery.SearchResult(sources[-1], trusts[-1], together, {}, sources, (), mvcc.State(), "", log.NOTHING)


def test_revocations_from_all_servers_are_kept_whichever_has_the_newest_trust() -> None:
    world = mic_world.World()
    survey = found(world, (A,), (B,))
    raw = adoption._recovered_trust_bundle(survey, world.authority.signer(), survey.version)
    keyring = signing.Keyring.from_trusted_bundle(raw, mic_world.CLUSTER)
    assert keyring.revoked == {A, B}
    assert keyring.body.serial == names.Serial(2, 1)


def test_complete_trust_object_is_kept_as_it_was_signed() -> None:
    world = mic_world.World()
    survey = found(world, (A,), (A, B))
    assert adoption._recovered_trust_bundle(survey, world.authority.signer(), survey.version) == b"raw"


def test_the_new_generation_is_above_every_one_that_was_seen() -> None:
    world = mic_world.World()
    survey = found(world, ())
    assert survey.version == names.Version(2, 1)
    assert survey.missing_admissions == ("c1",)
    lines = "\n".join(recovery_summary.summary(survey))
    assert "adopt     r1 of s0, as g2.r1" in lines
    assert "the membership records for c1, if they had joined" in lines
    assert "enroll the other servers again" in lines


@pytest.mark.parametrize(
    ("known", "lost"),
    [(6, "revision 7"), (4, "revisions 5 to 7"), (7, ""), (8, ""), (9, "")],
)
def test_lost_records_are_reported_only_if_some_may_be_lost(known: int, lost: str) -> None:
    survey = found(mic_world.World(), ())
    best = survey.best
    assert best.content.target is not None
    active = msgspec.structs.replace(best.content.target.content.active, revision=8)
    target = msgspec.structs.replace(best.content.target.content, active=active)
    signed = msgspec.structs.replace(best.content.target, content=target)
    best = msgspec.structs.replace(best, content=msgspec.structs.replace(best.content, target=signed))
    state = adoption.with_puts(mvcc.State(), (commands.put(keys.revision_record_key(known), b"record"),))
    lines = list(recovery_summary.summary(msgspec.structs.replace(survey, best=best, state=state)))
    named = [line for line in lines if "records of" in line]
    assert named == ([f"lost      records of {lost}, if there were any"] if lost else [])


@pytest.mark.parametrize(("prepared", "is_ended"), [(0, False), (7, False), (9, True)])
def test_the_summary_names_the_staged_revision_that_the_recovery_ends(prepared: int, is_ended: bool) -> None:
    survey = found(mic_world.World(), ())
    content = survey.best.content
    assert content.target is not None
    active = msgspec.structs.replace(content.target.content.active, revision=8)
    pointer = msgspec.structs.replace(active, revision=prepared) if prepared else None
    target = msgspec.structs.replace(content.target.content, active=active, prepared=pointer)
    content = msgspec.structs.replace(content, target=msgspec.structs.replace(content.target, content=target))
    best = msgspec.structs.replace(survey.best, content=content)
    lines = recovery_summary.summary(msgspec.structs.replace(survey, best=best, sources=(best,)))
    assert [line.split()[2] for line in lines if line.startswith("ends")] == (["9"] if is_ended else [])


@pytest.mark.parametrize(("before", "after"), [("", "recovered from r1"), ("new", "recovered from r1: new")])
def test_message_of_the_adopted_revision_has_no_suffix_if_the_original_is_empty(before: str, after: str) -> None:
    assert adoption._recovery_message(names.Version(1, 1), before) == after


def test_the_output_names_the_queried_servers_and_the_timeout() -> None:
    places = [fleet_query.QueryTarget(names.ServerName(f"n{number}"), "10.1.0.1") for number in range(65)]
    assert fleet_query.progress_message(places[:2]) == "querying n0, n1; this takes at most 15.0 s"
    assert fleet_query.progress_message(places) == "querying n0, n1, n2, n3, n4 and 60 more; this takes at most 30.0 s"


def test_keys_from_before_a_rotation_sign_only_where_the_store_has_the_new_ones() -> None:
    world = mic_world.World()
    world.authority.save(world.disk)
    old, after = world.authority.signer(), world.authority.with_new_signer()
    key = certificates.new_key()
    here = authority.Identity(A, mic_world.CLUSTER, key, b"", b"")
    survey = found(world, ())
    assert adoption._signer(world.disk, here, survey).key_id == old.key_id

    body = survey.trust.content
    new = signing.SigningKey(after.signer().key_id, b"")
    body = msgspec.structs.replace(body, keys=(*body.keys, new), retired=(old.key_id,))
    survey = msgspec.structs.replace(survey, trust=msgspec.structs.replace(survey.trust, content=body))
    with pytest.raises(errors.IdentityError, match=r"no longer trusts this server's signing key.*nothing was changed"):
        adoption._signer(world.disk, here, survey)

    for owner, found_here in ((certificates.new_key(), False), (key, True)):
        box = sealing.encrypt(certificates.public_pem(owner), after.encode(), A)
        state = adoption.with_puts(mvcc.State(), (commands.put(keys.encrypted_ca_keys_key(A), box),))
        survey = msgspec.structs.replace(survey, state=state)
        if found_here:
            assert adoption._signer(world.disk, here, survey).key_id == new.id
        else:
            with pytest.raises(errors.IdentityError):
                adoption._signer(world.disk, here, survey)


@pytest.mark.parametrize(("labels", "queried"), [({}, True), ({networks.LABEL: networks.PRIVATE}, False)])
def test_the_servers_of_a_private_site_are_not_queried(labels, queried):
    document = builders.modify(lambda plain: plain["sites"]["north"].update(labels=labels))
    best = msgspec.structs.replace(found(mic_world.World(), ()).best, body=model.canonical(document))
    here = types.SimpleNamespace(content=best.content, identity=types.SimpleNamespace(server_id=A))
    servers = {place.server for place in recovery._query_targets(best, here)}
    assert ("c1" in servers, "n1" in servers) == (True, queried)


def test_the_summary_names_the_servers_that_were_not_queried():
    result = msgspec.structs.replace(found(mic_world.World(), ()), private=("n1", "n2"))
    assert any(line.startswith("private   n1, n2") for line in recovery_summary.summary(result))


@pytest.mark.parametrize(
    ("address", "is_private", "warns"),
    [("192.168.1.200", True, True), ("192.168.2.200", True, False), ("192.168.1.200", False, False)],
)
def test_the_summary_warns_of_an_address_in_the_network_of_a_private_site(address, is_private, warns):
    def edit(plain):
        plain["sites"]["north"]["labels"] = {networks.LABEL: networks.PRIVATE} if is_private else {}
        interfaces = plain["servers"]["n1"]["interfaces"]
        interfaces[next(iter(interfaces))] = "192.168.1.11"

    result = found(mic_world.World(), ())
    result = msgspec.structs.replace(result, server="c1", address=address)
    best = msgspec.structs.replace(result.best, body=model.canonical(builders.modify(edit)))
    lines = "\n".join(recovery_summary.summary(msgspec.structs.replace(result, best=best)))
    assert ("in the private network of north" in lines) is warns


@pytest.mark.parametrize(
    ("hold", "warns"),
    [
        (objects.HeldServers(True), True),
        (objects.HeldServers(True, (), for_replicas=True), False),
        (objects.HeldServers(), False),
    ],
)
def test_the_summary_says_that_a_paused_rollout_stays_paused(hold, warns):
    result, replace = found(mic_world.World(), ()), msgspec.structs.replace
    content = result.best.content
    target = replace(content.target.content, window=objects.RestartPolicy("22:00-05:00", hold=hold))
    best = replace(result.best, content=replace(content, target=replace(content.target, content=target)))
    assert ("stays paused" in "\n".join(recovery_summary.summary(replace(result, best=best)))) is warns


def summary_with_north(running):
    """Return the summary of a recovery in which n1 has offered the adopted revision."""
    result, replace = found(mic_world.World(), ()), msgspec.structs.replace
    best = replace(result.best, body=model.canonical(builders.modify(lambda _plain: None)), server="n1")
    others = dict.fromkeys(
        model.decode(best.body).servers, recovery.RunningConfig(best.content.digest, names.Serial(1, 1))
    )
    changes = {"server": "c1", "address": "10.9.9.9", "running": others | {"n1": running(others["n1"])}}
    return "\n".join(recovery_summary.summary(replace(result, best=best, sources=(best,), **changes)))


@pytest.mark.parametrize(
    "difference", [{"may_be_waiting": True}, {"digest": "older"}, {"others": frozenset({"older"})}], ids=str
)
def test_the_summary_does_not_count_a_received_revision_as_running(difference):
    assert "1 site runs revision 1" in summary_with_north(lambda running: running)
    text = summary_with_north(lambda running: msgspec.structs.replace(running, **difference))
    assert "1 site has received revision 1" in text
    assert "restarts nothing" not in text


@pytest.mark.parametrize("origin", ["the backup", "the store"])
def test_the_summary_says_that_keys_go_back_and_names_their_origin(origin):
    result, replace = found(mic_world.World(), ()), msgspec.structs.replace
    best = replace(result.best, name=recovery.STORE)
    result = replace(result, best=best, sources=(best,), server="c1", address="10.9.9.9", origin=origin)
    assert "lost      all keys and settings" in "\n".join(recovery_summary.summary(result))
    state = adoption.with_puts(result.state, (commands.put(b"/kv/price", b"1"),))
    text = "\n".join(recovery_summary.summary(replace(result, state=state)))
    assert f"{origin} has 1," in text
    assert f"keys and settings go back to their state in {origin}" in text
    assert "programs whose settings change may restart" in text
    assert "removed or revoked later are valid again" in text


def test_a_recovery_that_has_not_listened_protects_a_site_with_a_newer_revision():
    result = found(mic_world.World(), ())
    newest = result.newest_target.serial
    assert objects.is_unrecovered(names.Serial(newest.generation, newest.seq + 1), result.recovered_serials)
    assert not objects.is_unrecovered(newest, result.recovered_serials)


@pytest.mark.parametrize(
    ("owing", "last_seen", "may_be_waiting"),
    [("n1", None, True), ("n1", (1, 1), False), ("n1", (0, 9), True), ("c1", None, False)],
)
def test_a_queried_server_may_be_waiting_for_a_change_that_it_was_not_seen_to_start(owing, last_seen, may_be_waiting):
    content, replace = found(mic_world.World(), ()).best.content, msgspec.structs.replace
    document = builders.modify(lambda _plain: None)
    change = objects.PendingChange(1, objects.RestartConditions("22:00-05:00"))
    pending = (restarts.with_servers(change, {owing}, sorted(document.servers)),)
    target = replace(content.target.content, window=objects.RestartPolicy("", pending=pending))
    admission = types.SimpleNamespace(content=types.SimpleNamespace(server_id=A, name="n1", site="north"))
    content = replace(content, target=replace(content.target, content=target))
    reply = fleet_query.QueryResult("n1", content, model.canonical(document), admission)
    seen = {A: names.Version(*last_seen)} if last_seen else {}
    assert recovery._config_of_queried_server(reply, seen).may_be_waiting is may_be_waiting
