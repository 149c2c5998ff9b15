"""What MIC does about certificates, CAs, signing keys and identities that count no more."""

from typing import Any

import msgspec
import pytest

from coordinator.mic import service
from coordinator.request import context
from coordinator.servers import revoke, rotate_keys
from coordinator.state import keys
from tests.support import agent_status, mic_world
from tiercast import errors
from tiercast.api import base
from tiercast_core import names
from tiercast_core.propagation import convergence, mirror
from tiercast_core.propagation.parent import children, requests
from tiercast_core.propagation.protocol import events, join_messages, messages, objects
from tiercast_core.trust import authority, certificate_renewal, certificates, sealing, signing

pytestmark = pytest.mark.anyio
CALLER = context.Caller("root", "here", "rotate", "")
KEY = certificates.new_key()


def public_digest(pem: bytes) -> str:
    return certificates.key_digest(certificates.private_key(pem).public_key())


async def enrolled(world: mic_world.World, served: service.Mic, name: str = "n1") -> names.ServerId:
    pem = certificates.signing_request(KEY, name).decode()
    return await world.enroll(served, name, pem)


async def renewed(served: service.Mic, request: bytes, over: str = messages.ChildKind.IC) -> tuple[str, Any]:
    body = join_messages.encode(join_messages.RelayedRequest("", request))
    code, data = await served.handle_request(requests.RENEW, over, body)
    return code, msgspec.json.decode(
        data, type=certificate_renewal.RenewalResponse
    ) if not code else msgspec.json.decode(data)


def admission(served: service.Mic, server: names.ServerId) -> objects.Admission:
    return served.ctx.state.content.admissions[server].content


# --- certificates -----------------------------------------------------------------------------------------------------


async def test_the_same_key_gets_another_certificate_and_nothing_is_written() -> None:
    world = mic_world.World()
    async with world.running() as (served, _tree):
        server = await enrolled(world, served)
        world.clock.now += 200 * 86_400
        before = len(world.store.commits)
        request = certificate_renewal.request(mic_world.CLUSTER, server, KEY, KEY, uses=True)
        await renewed(served, request)
        code, answer = await renewed(served, request)
        assert code == "", answer
        written = [
            c for c in world.store.commits[before:] if any(b"admission" in getattr(o, "key", b"") for o in c.success)
        ]
        assert written == []
        made = authority.Identity(server, mic_world.CLUSTER, KEY, answer.certificate_pem, answer.ca_pem)
        assert certificates.verify_identity(KEY, made.cert_pem, made.ca_pem) == (mic_world.CLUSTER, server)
        assert certificates.validity(made.cert_pem)[1] > world.clock.wall() + 364 * 86_400


async def test_both_keys_are_valid_until_the_server_confirms_that_it_uses_the_new_one() -> None:
    world, new = mic_world.World(), certificates.new_key()
    async with world.running() as (served, tree):
        server = await enrolled(world, served)
        tree.connect(server)
        request = certificate_renewal.request(mic_world.CLUSTER, server, KEY, new, uses=False)
        await renewed(served, request)  # the answer is lost
        code, answer = await renewed(served, request)
        assert code == "", answer
        held = admission(served, server)
        assert (held.key_digest, held.former) == (public_digest(new), public_digest(KEY))
        assert tree.links[server] in served.ctx.master.publisher.children  # the link of the old key stands
        shown = mirror.verify(answer.admission, signing.Keyring.from_trusted_bundle(answer.trust, mic_world.CLUSTER))
        assert isinstance(shown, mirror.SignedAdmission)
        assert shown.content == held
        code, answer = await renewed(
            served, certificate_renewal.request(mic_world.CLUSTER, server, new, new, uses=True)
        )
        assert code == "", answer
        assert admission(served, server).former == ""
        assert tree.links[server] not in served.ctx.master.publisher.children  # and now it has ended
        code, _ = await renewed(served, certificate_renewal.request(mic_world.CLUSTER, server, KEY, KEY, uses=True))
        assert code == "unauthenticated"


