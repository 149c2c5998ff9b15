"""The coordinator's part in forming a cluster: it gives join tokens to the listed members, and makes them coordinators.

Invariants:

- A member that has joined before keeps its ID, and the checks of `replacement` protect the store's majority.
- Only the first revision is ever replaced, so no document of a user is changed.
"""

from collections.abc import Callable

import anyio
import msgspec

from coordinator.keys.outbox import backlogs
from coordinator.releases.rollout import submit
from coordinator.request import context
from coordinator.runtime.cluster import decision, exchange, member_list
from coordinator.servers import join, replacement
from coordinator.state import bootstrap, membership
from tiercast import errors
from tiercast.api import base, servers
from tiercast.common import wording
from tiercast_core import role
from tiercast_core.document import document_pair, redundancy, topology
from tiercast_core.formats import yaml_output
from tiercast_core.host import logs
from tiercast_core.propagation import site_reader

POLL_S = 0.25
RETRY_S = 5.0
TOKEN_S = 120.0
_LOG = logs.Log("mic")


class Admission:
    """Serves the empty members on one coordinator, whether it is active or not."""

    def __init__(
        self,
        own: member_list.MemberList,
        leader: Callable[[], context.RequestContext],
        count_coordinators: Callable[[], int],
    ) -> None:
        """`leader` raises `NoCoordinatorError` unless this coordinator is active."""
        self._own, self._leader, self._count_coordinators = own, leader, count_coordinators
        self._has_lost_majority = False

    async def serve(self) -> None:
        """Respond to empty members until cancelled. A failure of the port never stops the coordinator."""
        while True:
            try:
                async with await exchange.listen() as listener:
                    await exchange.serve(listener, self._own, self._respond)
            except* (errors.InUseError, OSError) as problems:
                _LOG.error("cannot admit members with an empty volume", reason=str(problems.exceptions[0]))
            await anyio.sleep(RETRY_S)

    async def _respond(self, question: exchange.Question) -> decision.Response:
        if question.has_lost_majority and not self._has_lost_majority:
            _LOG.error(decision.LOST_MAJORITY)
        name, count = member_list.server_name(question.sender), self._count_coordinators()
        is_recovered = False
        try:
            ctx = self._leader()
            status = await ctx.store.status()
            is_recovered = count > 1 and not status.shared and len(status.members) == 1
            request = servers.CreateLine(
                server=name, ttl_s=TOKEN_S, replace=name in membership.by_name(ctx.state.content)
            )
            with anyio.CancelScope(shield=True):  # the end of the connection must not interrupt a commit
                token = await join.create(ctx, _caller(question.sender, base.Verb.LINE_CREATE), request)
        except errors.TiercastError as problem:
            self._has_lost_majority |= question.has_lost_majority
            reason = wording.shorten(problem.message, 400)
            return decision.Response(coordinators=count, reason=reason, is_recovered=is_recovered)
        self._has_lost_majority = False
        return decision.Response(coordinators=count, token=token.line)

    async def add_coordinators(self, view: Callable[[], role.View]) -> None:
        """Wait until all members of a new system are connected, and then place a coordinator on each. In an
        existing system, only warn if the members' settings have an address that the document lacks.
        """
        self._check_cluster_address(view())
        while view().version == bootstrap.FIRST_VERSION:
            await anyio.sleep(POLL_S)
            try:
                await self._add_if_connected(self._leader())
            except errors.NoCoordinatorError:
                continue
            except errors.TiercastError as problem:
                _LOG.error("cannot add the other members as coordinators", reason=problem.message)
                await anyio.sleep(RETRY_S)

    def _check_cluster_address(self, view: role.View) -> None:
        if self._own.cluster_address and view.body:
            server = member_list.server_name(self._own.own)
            active = topology.cluster_addresses(site_reader.read(view.body, server).document, server)
            if self._own.cluster_address not in active:
                _LOG.warning(
                    "TIERCAST_CLUSTER_ADDRESS is ignored, because it applies only to a new cluster",
                    variable=self._own.cluster_address,
                    cluster_address="".join(active),
                    hint="set the `cluster_address` of the master site with `tiercast edit`",
                )

    async def _add_if_connected(self, ctx: context.RequestContext) -> None:
        others = {member_list.server_name(one): one for one in self._own.members if one != self._own.own}
        joined = membership.by_name(ctx.state.content)
        are_connected = all(name in joined and backlogs.is_online(ctx, joined[name].server_id) for name in others)
        if are_connected and ctx.state.version == bootstrap.FIRST_VERSION:
            text = yaml_output.dump(msgspec.to_builtins(redundancy.with_coordinators(ctx.state.document, others)))
            source = base.Source(files=(base.File("system.yaml", text),))
            request = base.Apply(source=source, if_revision=1, steps=-1, message="add the listed members")
            await submit.apply(ctx, _caller(self._own.own, base.Verb.APPLY), request)


def _caller(source: str, verb: str) -> context.Caller:
    return context.Caller(replacement.LISTED_MEMBER, source, verb, "", entry=document_pair.RequestOrigin(local=True))
