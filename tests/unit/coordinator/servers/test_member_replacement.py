"""The coordinator gives a dead member's name and id to a new machine, and refuses to when that is not safe."""

import types

import msgspec
import pytest
from cryptography.hazmat.primitives import serialization

from coordinator.keys.outbox import senders
from coordinator.releases.backup import memberships
from coordinator.runtime import authority_keys
from coordinator.runtime.store import copies, member_details
from coordinator.servers import admissions, revoke
from coordinator.state import failover, membership
from coordinator.store import commands
from tests.support import joining_machine, mic_world
from tiercast import errors
from tiercast.api import backlog, base, servers
from tiercast_core import names
from tiercast_core.document import redundancy
from tiercast_core.propagation import mirror
from tiercast_core.propagation.parent import authorization
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.trust import authority, join_lines, peers, sealing, signing

pytestmark = pytest.mark.anyio

COMMAND = "tiercast token create --server c3 --replace"


class Cluster:
    """Three coordinators, of which c1 is active, c2 is healthy and c3 is offline."""

    async def open(self):
        document = redundancy.with_coordinators(mic_world.basic(), {"c2": "10.1.0.12", "c3": "10.1.0.13"})
        self.world = mic_world.World(document=document)
        self.mic, self.tree = await self.world.open()
        self.ctx = self.mic.ctx
        self.c2 = (await joining_machine.joined(self.world, self.mic, "c2"))[1].server_id
        self.old_machine, self.old = await joining_machine.joined(self.world, self.mic, "c3")
        self.old_key = join_lines.key_digest(self.old_machine.public)
        self.connect(self.c2)
        return self

    def connect(self, server):
        self.tree.connect(server)
        self.report(server, names.Epoch(1, 1), messages.PROTOCOL)

    def report(self, server, epoch, protocol):
        content, ready = self.ctx.state.content, (messages.Level.READY, messages.Outcome.OK)
        self.tree.say(server, messages.AckState(content.version, content.digest, *ready, epoch, max_protocol=protocol))

    async def create_token(self, server="c3", replace=True):
        request = servers.CreateLine(server=server, replace=replace)
        return await self.world.ask(self.mic, base.Verb.LINE_CREATE, request)

    async def new_machine(self):
        code, created = await self.create_token()
        assert not code, created
        assert created["at"] == ["10.1.0.11:7401", "10.1.0.12:7401"]
        return joining_machine.Machine(created["line"])

    def peer(self, key):
        return peers.PeerIdentity(self.old.server_id, mic_world.CLUSTER, False, key)


@pytest.fixture
async def cluster():
    return await Cluster().open()


async def test_the_new_machine_gets_the_id_and_the_authority_keys(cluster):
    machine = await cluster.new_machine()
    for _attempt in range(2):
        code, grant = await machine.ask(cluster.mic)
        assert (code, grant.server_id, grant.name, grant.state) == ("", cluster.old.server_id, "c3", "placed")
    assert cluster.ctx.state.content.trust.content.revoked == (signing.revoked_key(cluster.old_key),)

    details = await member_details.describe(
        cluster.ctx, mic_world.Disk(), cluster.peer(join_lines.key_digest(machine.public))
    )
    form = serialization
    key_pem = machine.key.private_bytes(form.Encoding.PEM, form.PrivateFormat.PKCS8, form.NoEncryption())
    opened = authority.Authority.decode(sealing.decrypt(key_pem, details.authority, grant.server_id))
    assert opened.encode() == cluster.world.authority.encode()


async def test_the_old_key_is_refused_even_by_a_parent_that_has_only_the_trust_bundle(cluster):
    _code, grant = await (await cluster.new_machine()).ask(cluster.mic)
    keyring = signing.Keyring.from_trusted_bundle(grant.trust, mic_world.CLUSTER)
    parent = authorization.AuthorizationContext(
        mirror.from_ledger({mirror.TRUST_KEY: grant.trust}, keyring), keyring, None
    )
    hello = messages.Hello(
        1,
        mic_world.CLUSTER,
        messages.ChildKind.SHELL,
        "",
        1,
        objects.SerialNumbers(),
        "",
        cluster.old.admission,
        None,
        max_protocol=messages.PROTOCOL,
    )
    proof = events.PeerAuthInfo(cluster.old_key)
    verdict = authorization.authorize(authorization.SHELL, parent, grant.server_id, hello, proof)
    assert verdict.reason == authorization.REPLACED

    refusal = await member_details.describe(cluster.ctx, mic_world.Disk(), cluster.peer(cluster.old_key))
    assert refusal == copies.CopyRefused(authorization.REPLACED)
    identity = types.SimpleNamespace(cluster=mic_world.CLUSTER, key_digest=cluster.old_key)
    with pytest.raises(errors.IdentityError):
        await authority_keys.check_not_replaced(cluster.world.store, identity)


