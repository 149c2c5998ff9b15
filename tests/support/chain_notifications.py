"""A simulated chain with receivers of notifications, and the events that notify them."""

import json

import anyio
import msgspec

from coordinator.status import last_seen
from coordinator.status.problems import notifying
from tests.support.chain_problems import back_up, quiet_chain, report
from tiercast_core.document import model, receivers
from tiercast_core.propagation.protocol import messages

CAUSE = "crashed 3 times in a row (last time: exited with status 1); its log ends with: no database"


async def notified_chain(planned=1, **listed_receivers):
    label = receivers.label(msgspec.convert(listed_receivers, receivers.Receivers))
    chain = await quiet_chain(planned=planned, change=lambda plain: plain["sites"]["central"].update(labels=label))
    await watch(chain, 20)
    return chain


async def watch(chain, seconds, tick_s=5):
    """Let time pass, and wait for the deliveries of each pass."""
    for _ in range(seconds // tick_s):
        chain.world.clock.now += tick_s
        async with anyio.create_task_group() as tasks:
            await notifying.reconcile(tasks, chain.ctx)


def crash(chain, server):
    role = messages.RoleAck(f"shop{server}", messages.Level.ACCEPTED, messages.Outcome.FAILED, "crash_loop", CAUSE)
    report(chain, server, outcome=messages.Outcome.FAILED, roles=(role,))


def recover(chain, server):
    report(chain, server, level=messages.Level.READY, outcome=messages.Outcome.OK, roles=())


async def fail_over(chain):
    await last_seen.Watcher(chain.ctx).commit()
    await chain.fail_over()
    back_up(chain)


async def replace_receivers(chain, **listed_receivers):
    label = receivers.label(msgspec.convert(listed_receivers, receivers.Receivers))
    plain = json.loads(model.canonical(chain.ctx.state.document))
    plain["sites"]["central"]["labels"] = label
    assert (await chain.apply(model.decode(json.dumps(plain).encode())))[0] == ""
