"""The coordinator learns the public key of each connected server, which a bundle needs for the server's secrets."""

import msgspec
import pytest

from coordinator.servers import public_keys
from coordinator.state import keys
from coordinator.store import commands
from tests.unit.coordinator.programs import job_world
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import server_status
from tiercast_core.trust import certificates

pytestmark = pytest.mark.anyio


async def test_a_missing_key_is_stored_once_the_server_reports_the_key_of_its_membership_record():
    system = await job_world.System().begin()
    ctx = system.mic.ctx
    own, other = await public_keys.read(ctx, system.n1), certificates.public_pem(certificates.new_key())
    await ctx.store.commit(commands.Txn(success=(commands.delete(keys.public_key(system.n1)),)))
    await public_keys.reconcile(ctx)
    system.connect()
    stored = []
    for reported in (b"", other, own, other):
        status = server_status.Status(
            "n1", "north", "placed", *[""] * 5, 1, "", "", None, (), public_key=reported.decode()
        )
        system.tree.answers[operations.STATUS.name] = ("", msgspec.json.encode(status))
        await public_keys.reconcile(ctx)
        stored.append(await public_keys.read(ctx, system.n1))
        system.world.clock.now += public_keys.RETRY_S
    assert stored == [b"", b"", own, own]
    assert own