async def test_a_server_without_a_coordinator_gets_no_details_and_is_not_replaced(cluster):
    machine, grant = await joining_machine.joined(cluster.world, cluster.mic, "n1")
    peer = peers.PeerIdentity(grant.server_id, mic_world.CLUSTER, False, join_lines.key_digest(machine.public))
    assert isinstance(await member_details.describe(cluster.ctx, mic_world.Disk(), peer), copies.CopyRefused)
    code, problem = await cluster.create_token("n1")
    assert (code, "server expel n1" in problem["hint"]) == ("refused", True)
    assert (await cluster.create_token("n2"))[0] == "not_found"


async def test_the_refusals_of_expel_and_of_a_plain_token_name_the_command(cluster):
    assert COMMAND in (await cluster.create_token(replace=False))[1]["hint"]
    assert COMMAND in (await cluster.world.ask(cluster.mic, base.Verb.EXPEL, servers.Expel(server="c3")))[1]["hint"]


def reconnect_the_old_machine(cluster):
    cluster.connect(cluster.old.server_id)


def lose_the_other_member(cluster):
    cluster.tree.leave(cluster.c2)


def let_the_old_machine_vote(cluster):
    record = types.SimpleNamespace(settings=types.SimpleNamespace(voters=("c1", "c2", "c3")))
    cluster.ctx.component(failover.FailoverState).sets = {"db": (record, None)}


@pytest.mark.parametrize(
    ("event", "cause"),
    [
        (reconnect_the_old_machine, "still connected"),
        (lose_the_other_member, "needs a majority"),
        (let_the_old_machine_vote, "voter"),
    ],
)
async def test_an_unsafe_replacement_is_refused_at_the_token_and_at_the_join(cluster, event, cause):
    machine = await cluster.new_machine()
    event(cluster)
    code, problem = await cluster.create_token()
    assert (code, cause in problem["detail"]) == ("conflict", True)
    code, problem = await machine.ask(cluster.mic)
    assert (code, cause in problem.detail) == ("conflict", True)
    assert not cluster.ctx.state.content.trust.content.revoked


async def test_a_second_token_does_not_replace_the_replacement(cluster):
    first, second = await cluster.new_machine(), await cluster.new_machine()
    assert (await first.ask(cluster.mic))[0] == ""
    assert (await second.ask(cluster.mic))[0] == "conflict"


async def test_the_cursors_of_the_outbox_stay_and_its_backlog_is_forgotten(cluster):
    key = senders.PREFIX + cluster.old.server_id.encode()
    before = senders.Record("c3", {"sales/": {"0" * 16: 7}}, remaining=backlog.Backlog(entries=3), reported=5.0)
    await cluster.world.store.commit(commands.Txn(success=(commands.put(key, msgspec.msgpack.encode(before)),)))
    async with cluster.world.running() as (cluster.mic, cluster.tree):
        cluster.ctx = cluster.mic.ctx
        cluster.connect(cluster.c2)
        assert (await (await cluster.new_machine()).ask(cluster.mic))[0] == ""
    after = msgspec.msgpack.decode((await cluster.world.store.get(key)).value, type=senders.Record)
    assert after == senders.Record("c3", before.cursors)


async def test_a_coordinator_from_a_backup_of_a_replaced_machine_does_not_revoke_its_own_key(cluster):
    ctx = cluster.ctx
    own = msgspec.structs.replace(ctx.state.content.admissions[mic_world.FIRST].content, key_digest="own")
    await ctx.commit(admissions.change(ctx, membership.assign_serials(ctx.state.content, (own,))))
    revoked = signing.revoked_key("own"), signing.revoked_key("other")
    later = revoke.sign_trust_bundle(ctx, msgspec.structs.replace(ctx.state.content.trust.content, revoked=revoked))
    await memberships._merge(ctx, memberships.holdings.RelayInventory(later.raw, ()))
    assert ctx.state.content.trust.content.revoked == revoked[1:]
