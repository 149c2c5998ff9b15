"""The `dc` role (domain centre), which keeps a copy of the domains and their accounts on its own disk.

A domain centre makes no decisions: only the coordinator's store holds accounts and tokens, and the coordinator
checks every token itself. The role periodically fetches the roster (names, roles and attached entities, but no
passwords or tokens) and saves it. `tiercast domains list --local` then works on this machine while the coordinator
is down.

Invariants:

- The saved roster grants no access.
- If a request fails, the last roster is kept, together with its age.
"""

import functools

import anyio
import anyio.to_thread
import msgspec

from coordinator.runtime import credentials, server_state
from coordinator.runtime.roles import client_credentials
from tiercast import errors
from tiercast.api import people
from tiercast.common import limits, redaction, settings
from tiercast_core import role
from tiercast_core.document import core_params
from tiercast_core.hop import mic_client
from tiercast_core.host import disk, logs
from tiercast_core.propagation import operations
from tiercast_core.propagation.protocol import messages

FILE = "roster.json"
"""The name of the roster file in the role's state directory."""
COPY_S = 20.0  # a change of accounts reaches the copy within this time
AGAIN_S = 3.0
AGED_S = 300.0  # an unchanged roster is saved again this often, to update its time

_LOG = logs.Log("dc")


class DcRole:
    """One instance of the `dc` role."""

    def __init__(self) -> None:
        self._context: role.Context
        self._local_state: server_state.ServerState
        self._link: mic_client.Upstream | None = None

    async def start(self, _params: core_params.DcParams, context: role.Context) -> None:
        self._context = context
        try:
            self._local_state = server_state.load_for_role(context)
        except errors.TiercastError as problem:
            raise server_state.to_role_error(problem, "") from problem
        me = self._local_state.subscriber_identity(messages.ChildKind.DC, context)
        self._link = mic_client.Upstream(me, self._local_state.content, self._local_state.driver_env(context))
        self._link.start(server_state.coordinator_addresses(self._local_state, context.view().body))
        context.background(self._watch)
        context.background(self._sync_roster)
        layout = settings.ServerDirectoryLayout(context.server_directory)
        learn = functools.partial(client_credentials.update, self._link)
        context.background(functools.partial(credentials.watch, self._local_state, layout, learn))

    async def _watch(self) -> None:
        assert self._link is not None
        raise await self._link.driver.failed

    async def _sync_roster(self) -> None:
        """Periodically fetch the roster (the list of domains and accounts) from the coordinator and save it to
        disk. A failed attempt is retried.
        """
        assert self._link is not None
        state_disk, saved_roster = disk.DirectoryDisk(self._context.state_directory), b""
        while True:
            retry_delay_s = AGAIN_S
            try:
                code, data = await self._link.ask(operations.ROSTER.name, b"")
                if code:
                    _LOG.info("cannot fetch the domain roster", code=code)
                elif _is_roster_unchanged(data, saved_roster):
                    retry_delay_s = COPY_S
                else:
                    await anyio.to_thread.run_sync(state_disk.write, FILE, data)
                    saved_roster, retry_delay_s = data, COPY_S
            except errors.NoCoordinatorError:
                pass
            except (OSError, msgspec.MsgspecError) as problem:
                _LOG.warning("cannot save the domain roster", reason=redaction.reason(problem))
            await anyio.sleep(retry_delay_s)

    async def apply(self, _old: core_params.DcParams, _new: core_params.DcParams) -> role.Applied:
        return role.AppliedHot()

    async def configured(self, view: role.View) -> None:
        if self._link is not None:
            self._link.follow(server_state.coordinator_addresses(self._local_state, view.body))

    async def stop(self) -> None:
        if self._link is not None:
            await self._link.close()

    def report(self) -> role.Report:
        """Report the role's health. The role counts as degraded only if the coordinator has been unreachable for
        longer than a coordinator restart takes.
        """
        if self._link is None:
            return role.Report(role.Health.PROGRESSING, "starting")
        since = self._link.away_since
        if since is None:
            return role.Report(role.Health.HEALTHY)
        offline_s = self._context.clock.monotonic() - since
        health = role.Health.HEALTHY if offline_s <= limits.STALE_S else role.Health.DEGRADED
        return role.Report(health, "no_coordinator", "no coordinator is responding")


def _is_roster_unchanged(data: bytes, saved_roster: bytes) -> bool:
    """Return whether saving the fetched roster (the list of domains and accounts) can be skipped. It can be skipped
    if only the timestamp has changed, and the saved roster is less than `AGED_S` older than the fetched one. Raises
    `msgspec.MsgspecError` if the data cannot be decoded.
    """
    new = msgspec.json.decode(data, type=people.Roster)
    if not saved_roster:
        return False
    old = msgspec.json.decode(saved_roster, type=people.Roster)
    return new.at - old.at < AGED_S and msgspec.structs.replace(new, at=old.at) == old
