"""Restores the store of two teams from an earlier backup, and applies a team's file afterwards."""

import msgspec

from coordinator.releases.rollout.rules import recovered_limits
from coordinator.state import keys, records
from coordinator.store import commands
from tests.support import granted_teams
from tests.support.granted_teams import source
from tests.support.two_teams import files
from tiercast.api import base

Verb = base.Verb


async def restored(*later, backup=None, seconds=6):
    """Apply the `later` documents, and leave the store as a restore of the earlier backup does."""
    teams = await granted_teams.Teams().open(backup or source())
    backed_up = teams.ctx.state.version.revision
    for text in later:
        await teams.change(text, seconds, at_once=True)
    state = teams.ctx.state
    entry = msgspec.structs.replace(state.rollouts[state.rollout], author=recovered_limits.AUTHOR)
    lost = (commands.delete_prefix(keys.document(one)) for one in state.records if one > backed_up)
    await teams.world.store.commit(
        commands.Txn((), (*lost, commands.put(keys.rollout(entry.id), records.encode(entry))))
    )
    await teams.fail_over()
    await teams.run(4)
    return teams


def apply(text, **options):
    return Verb.APPLY, base.Apply(source=files(text), application="signs", **options)
