"""The coordinator keeps what a waiting site still runs, and hands it to the machine that replaces one of
its servers.
"""

import msgspec
import pytest

from coordinator.request import context
from coordinator.servers import revoke
from tests.support import mic_world, secret_world
from tiercast.api import base, secrets
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation import operations, revision_package
from tiercast_core.propagation.protocol import join_messages, messages
from tiercast_core.trust import authority, certificates, secret_transfer, signing

pytestmark = pytest.mark.anyio


@pytest.fixture
async def system():
    """The servers run the first password, and have not started its rotation."""
    async with secret_world.running(b"first") as running:
        running.old, running.old_version = running.active, running.at.ctx.state.version
        assert (await running.put(b"second", urgent=True))[0] == ""
        assert running.active != running.old
        yield running


async def replace(system, server):
    await revoke.revoke(system.at.ctx, context.Caller("ada", "", base.Verb.EXPEL, ""), system.ids[server])
    key = certificates.new_key()
    request = certificates.signing_request(key, names.ServerId(server)).decode()
    system.ids[server] = await system.world.enroll(system.at, server, request)
    system.identities[server] = authority.Identity(system.ids[server], mic_world.CLUSTER, key, b"", b"")


async def package_of(system, identity):
    request = secret_transfer.sign_request(identity, revision_package.REQUEST, "", 0)
    carried = join_messages.encode(join_messages.RelayedRequest("", request))
    code, response = await system.at.handle_request(operations.SITE_REVISION.name, messages.ChildKind.IC, carried)
    return code or msgspec.json.decode(response, type=revision_package.PackageResponse).data


def unpacked(system, package):
    content = system.at.ctx.state.content
    return revision_package.unpack(package, content, signing.Keyring(mic_world.CLUSTER, content.trust.content))


async def test_a_new_machine_gets_the_revision_and_the_password_of_the_one_that_it_replaces(system):
    lost = system.identities["n2"]
    await replace(system, "n2")
    assert unpacked(system, await package_of(system, system.identities["n2"])).content.version == system.old_version
    assert await system.fetch("n2", system.old) == b"first"
    assert await package_of(system, lost) == "unauthenticated"


async def test_a_server_that_does_not_wait_gets_no_earlier_revision(system):
    assert await package_of(system, system.identities["n3"]) == b""


async def test_a_package_with_another_document_is_rejected(system):
    package = msgspec.msgpack.decode(await package_of(system, system.identities["n1"]), type=revision_package.Package)
    state = system.at.ctx.state
    newer = msgspec.msgpack.decode(revision_package.pack(state.content, state.body), type=revision_package.Package)
    assert unpacked(system, msgspec.msgpack.encode(package)) is not None
    assert unpacked(system, msgspec.msgpack.encode(msgspec.structs.replace(package, body=newer.body))) is None
    assert unpacked(system, b"no package") is None


async def test_the_password_of_a_waiting_site_outlasts_later_rotations_and_cannot_be_removed(system):
    for number in range(limits.SECRET_VERSIONS + 1):
        assert (await system.put(b"later %d" % number, urgent=True))[0] == ""
    assert await system.fetch("n1", system.old) == b"first"
    assert (await system.use((), urgent=True))[0] == ""
    assert (await system.ask(base.Verb.SECRET_REMOVE, secrets.Remove(name=secret_world.NAME)))[0] == "refused"