@pytest.mark.parametrize("whose", ["nobody's", "another key's", "the key before's, for a third key", "expelled"])
async def test_a_certificate_is_issued_to_nobody_else(whose: str) -> None:
    world, new, third = mic_world.World(), certificates.new_key(), certificates.new_key()
    async with world.running() as (served, _tree):
        server = await enrolled(world, served)
        request = certificate_renewal.request(mic_world.CLUSTER, server, KEY, KEY, uses=True)
        match whose:
            case "nobody's":
                request = certificate_renewal.request(mic_world.CLUSTER, names.ServerId("id-x"), KEY, KEY, uses=True)
            case "another key's":
                request = certificate_renewal.request(mic_world.CLUSTER, server, new, new, uses=True)
            case "expelled":
                await revoke.revoke(served.ctx, CALLER, server)
            case _:
                await renewed(served, certificate_renewal.request(mic_world.CLUSTER, server, KEY, new, uses=False))
                request = certificate_renewal.request(mic_world.CLUSTER, server, KEY, third, uses=False)
        before = served.ctx.state.content
        code, answer = await renewed(served, request)
        assert code == "unauthenticated", answer
        assert served.ctx.state.content == before


@pytest.mark.parametrize("over", [messages.ChildKind.WS, messages.ChildKind.DC, "", "door"])
async def test_certificates_are_renewed_over_the_links_of_servers_alone(over: str) -> None:
    world = mic_world.World()
    async with world.running() as (served, _tree):
        server = await enrolled(world, served)
        request = certificate_renewal.request(mic_world.CLUSTER, server, KEY, KEY, uses=True)
        assert (await renewed(served, request, over))[0] == "not_allowed"


# --- revoked ----------------------------------------------------------------------------------------------------------


async def test_a_revoked_server_is_out_for_ever_and_its_name_is_free() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        server = await enrolled(world, served)
        tree.connect(server)
        await revoke.revoke(served.ctx, CALLER, server)
        await revoke.revoke(served.ctx, CALLER, server)
        content = served.ctx.state.content
        assert content.trust.content.revoked == (server,)
        assert admission(served, server).state is objects.AdmissionState.EXPELLED
        assert tree.links[server] not in served.ctx.master.publisher.children
        other = certificates.signing_request(certificates.new_key(), "n1").decode()
        again = await world.enroll(served, "n1", other)
        assert again != server
    async with world.running() as (served, _tree):
        assert served.ctx.state.content.trust.content.revoked == (server,)


# --- rotation ---------------------------------------------------------------------------------------------------------


def says(served: service.Mic, tree: mic_world.Tree, server: names.ServerId, epoch: int) -> None:
    """Its ServerShell holds everything, and a certificate of the newest CA."""
    content = served.ctx.state.content
    serials = objects.SerialNumbers(
        content.numbers.target, content.trust.content.serial, content.admissions[server].content.serial
    )
    state = messages.AckState(
        content.version, content.digest, messages.Level.READY, messages.Outcome.OK, names.Epoch(1, epoch),
        stored_serials=serials, issuer=signing.ca_short_id(served.ctx.deps.authority.ca_pem),
    )  # fmt: skip
    tree.say(server, state)


OWN = certificates.new_key()
PUBLICS = {mic_world.FIRST: certificates.public_pem(OWN)}


async def test_old_keys_are_trusted_until_every_server_has_confirmed_the_new_ones() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        at = served.ctx
        server, first = await enrolled(world, served), at.deps.authority
        for one in (mic_world.FIRST, server):
            tree.connect(one)
        await rotate_keys.rotate_ca(at, PUBLICS, CALLER)
        await rotate_keys.rotate_signing_key(at, PUBLICS, CALLER)
        body = at.state.content.trust.content
        assert body.roots == (first.ca_pem, at.deps.authority.ca_pem)
        assert [key.id for key in body.keys] == [first.signer().key_id, at.signer.key_id]
        raws = [one.raw for one in at.state.content.admissions.values()]
        assert at.state.content.target is not None
        raws += [at.state.content.target.raw, *(i.value for i in (await at.store.scan(keys.RECORDS)).items)]
        assert {signing.decode_envelope(raw).key for raw in raws} == {at.signer.key_id}
        assert rotate_keys.progress(at).waiting == 2
        says(served, tree, mic_world.FIRST, 1)
        assert [one.name for one in rotate_keys.progress(at).waits_for] == ["n1"]
        assert not await rotate_keys.retire(at)
        says(served, tree, server, 1)
        assert await rotate_keys.retire(at)
        body = at.state.content.trust.content
        assert body.roots == (at.deps.authority.ca_pem,)
        assert body.retired == (first.signer().key_id,)
        assert not await rotate_keys.retire(at)
        ring = signing.Keyring.from_trusted_bundle(first.initial_trust_bundle(), mic_world.CLUSTER)
        assert ring.verify_update(at.state.content.trust.raw).body == body


