"""Grants turns to this server's roles with `settings_turns`, from the state of their replicas at the site.

The agents of a site ask each other directly (`peer_replicas`), so turns need neither a relay nor the coordinator.

Invariant: an agent records a claim before it reads the state on which it grants a turn, and every agent counts a claim
as a turn. Of two servers that claim together, at least one therefore sees the other.
"""

import contextlib
import hashlib
import math
from collections.abc import Iterator
from typing import Final, NamedTuple, Protocol

import anyio
import msgspec

from nodeagent.servershell.restarts import peer_replicas
from tiercast import errors
from tiercast.api import readers
from tiercast.common import key_names, wording
from tiercast_core import names
from tiercast_core.document import expansion, replica_sets, topology
from tiercast_core.hop import driver, streams
from tiercast_core.propagation import mirror
from tiercast_core.propagation.keys import reader_table, turns
from tiercast_core.propagation.protocol import messages, objects

COLLECTING_S: Final = readers.REPORT_S + readers.ATTEMPT_S  # after a restart, until every role has reported again
PEERS_PER_S: Final = 10  # that one waiting role contacts, because each request is a new TLS connection
STATE_BYTES: Final = 4 * 1024 * 1024


class RoleState(msgspec.Struct, frozen=True):
    """The last report of a role. A role without one counts as down."""

    role: str
    turn: readers.Turn
    age_s: float = 0.0


class ServerState(msgspec.Struct, frozen=True):
    """An agent's response to a peer."""

    server: str
    """The sender's name, because its address may have belonged to another server in the recipient's revision."""
    roles: tuple[RoleState, ...] = ()
    is_collecting: bool = False
    """Whether the agent has just started, and a role that may hold a turn has not reported yet."""


class Server(Protocol):
    """What the agent's state machine knows about the server."""

    @property
    def admission(self) -> objects.Admission | None: ...
    @property
    def content(self) -> mirror.Content: ...
    @property
    def expanded(self) -> expansion.Expanded | None: ...
    @property
    def role_acks(self) -> list[messages.RoleAck]: ...


class _Report(NamedTuple):
    turn: readers.Turn
    received_at: float


class _Peer(msgspec.Struct):
    """What this agent remembers about another server."""

    state: ServerState
    responded_at: float = -math.inf
    requested_at: float = -math.inf
    silent_since: float = math.inf
    """The time of the first unanswered request, among requests without a long pause between them."""


