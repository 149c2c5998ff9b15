"""Decides whether a job that follows a standby group may run on this server.

The decision rests on the files of the local instance, so it needs neither the coordinator nor the other servers.
"""

import pathlib

import anyio

from nodeagent.supervision import active_state
from nodeagent.supervision.active_state import Mode
from tiercast.api import job_messages

DECISION_S = 120.0  # a server that has just started, or a failover in progress, has decided by then
POLL_S = 0.5


async def reason_not_to_run(nodes: pathlib.Path, instance: str | None) -> tuple[str, str] | None:
    """Return None if the job may run. Otherwise, return the result of the run and the reason.

    `instance` is the role on this server that the job follows; see `PlacedRole.followed`.
    """
    if instance is None:
        return None
    if not instance:
        return job_messages.SKIPPED, "this server has no instance of the standby group"
    with anyio.move_on_after(DECISION_S):
        while (mode := _mode(nodes, instance)) not in {Mode.ACTIVE, Mode.STANDBY}:  # noqa: ASYNC110 another process writes the files
            await anyio.sleep(POLL_S)
        return None if mode is Mode.ACTIVE else (job_messages.SKIPPED, f"{instance} is a standby on this server")
    return job_messages.FAILED, f"{instance} is neither active nor a standby on this server"


async def wait_until_demoted(nodes: pathlib.Path, instance: str) -> None:
    """Return when the instance has become a standby or has been instructed to stop."""
    while _mode(nodes, instance) not in {Mode.STANDBY, Mode.STOPPED}:  # noqa: ASYNC110 another process writes the files
        await anyio.sleep(POLL_S)


def _mode(nodes: pathlib.Path, instance: str) -> Mode:
    """Return the instance's mode. A standby counts as one even if its program is down, because the active instance is
    then elsewhere. An instance that is about to become active is `CHANGING`.
    """
    if any(state.mode is Mode.ACTIVE for state in active_state.states(nodes, instance)):
        return Mode.ACTIVE
    for path in nodes.glob(f"*/{active_state.FOLDER}/{instance}.grant"):
        grant = active_state.read_grant(path.parents[1], instance)
        if grant is not None and grant.mode is not Mode.ACTIVE:
            return grant.mode
    return Mode.CHANGING