async def test_whoever_is_expelled_is_not_waited_for() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        server = await enrolled(world, served)
        tree.connect(mic_world.FIRST)
        await rotate_keys.rotate_signing_key(served.ctx, PUBLICS, CALLER)
        await revoke.revoke(served.ctx, CALLER, server)
        says(served, tree, mic_world.FIRST, 1)
        assert await rotate_keys.retire(served.ctx)


async def test_the_next_mic_opens_what_was_sealed_to_it_and_goes_on() -> None:
    """The one before it ended right after the commit: nothing of the new keys had reached its disk."""
    world = mic_world.World()
    async with world.running() as (served, _tree):
        await enrolled(world, served)
        await rotate_keys.rotate_ca(served.ctx, PUBLICS, CALLER)
        await rotate_keys.rotate_signing_key(served.ctx, PUBLICS, CALLER)
        newest = served.ctx.deps.authority
    item = await world.store.get(keys.encrypted_ca_keys_key(mic_world.FIRST))
    assert item is not None
    assert newest.signing_private not in item.value
    opened = authority.Authority.decode(sealing.decrypt(OWN, item.value, mic_world.FIRST))
    assert opened == newest
    world.authority = opened
    async with world.running() as (served, _tree):
        await world.enroll(served, "n2")


async def test_a_mic_without_the_newest_signing_key_is_not_believed_and_says_so() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        tree.connect(mic_world.FIRST)
        await rotate_keys.rotate_signing_key(served.ctx, PUBLICS, CALLER)
        says(served, tree, mic_world.FIRST, 1)
        assert await rotate_keys.retire(served.ctx)
    with pytest.raises(errors.IdentityError, match="does not trust this server's signing key"):
        await world.open()


async def test_an_unreachable_member_stops_a_rotation_before_it_begins() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        server = await enrolled(world, served)
        before = served.ctx.state.content
        with pytest.raises(errors.UnreachableError, match="n1"):
            await rotate_keys.fetch_public_keys(served.ctx, [mic_world.FIRST, server], PUBLICS[mic_world.FIRST])
        tree.connect(server)
        tree.answers["status"] = (
            "",
            agent_status.encoded({"public_key": certificates.public_pem(OWN).decode()}),
        )
        with pytest.raises(errors.IdentityError, match="key that differs"):
            await rotate_keys.fetch_public_keys(served.ctx, [server], PUBLICS[mic_world.FIRST])
        shown = certificates.public_pem(KEY)
        tree.answers["status"] = ("", agent_status.encoded({"public_key": shown.decode()}))
        found = await rotate_keys.fetch_public_keys(served.ctx, [server], PUBLICS[mic_world.FIRST])
        assert found == {mic_world.FIRST: PUBLICS[mic_world.FIRST], server: shown}
        assert served.ctx.state.content == before


async def test_a_rotation_that_was_cut_short_is_completed(monkeypatch: pytest.MonkeyPatch) -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        tree.connect(mic_world.FIRST)

        async def cut(_at: context.RequestContext) -> None:
            raise errors.NoQuorumError("away")

        with monkeypatch.context() as patched:
            patched.setattr(rotate_keys, "sign_with_current_key", cut)
            with pytest.raises(errors.NoQuorumError):
                await rotate_keys.rotate_signing_key(served.ctx, PUBLICS, CALLER)
        target = served.ctx.state.content.target
        assert target is not None
        assert signing.decode_envelope(target.raw).key != served.ctx.signer.key_id
        await rotate_keys.retire(served.ctx)
        target = served.ctx.state.content.target
        assert target is not None
        assert signing.decode_envelope(target.raw).key == served.ctx.signer.key_id


# --- what is seen of it -----------------------------------------------------------------------------------------------