class SiteTurns:
    """The turns of this server's roles."""

    def __init__(self, server: Server, env: driver.DriverEnv) -> None:
        self._server, self._env, self._now = server, env, env.clock.monotonic
        self._began_at = self._now()
        self._reports: dict[str, _Report] = {}
        self._peers: dict[names.ServerName, _Peer] = {}

    async def answer(self, ack: readers.Ack) -> readers.Acked:
        """Record the turn in a role's report, and decide if the role asks."""
        assert ack.turn is not None
        own = dict(self._own_roles())
        self._reports = {role: report for role, report in self._reports.items() if role in own}
        if (name := own.get(ack.role)) is None:
            return readers.Acked(next_s=turns.REPORT_S, turn=_wait("the release that changes this role"))
        turn = msgspec.structs.replace(readers.Turn() if ack.closed else ack.turn, name=name)
        asking = self._reports[ack.role] = _Report(turn, self._now())
        if turn.phase != "asking":
            return readers.Acked(next_s=turns.next_report_s(turn, 1), turn=readers.TurnDecision())
        addresses = self._find_peers(name)
        decision = await self._decide(ack.role, turn, addresses)
        if decision.is_granted:
            decision = await self._claim(ack.role, asking, addresses)
        pause_s = min(max(turns.ASK_S, len(addresses) / PEERS_PER_S), turns.REPORT_S)
        pause_s = turns.REPORT_S if decision.is_rejected else pause_s
        return readers.Acked(next_s=self._env.random.uniform(pause_s / 2, pause_s), turn=decision)

    async def _claim(self, role: str, asking: _Report, addresses: dict[names.ServerName, str]) -> readers.TurnDecision:
        """Claim the turn, and keep the claim as the grant if the rule still agrees. A later report replaces both."""
        decision = _wait("its next report")
        if self._reports.get(role) is asking:
            claim = self._reports[role] = asking._replace(turn=msgspec.structs.replace(asking.turn, phase="holding"))
            found = await self._decide(role, asking.turn, addresses)
            if self._reports.get(role) is claim:
                decision, self._reports[role] = found, claim if found.is_granted else asking
        return decision

    async def _decide(
        self, role: str, turn: readers.Turn, addresses: dict[names.ServerName, str]
    ) -> readers.TurnDecision:
        responses = await self._ask_peers(addresses)
        own, now = self._own_state(), self._now()
        silent = {name: self._peers[name] for name in addresses.keys() - responses.keys()}
        others = [
            turns.Replica(f"{one.role} on {state.server}", one.turn, one.age_s, one.age_s < reader_table.SILENT_S, True)
            for state in (own, *responses.values())
            for one in state.roles
            if one.turn.name == turn.name and one.role != role
        ]
        others += (
            turns.Replica(f"{one.role} on {name}", one.turn, one.age_s + now - peer.responded_at, is_reporting=False)
            for name, peer in silent.items()
            for one in peer.state.roles
            if one.turn.name == turn.name
        )
        decision = turns.decide(turn, others)
        unknown = [state.server for state in (own, *responses.values()) if state.is_collecting]
        unknown += (name for name, peer in silent.items() if now < peer.silent_since + reader_table.SILENT_S)
        if decision.is_granted and unknown:  # such a server may have a holder
            return _wait(f"a response from {wording.listing(sorted(unknown))}")
        if decision.is_granted and silent:
            warning = f"the replicas on {wording.listing(sorted(silent))} are ignored, because there is no response"
            return readers.TurnDecision(is_granted=True, reason=warning)
        return decision

    # --- this server -----------------------------------------------------------------------------------------------

    def _own_roles(self) -> Iterator[tuple[str, str]]:
        """Yield each role that takes turns, with the name of its set."""
        own, expanded = self._server.admission, self._server.expanded
        return iter(()) if own is None or expanded is None else _roles_with_turns(expanded, own.name)

    def _own_state(self) -> ServerState:
        own, now, roles = self._server.admission, self._now(), dict(self._own_roles())
        done = {ack.role for ack in self._server.role_acks if ack.program is not None and ack.program.is_done}
        reports = {role: self._reports.get(role, _Report(readers.Turn(name=name), now)) for role, name in roles.items()}
        return ServerState(
            "" if own is None else own.name,
            tuple(
                RoleState(role, one.turn, now - one.received_at) for role, one in reports.items() if role not in done
            ),
            now < self._began_at + COLLECTING_S and not roles.keys() <= self._reports.keys(),
        )

    async def serve_peer(self, stream: streams.Stream, admission: bytes) -> None:
        """Send this server's state. Raises `NotAllowedError` unless the peer belongs to the same site."""
        own, member = self._server.admission, streams.authorize(self._server.content, stream.peer, admission)
        if own is None or member.site != own.site:
            raise errors.NotAllowedError("only the servers of a site may ask each other about turns")
        await peer_replicas.send_pieces(stream, msgspec.msgpack.encode(self._own_state()))

    # --- the other servers -----------------------------------------------------------------------------------------

    def _find_peers(self, name: str) -> dict[names.ServerName, str]:
        """Return the addresses of the other servers at this site that have a replica of a set."""
        own, expanded = self._server.admission, self._server.expanded
        place = None if own is None or expanded is None else topology.placement_of(expanded.document, own.name)
        if place is None or expanded is None:
            return {}
        return {
            server: expansion.control_address(expanded.document.servers[server])
            for server in topology.servers_of(expanded.document, place.site)
            if server != place.server and name in dict(_roles_with_turns(expanded, server)).values()
        }

    async def _ask_peers(self, addresses: dict[names.ServerName, str]) -> dict[names.ServerName, ServerState]:
        own = self._server.admission
        signed = None if own is None else self._server.content.admissions.get(own.server_id)
        request: peer_replicas.WatchRequest = {"turns": b"" if signed is None else signed.raw}
        responses, began_at = dict[names.ServerName, ServerState](), self._now()

        async def ask_one(server: names.ServerName) -> None:
            if (data := await peer_replicas.fetch_pieces(self._env, addresses[server], request, STATE_BYTES)) is None:
                return
            with contextlib.suppress(msgspec.DecodeError):
                if (state := msgspec.msgpack.decode(data, type=ServerState)).server == server:
                    responses[server], self._peers[server] = state, _Peer(state, self._now(), began_at)

        with anyio.move_on_after(peer_replicas.RESPONSE_S):
            async with anyio.create_task_group() as tasks:
                for server in addresses:
                    tasks.start_soon(ask_one, server)
        for server in addresses.keys() - responses.keys():
            peer = self._peers.setdefault(server, _Peer(ServerState(server)))
            is_same_series = began_at < peer.requested_at + reader_table.SILENT_S
            peer.silent_since, peer.requested_at = (
                min(peer.silent_since, began_at) if is_same_series else began_at,
                began_at,
            )
        return responses


def _roles_with_turns(expanded: expansion.Expanded, server: names.ServerName) -> Iterator[tuple[str, str]]:
    for placed in expanded.by_server.get(server, ()):
        if placed.running and placed.params.get("settings_turns"):
            folder = key_names.absolute(placed.params.get("settings") or "")
            yield placed.name, _digest(replica_sets.name_of(expanded, placed), folder)


def _digest(replica_set: str, folder: str) -> str:
    """Name a set within the length that a report allows."""
    return hashlib.sha256(f"{replica_set}\0{folder}".encode()).hexdigest()[:32]


def _wait(what: str) -> readers.TurnDecision:
    return readers.TurnDecision(reason=f"its turn comes after {what}")
