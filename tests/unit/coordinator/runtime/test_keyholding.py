"""How the newest keys reach a MIC that stands by on another machine, and the core roles of a server."""

import functools
import pathlib
import ssl

import anyio
import msgspec
import pytest

from coordinator.request import context
from coordinator.runtime import authority_keys, server_state
from coordinator.runtime import credentials as runtime_credentials
from coordinator.runtime.store import member_setup
from coordinator.servers import rotate_keys
from coordinator.state import keys
from coordinator.store import commands, membership, port
from coordinator.store.backends.raft.disk import journal
from tests.support import mic_world
from tiercast import errors
from tiercast.common import settings
from tiercast_core import names
from tiercast_core.hop import credentials, ledger
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import authority, certificates, sealing, signing

pytestmark = pytest.mark.anyio
CALLER = context.Caller("root", "here", "rotate", "")
END = "-----END CERTIFICATE-----\n"
SECOND = names.ServerId("id-c2")


async def test_a_mic_that_stands_by_opens_what_is_sealed_to_its_server_and_keeps_it_for_itself_alone(
    tmp_path: pathlib.Path,
) -> None:
    world = mic_world.World()
    wall = world.clock.wall()
    first, second = (authority.create_identity(world.authority, one, wall) for one in (mic_world.FIRST, SECOND))
    root = disk.DirectoryDisk(tmp_path)
    world.authority.save(root)
    publics = {one.server_id: certificates.public_pem(one.key_pem) for one in (first, second)}
    async with world.running() as (served, _tree):
        held = authority.Authority.load(root)
        assert await authority_keys.load_newest(world.store, root, second, held) is held
        await rotate_keys.rotate_ca(served.ctx, publics, CALLER)
        await rotate_keys.rotate_signing_key(served.ctx, publics, CALLER)
        newest = served.ctx.deps.authority
        found = await authority_keys.load_newest(world.store, root, second, held)
        assert found == newest == authority.Authority.load(root)
        assert await authority_keys.load_newest(world.store, root, second, found) is found
        other = msgspec.structs.replace(first, server_id=SECOND)
        assert await authority_keys.load_newest(world.store, root, other, held) is held
    modes = {path.name: path.stat().st_mode & 0o777 for path in (tmp_path / "identity/authority").iterdir()}
    assert modes["current"] == 0o600
    assert {"ca.key", "signing.key"}.isdisjoint(modes)


async def test_an_older_authority_never_takes_the_place_of_a_newer_one(tmp_path: pathlib.Path) -> None:
    world = mic_world.World()
    own = authority.create_identity(world.authority, mic_world.FIRST, world.clock.wall())
    newer = world.authority.with_new_signer().with_new_signer()
    box = sealing.encrypt(
        certificates.public_pem(own.key_pem), world.authority.with_new_signer().encode(), own.server_id
    )
    await world.store.commit(
        commands.Txn((), (commands.put(keys.encrypted_ca_keys_key(own.server_id), box),), (), None)
    )
    root = disk.DirectoryDisk(tmp_path)
    assert await authority_keys.load_newest(world.store, root, own, newer) is newer
    assert root.names() == []


async def test_a_member_of_the_store_must_hold_the_key_that_its_admission_names(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(authority_keys, "PIN_S", 0.01)
    world, layout = mic_world.World(), settings.ServerDirectoryLayout(tmp_path)
    async with world.running() as (served, _tree):
        key = certificates.new_key()
        pem = certificates.signing_request(key, "c2").decode()
        second = await world.enroll(served, "c2", pem)
        root = disk.DirectoryDisk(layout.root)
        authority.create_identity(world.authority, mic_world.FIRST, world.clock.wall()).save(root)
        root.write(authority.TRUST_FILE, world.authority.initial_trust_bundle())
        here = server_state.load(layout, world.clock)
        members = tuple(
            membership.MemberId(f"t{number}", server, f"127.0.0.{number}").member
            for number, server in enumerate((mic_world.FIRST, second), 1)
        )
        group = member_setup.group_settings(journal.Identity(mic_world.CLUSTER, members[0], members), here, world.clock)

        def shown(private: bytes) -> bytes:
            public = certificates.public_pem(private)
            made = authority.issue_server_certificate(world.authority, second, public, world.clock.wall())
            return ssl.PEM_cert_to_DER_cert(made.decode().partition("-----END CERTIFICATE-----")[0] + END)

        monkeypatch.setattr(world.store, "status", functools.partial(_members, members))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(authority_keys.refresh_pinned_keys, here, world.store)
            await mic_world.until(lambda: second in here.own.pins)
            tasks.cancel_scope.cancel()
        assert group.identify(shown(key)) == members[1]
        with pytest.raises(errors.IdentityError, match="does not match its membership record"):
            group.identify(shown(certificates.new_key()))
        here.own.trust((), (second,))
        with pytest.raises(errors.IdentityError, match="not a member"):
            group.identify(shown(key))


async def _members(members: tuple[str, ...]) -> port.StoreStatus:
    return port.StoreStatus("raft", tuple(port.MemberStatus(one) for one in members), None, 0, 0, 0, 0)


async def test_core_roles_show_and_trust_what_their_server_has_written(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime_credentials, "POLL_INTERVAL_S", 0.01)
    world, layout = mic_world.World(), settings.ServerDirectoryLayout(tmp_path)
    first = world.authority
    root = disk.DirectoryDisk(layout.root)
    authority.create_identity(first, mic_world.FIRST, world.clock.wall() - 400 * 86_400).save(root)
    root.write(authority.TRUST_FILE, first.initial_trust_bundle())
    here = server_state.load(layout, world.clock)
    received: list[runtime_credentials.Credentials] = []
    before = here.own.server_context
    after = first.with_new_ca(world.clock.wall())
    body = signing.TrustBody(
        1, 2, (first.signer().unendorsed_key(),), (first.ca_pem, after.ca_pem), (names.ServerId("id-x"),)
    )
    raw = first.signer().sign(objects.Kind.TRUST, objects.encode(body))
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(functools.partial(runtime_credentials.watch, here, layout, received.append))
        await mic_world.until(lambda: received)
        renewed = authority.create_identity(after, mic_world.FIRST, world.clock.wall())
        renewed.replace(root)
        ledger.ConfigCache(disk.DirectoryDisk(layout.ledger)).store({mirror.TRUST_KEY: raw})
        await mic_world.until(lambda: here.own.identity == renewed and here.own.revoked)
        tasks.cancel_scope.cancel()
    assert here.own.server_context is not before
    assert here.own.revoked == {"id-x"}
    assert received[-1].trust.content == body
    assert [one.returned for one in received].count(True) == 1, "links of the one that had run out are dialled anew"
    assert isinstance(here.own, credentials.Credentials)
    assert (layout.root / authority.CURRENT_FILE).stat().st_mode & 0o077 == 0
