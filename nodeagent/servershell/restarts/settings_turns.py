"""Grants turns to this server's roles with `settings`, from the state of their replicas at the site.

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
from tiercast.common import key_names, limits, wording
from tiercast_core import names
from tiercast_core.document import expansion, model, replica_sets, topology
from tiercast_core.hop import driver, streams
from tiercast_core.propagation import mirror
from tiercast_core.propagation.keys import reader_table, turns
from tiercast_core.propagation.protocol import messages, objects

COLLECTING_S: Final = readers.REPORT_S + readers.ATTEMPT_S  # after a restart, until every role has reported again
PEERS_PER_S: Final = 10  # that one waiting role contacts, because each request is a new TLS connection
STAGED_S: Final = 30.0  # the coordinator asks about the programs more often while a staged change is running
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
    turn: readers.Turn | None
    """None if the role takes no turns."""
    received_at: float


class _Staged(NamedTuple):
    canary_s: float
    until: float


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
        self._staged: dict[str, _Staged] = {}

    def on_query(self, query: reader_table.Query) -> None:
        """Learn of a staged change from the coordinator's question about its programs."""
        if query.canary_s:
            now = self._now()
            self._staged = {folder: one for folder, one in self._staged.items() if now < one.until}
            self._staged[query.prefix] = _Staged(query.canary_s, now + STAGED_S)

    async def answer(self, ack: readers.Ack) -> readers.Acked:
        """Record the turn in a role's report, and decide if the role asks."""
        if ack.turn is None and ack.id != ack.role[: limits.NAME_CHARACTERS]:  # the role's program has sent it
            return readers.Acked()
        own = dict(self._own_roles())
        self._reports = {role: report for role, report in self._reports.items() if role in own}
        if ack.turn is None:
            self._reports[ack.role] = _Report(None, self._now())
            return readers.Acked()
        if (name := own.get(ack.role)) is None:
            return _respond(turns.REPORT_S, _wait("the release that changes this role"), 1)
        turn = msgspec.structs.replace(readers.Turn() if ack.closed else ack.turn, name=name)
        asking = self._reports[ack.role] = _Report(turn, self._now())
        addresses = self._find_peers(name)
        if (size := len(addresses) + list(own.values()).count(name)) == 1:
            return _respond(readers.REPORT_S, readers.TurnDecision(is_granted=turn.phase == "asking"), size)
        if turn.phase != "asking":
            return _respond(turns.next_report_s(turn, size), readers.TurnDecision(), size)
        decision = await self._decide(ack, turn, addresses)
        if decision.is_granted:
            decision = await self._claim(ack, asking, addresses)
        pause_s = min(max(turns.ASK_S, len(addresses) / PEERS_PER_S), turns.REPORT_S)
        pause_s = turns.REPORT_S if decision.is_rejected else pause_s
        return _respond(self._env.random.uniform(pause_s / 2, pause_s), decision, size)

    async def _claim(
        self, ack: readers.Ack, asking: _Report, addresses: dict[names.ServerName, str]
    ) -> readers.TurnDecision:
        """Claim the turn, and keep the claim as the grant if the rule still agrees. A later report replaces both."""
        assert asking.turn is not None
        decision, role = _wait("its next report"), ack.role
        if self._reports.get(role) is asking:
            claim = self._reports[role] = asking._replace(turn=msgspec.structs.replace(asking.turn, phase="holding"))
            found = await self._decide(ack, asking.turn, addresses)
            if self._reports.get(role) is claim:
                decision, self._reports[role] = found, claim if found.is_granted else asking
        return decision

    async def _decide(
        self, ack: readers.Ack, turn: readers.Turn, addresses: dict[names.ServerName, str]
    ) -> readers.TurnDecision:
        reachable = {name: address for name, address in addresses.items() if address != model.AUTO}
        responses = await self._ask_peers(reachable)
        own, now, others = self._own_state(), self._now(), turns.Reporting()
        silent = {name: self._peers[name] for name in reachable.keys() - responses.keys()}
        known = (
            turns.Replica(f"{one.role} on {state.server}", one.turn, now - one.age_s, is_expected=True)
            for state in (own, *responses.values())
            for one in state.roles
            if one.turn.name == turn.name and one.role != ack.role
        )
        ended = [
            turns.Replica(f"{one.role} on {name}", one.turn, peer.responded_at - one.age_s)
            for name, peer in silent.items()
            for one in peer.state.roles
            if one.turn.name == turn.name
        ]
        for one in sorted(known, key=lambda one: one.reported_at):
            if now < one.reported_at + reader_table.SILENT_S:
                others.add(one.name, one)
            else:
                ended.append(one)
        staged = (one for folder, one in self._staged.items() if reader_table.overlap(folder, ack.prefix))
        canary_s = max((one.canary_s for one in staged if now < one.until), default=0.0)
        decision = turns.decide(turn, others, ended, now, canary_s=canary_s)
        unknown = [state.server for state in (own, *responses.values()) if state.is_collecting]
        unknown += (name for name, peer in silent.items() if now < peer.silent_since + reader_table.SILENT_S)
        if decision.is_granted and unknown:  # such a server may have a holder
            return _wait(f"a response from {wording.listing(sorted(unknown))}")
        if decision.is_granted and (ignored := sorted(addresses.keys() - responses.keys())):
            cause = "there is no response" if silent else "their address is `auto`"
            warning = f"the replicas on {wording.listing(ignored)} are ignored, because {cause}"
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
                RoleState(role, one.turn, now - one.received_at)
                for role, one in reports.items()
                if role not in done and one.turn is not None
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
        if placed.running and replica_sets.takes_turns(*map(placed.params.get, ("settings", "settings_turns"))):
            folder = key_names.absolute(placed.params.get("settings") or "")
            yield placed.name, _digest(replica_sets.name_of(expanded, placed), folder)


def _digest(replica_set: str, folder: str) -> str:
    """Name a set within the length that a report allows."""
    return hashlib.sha256(f"{replica_set}\0{folder}".encode()).hexdigest()[:32]


def _respond(next_s: float, decision: readers.TurnDecision, replicas: int) -> readers.Acked:
    return readers.Acked(next_s=next_s, turn=msgspec.structs.replace(decision, replicas=replicas))


def _wait(what: str) -> readers.TurnDecision:
    return readers.TurnDecision(reason=f"its turn comes after {what}")
