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
    """The state of the system, as far as gates and rules look at it."""

    catalogue: role.Catalogue
    live: tuple[transition.Live, ...]
    """The active document first, then older ones that a server may still hold, but for stranded ones."""
    absent: Servers = frozenset()
    """Servers without a link."""
    unenrolled: Servers = frozenset()
    unready: Mapping[names.ServerName, str] = {}
    """Linked servers that do not run the active revision yet, with the reason."""
    members: Servers | None = None
    """Servers with a member of the store; None where unknown."""
    stranded: Servers = frozenset()
    """Servers of which the administrator has accepted that they must join again."""
    abandoned: tuple[transition.Live, ...] = ()
    """The documents that the stranded ones may hold."""
    facts: Mapping[str, str] = {}
    """What else a kind looks at, by a name that begins with the kind's: `stateful.redis1` is `synced`."""
    older: Mapping[names.ServerName, int] = {}
    """Linked servers whose programs speak an older protocol."""
    today: dt.date | None = None
    entry: document_pair.Entry = document_pair.Entry()
    """How the request for the migration reached MIC."""

    @property
    def holders(self) -> Servers:
        """Servers that may still hold an older document than the active one."""
        return frozenset(server for live in self.live[1:] for server in live.servers)


class Gate(msgspec.Struct, frozen=True):
    """A condition before a step, looked at each time."""

    text: str
    """What must hold, as in `waits until <text>`: `every server has taken this document`."""
    servers: tuple[names.ServerName, ...] = ()
    """Servers that are waited for."""
    closed: str = ""
    """Why it does not hold, where no server is to blame; a gate without servers and without this is open."""
    asks: tuple[str, ...] = ()
    """Addresses of the administration API; a request of an administrator to one of them opens it."""
    halts: bool = False
    """Whether waiting cannot open the gate, so that the migration stops until an administrator resumes it."""

    @property
    def is_open(self) -> bool:
        return not self.servers and not self.closed


class Action(msgspec.Struct, frozen=True):
    """Something that MIC does beside a document, by a handler of `coordinator.mic.migration.actions`.

    It is repeated until the kind stops proposing it, so its handler must be safe to repeat.
    """

    name: str
    """Name of the handler, as `store.members`."""
    text: str
    """For people: `the store moves to c2`."""
    arguments: Mapping[str, Any] = {}
    effects: Mapping[str, Any] = {}
    """Fields of `Observed` after its success, with which the plan goes on."""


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
    """What this step does, in a few words each: `n1 answers at 10.2.0.99 and still at 10.2.0.11`."""
    leaves: Mapping[names.ServerName, str] = {}
    """Notes on servers that are taken out, where no later kind keeps them."""
    final: str = ""
    """Why there is no way back after this step; empty where there is one."""


class Kind(Protocol):
    """One kind of change."""

    def __call__(self, turn: Turn, draft: model.Document) -> Proposal: ...


def settled(observed: Observed) -> tuple[Gate, ...]:
    """The gate of most second steps: every server has taken the active document, and the linked ones run it."""
    waited = sorted(observed.holders | observed.unready.keys())
    return (Gate("every server has applied the previous step", tuple(waited)),)


def running(observed: Observed) -> tuple[Gate, ...]:
    """The gate between parts of a step: every linked server runs the active document."""
    return (Gate("every connected server is ready on the previous step", tuple(sorted(observed.unready))),)
