"""Defines what each kind of change contributes to a migration step: its part of the next document, preconditions
and actions.

A kind is a function `propose(turn, draft) -> Proposal`. `draft` starts as the goal. Each kind reverts what cannot
be done yet and adds what is needed temporarily. A kind reads only the active document, the goal and the observed
state, and keeps no record of earlier steps. Once its part of the goal is reached, it returns the draft unchanged.
"""

import datetime as dt
from collections.abc import Mapping
from typing import Any, Protocol

import msgspec

from coordinator import names, role
from coordinator.config import document_pair, expansion, model
from coordinator.config.changes import transition

Servers = frozenset[names.ServerName]


class Observed(msgspec.Struct, frozen=True):
    """The state of the system that preconditions and change rules evaluate."""

    catalogue: role.Catalogue
    live: tuple[transition.Live, ...]
    """The active document, followed by older ones that a server may still hold. Skipped offline servers are
    ignored.
    """
    absent: Servers = frozenset()
    """The servers that are offline."""
    unenrolled: Servers = frozenset()
    unready: Mapping[names.ServerName, str] = {}
    """The connected servers that do not run the active revision yet, each with the reason."""
    members: Servers | None = None
    """The servers that have a store member, or None if they are unknown."""
    stranded: Servers = frozenset()
    """The offline servers that the administrator has chosen to skip, accepting that they must join again."""
    abandoned: tuple[transition.Live, ...] = ()
    """The documents that the skipped servers may hold."""
    facts: Mapping[str, str] = {}
    """Further observations, each named after the kind that uses it. For example, `stateful.redis1` is `synced`."""
    older: Mapping[names.ServerName, int] = {}
    """The connected servers that use an older protocol."""
    today: dt.date | None = None
    entry: document_pair.Entry = document_pair.Entry()
    """How the request for the migration reached the coordinator."""

    @property
    def holders(self) -> Servers:
        """Servers that may still hold an older document than the active one."""
        return frozenset(server for live in self.live[1:] for server in live.servers)


class Gate(msgspec.Struct, frozen=True):
    """A precondition of a step, which is evaluated again on every attempt."""

    text: str
    """The condition, worded to follow `waits until`."""
    servers: tuple[names.ServerName, ...] = ()
    """The servers that the step is waiting for."""
    closed: str = ""
    """Why the condition is not met, if no server is the cause. The gate is open if both this and `servers` are
    empty.
    """
    asks: tuple[str, ...] = ()
    """Addresses of the admin API. The gate opens when an administrator sends a request to one of them."""
    halts: bool = False
    """Whether waiting cannot open the gate, so that the migration stops until an administrator resumes it."""

    @property
    def is_open(self) -> bool:
        return not self.servers and not self.closed


class Action(msgspec.Struct, frozen=True):
    """Work that the coordinator does outside the documents, through a handler in
    `coordinator.mic.migration.actions`.

    The action is repeated until the kind stops proposing it, so its handler must be idempotent.
    """

    name: str
    """The name of the handler, such as `store.members`."""
    text: str
    """A description for users, such as `the store is copied to c2`."""
    arguments: Mapping[str, Any] = {}
    effects: Mapping[str, Any] = {}
    """The fields of `Observed` after the action has succeeded, which are used to plan the later steps."""


class Turn(msgspec.Struct, frozen=True):
    """The input of a kind."""

    active: expansion.Expanded
    goal: expansion.Expanded
    observed: Observed
    renamed: Mapping[names.SiteName, names.SiteName] = {}
    """Old site names to new ones."""


class Proposal(msgspec.Struct, frozen=True):
    """The contribution of a kind to the next step."""

    document: model.Document
    gates: tuple[Gate, ...] = ()
    """Each must be open before the next step is issued."""
    actions: tuple[Action, ...] = ()
    """The first one is carried out once the documents of all kinds are active."""
    notes: tuple[str, ...] = ()
    """Short descriptions of what this step does, such as `n1 stops listening on 10.2.0.11`."""
    leaves: Mapping[names.ServerName, str] = {}
    """Descriptions for the servers that this step removes. Each is shown only if no later kind keeps the server."""
    final: str = ""
    """Why this step cannot be undone, or an empty string if it can."""


class Kind(Protocol):
    """One kind of change."""

    def __call__(self, turn: Turn, draft: model.Document) -> Proposal: ...


def settled(observed: Observed) -> tuple[Gate, ...]:
    """Return the usual precondition of a second step: every server has the active document, and the connected
    ones run it.
    """
    waited = sorted(observed.holders | observed.unready.keys())
    return (Gate("every server has applied the previous step", tuple(waited)),)


def running(observed: Observed) -> tuple[Gate, ...]:
    """Return the precondition between the parts of a step: every connected server runs the active document."""
    return (Gate("every connected server is ready on the previous step", tuple(sorted(observed.unready))),)