async def test_two_machines_with_one_identity_stand_in_status() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        tree.connect(mic_world.FIRST)
        tree.ack(mic_world.FIRST)
        request = base.Status(not_converged=True)
        _, calm = await world.ask(served, base.Verb.STATUS, request)
        assert [one["servers"] for one in calm["sites"]] == [[]]
        for _ in range(5):  # each of the two takes the other's place
            tree.connect(mic_world.FIRST)
            tree.ack(mic_world.FIRST)
        _, response = await world.ask(served, base.Verb.STATUS, request)
        (server,) = response["sites"][0]["servers"]
        assert (server["sync"], server["reason"]) == ("converged", children.TWINS)
        for _ in range(32):  # one of them was stopped: it clears by itself, within a minute
            world.clock.now += 2.0
            tree.feed(events.Tick())
            beat = messages.Heartbeat(b"", objects.SerialNumbers(), 0)
            tree.feed(events.FrameReceived(tree.links[mic_world.FIRST], beat))
        tree.ack(mic_world.FIRST)
        _, calm = await world.ask(served, base.Verb.STATUS, request)
        assert [one["servers"] for one in calm["sites"]] == [[]]


async def test_duplicate_machines_at_two_relays_are_reported_and_cleared_when_one_is_gone() -> None:
    """Each IC held one of them, and neither noticed; the one that changes its parent is none of them."""
    observed, server = convergence.Convergence(), names.ServerId("id-n1")
    targets = {server: convergence.TargetServer(names.ServerName("n1"), names.SiteName("north"))}
    observed.activate(names.RolloutId("r1"), names.Version(1, 1), names.Digest("d"), targets, 0.0)
    ready = messages.AckState(
        names.Version(1, 1), names.Digest("d"), messages.Level.READY, messages.Outcome.OK, names.Epoch(1, 1)
    )
    one, other = names.LinkId(1), names.LinkId(2)
    observed.row(one, messages.Row(server, True, ready), 1.0)
    observed.row(other, messages.Row(server, True, ready), 2.0)
    observed.tick(10.0)
    assert observed.warning(server) == ""
    index = observed.index
    observed.tick(2.0 + convergence.TWOFOLD_S + 1.0)
    assert observed.warning(server) == children.TWINS
    assert observed.servers_with_warnings() == [server]
    assert observed.index > index, "viewers are told"
    observed.row(other, messages.Row(server, True, ready, children.TWINS), 30.0)
    assert observed.warning(server) == children.TWINS
    observed.link_down(one, 31.0)
    observed.row(other, messages.Row(server, True, ready), 32.0)
    observed.tick(60.0)
    assert observed.warning(server) == ""


async def test_what_a_server_says_of_its_trust_stands_in_status_whatever_it_runs() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        tree.connect(mic_world.FIRST)
        content = served.ctx.state.content
        for seq, (code, version) in enumerate(
            [(messages.EXPIRED, content.version), (messages.STALE, names.Version(1, 0))], 1
        ):
            level, outcome = messages.Level.READY, messages.Outcome.OK
            epoch, detail = names.Epoch(1, seq), f"about {code}"
            tree.say(
                mic_world.FIRST,
                messages.AckState(version, content.digest, level, outcome, epoch, code, detail),
            )
            _, response = await world.ask(served, base.Verb.STATUS, base.Status(not_converged=True))
            (server,) = response["sites"][0]["servers"]
            assert server["sync"] == ("converged" if code == messages.EXPIRED else "stale")
            assert server["reason"].startswith(f"about {code}")
            _, glance = await world.ask(served, base.Verb.STATUS, base.Status())
            named = [(one["server"], one["reason"]) for one in glance["remarked"]]
            assert named == ([("c1", f"about {code}")] if code == messages.EXPIRED else [])
            assert glance["remarked_count"] == len(named)
            assert [one["since_s"] for one in glance["remarked"]] == [None] * len(named), "since when is not known"


async def test_no_more_keys_count_side_by_side_than_a_handshake_can_carry() -> None:
    world = mic_world.World()
    async with world.running() as (served, _tree):
        for rotate in (rotate_keys.rotate_ca, rotate_keys.rotate_signing_key):
            for _ in range(rotate_keys.AT_A_TIME - 1):
                await rotate(served.ctx, PUBLICS, CALLER)
            with pytest.raises(errors.RefusedError, match="too many"):
                await rotate(served.ctx, PUBLICS, CALLER)
        assert rotate_keys.progress(served.ctx).roots == rotate_keys.progress(served.ctx).keys == rotate_keys.AT_A_TIME
