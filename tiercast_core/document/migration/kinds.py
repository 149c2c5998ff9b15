"""Defines the interface between the migration planner and the modules that each handle one kind of change, such as
an address change.

Each of these modules has a function `propose(turn, draft) -> Proposal`, which contributes document edits,
preconditions and actions to the next step. `draft` is the document for that step, and starts as a copy of the
migration's goal.

- The function reverts the edits in `draft` that are not possible yet, and adds whatever is needed temporarily.
- The function reads only the active document, the goal and the observed state. It keeps no record of earlier steps.
- When its part of the goal has been reached, the function returns `draft` unchanged.
"""

import datetime as dt
from collections.abc import Collection, Mapping
from typing import Any, Protocol

import msgspec

from tiercast_core import names, role
from tiercast_core.document import document_pair, expansion, model, networks
from tiercast_core.document.changes import transition
from tiercast_core.document.rules import versions

Servers = frozenset[names.ServerName]


class ObservedState(msgspec.Struct, frozen=True):
    """The state of the system that preconditions and change rules evaluate."""

    catalogue: role.Catalogue
    live: tuple[transition.DocumentInUse, ...]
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
    """The offline servers that the administrator has chosen to skip, even though they will then have to join the
    system again.
    """
    abandoned: tuple[transition.DocumentInUse, ...] = ()
    """The documents that the skipped offline servers (`stranded`) may still have."""
    facts: Mapping[str, str] = {}
    """Further observations. Each key starts with the kind of change that uses the observation. For example, the
    key `stateful.redis1` may have the value `synced`.
    """
    older: versions.Older = {}
    """The servers that use an older protocol."""
    today: dt.date | None = None
    entry: document_pair.RequestOrigin = document_pair.RequestOrigin()
    """How the request for the migration reached the coordinator."""
    is_just_aborted: bool = False
    """Whether the migration undoes an aborted change, and has not taken its first step back yet."""
    skipped: tuple[transition.DocumentInUse, ...] = ()
    """The older documents of the servers in `stranded`, connected or not. The rules about data still apply to them."""

    @property
    def outdated_servers(self) -> Servers:
        """Return the servers that may still have a document older than the active one."""
        return frozenset(server for live in self.live[1:] for server in live.servers)

    def restrict_to(self, targets: Collection[names.ServerName]) -> ObservedState:
        """Return the state of only those servers that may connect to the interface addresses of `targets`."""
        if len(self.live) == 1 and not self.unready:
            return self

        def relevant(document: model.Document, servers: Collection[names.ServerName]) -> Servers:
            dialling = networks.possible_client_servers(document, targets)
            return frozenset(servers) if dialling is None else dialling.intersection(servers)

        older = [(live, relevant(live.document, live.servers)) for live in self.live[1:]]
        live = (msgspec.structs.replace(one, servers=servers) for one, servers in older if servers or not one.servers)
        unready = {server: self.unready[server] for server in relevant(self.live[0].document, self.unready)}
        return msgspec.structs.replace(self, live=(self.live[0], *live), unready=unready)


class Precondition(msgspec.Struct, frozen=True):
    """A precondition of a migration step. It is evaluated again each time the coordinator tries to take the step."""

    text: str
    """A description of the condition. A plan prints it after the words `waits until`."""
    servers: tuple[names.ServerName, ...] = ()
    """The servers that the step is waiting for."""
    closed: str = ""
    """Why the precondition is not met, if the cause is not a server. The precondition is met if this field and
    `servers` are both empty.
    """
    asks: tuple[str, ...] = ()
    """Addresses of the admin API. The precondition is met when an administrator sends a request to one of them."""
    halts: bool = False
    """Whether the precondition will never be met just by waiting. If so, the migration stops until an administrator
    resumes it.
    """
    pauses: bool = False
    """Whether the migration pauses, so that an administrator can decide to continue without the precondition."""
    protects_data: bool = False
    """Whether data depends on the precondition, so that `--strand` does not lift it."""
    hint: str = ""
    """What to do instead of `--strand`, if that option does not end the wait."""

    @property
    def is_met(self) -> bool:
        return not self.servers and not self.closed


class NonDocumentStep(msgspec.Struct, frozen=True):
    """A migration step that is not a document change, such as copying the store. The coordinator runs it through a
    handler in `coordinator.releases.migration.actions`.

    The action is repeated until the planner no longer proposes it, so its handler must be idempotent.
    """

    name: str
    """The name of the handler, such as `store.members`."""
    text: str
    """A description for users, such as `the store is copied to c2`."""
    arguments: Mapping[str, Any] = {}
    effects: Mapping[str, Any] = {}
    """The values that the fields of `ObservedState` will have after the action succeeds. The planner uses these values
    to plan later steps.
    """


class PlanInput(msgspec.Struct, frozen=True):
    """The input from which the next migration step is derived: the active document, the goal document and the
    observed state of the system. Each `propose` function receives it.
    """

    active: expansion.Expanded
    goal: expansion.Expanded
    observed: ObservedState
    renamed: Mapping[names.SiteName, names.SiteName] = {}
    """The new name of each renamed site, by its old name."""


class Proposal(msgspec.Struct, frozen=True):
    """The contribution of one kind of change, such as an address change, to the next migration step. A proposal
    consists of document edits, preconditions and actions.
    """

    document: model.Document
    gates: tuple[Precondition, ...] = ()
    """The preconditions that must all be met before the next step is issued."""
    actions: tuple[NonDocumentStep, ...] = ()
    """The actions to run, such as copying the store. The first action runs only after the document edits of all
    proposals have become active.
    """
    notes: tuple[str, ...] = ()
    """Short descriptions of what this step does, such as `n1 stops listening on 10.2.0.11`."""
    leaves: Mapping[names.ServerName, str] = {}
    """For each server that this step removes, a note to show in the plan. The note is dropped if a later `propose`
    function keeps the server.
    """
    final: str = ""
    """Why this step cannot be undone, or an empty string if it can be undone."""


class Kind(Protocol):
    """A kind of change that needs a migration, such as an address change."""

    def __call__(self, plan_input: PlanInput, draft: model.Document) -> Proposal: ...


def all_settled_preconditions(observed: ObservedState) -> tuple[Precondition, ...]:
    """Return the usual precondition for a migration step that depends on the previous step: every server must have
    the active document, and every connected server must be ready on it.
    """
    waited = sorted(observed.outdated_servers | observed.unready.keys())
    return (Precondition("every server has applied the previous step", tuple(waited)),)


def all_ready_preconditions(observed: ObservedState) -> tuple[Precondition, ...]:
    """Return the precondition for starting the next batch of servers in a migration: every connected server must be
    ready on the active document.
    """
    return (Precondition("every connected server is ready on the previous step", tuple(sorted(observed.unready))),)
