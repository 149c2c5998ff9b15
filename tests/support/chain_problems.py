"""A simulated chain without open problems, and ways to cause and list problems in it."""

import msgspec

from coordinator.releases.backup import export
from tests.unit.coordinator.status.chain_health import status_of, waiting_chain
from tiercast.api import backups
from tiercast_core.propagation.protocol import messages


def back_up(chain, age_s=0.0):
    last = backups.LastBackup(chain.world.clock.wall() - age_s, "ada", chain.ctx.state.version)
    chain.ctx.component(export.Backups).last = last


async def quiet_chain(**options):
    chain = await waiting_chain(**options)
    back_up(chain)
    return chain


async def listed(chain, **request):
    return {one.id: one.severity for one in (await status_of(chain, **request)).problems}


def report(chain, server, **changes):
    """Change fields of a server's ack."""
    ack = chain.ctx.master.convergence.facts[chain.agents[server].id].ack
    epoch = msgspec.structs.replace(ack.epoch, seq=ack.epoch.seq + 1)
    chain.tree.say(chain.agents[server].id, msgspec.structs.replace(ack, epoch=epoch, **changes))
    chain._acks = max(chain._acks, epoch.seq)


def not_ready(chain, server, outage, code="not_ready", health="progressing"):
    level = messages.Level.APPLIED
    shop = messages.RoleAck(f"shop{server}", level, messages.Outcome.OK, code, "", health, outage=outage)
    report(chain, server, level=level, outcome=messages.Outcome.OK, roles=(shop,))
