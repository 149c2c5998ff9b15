"""The verbs of MIC with their requests and answers, as WS and DC send them.

A request is sent as `Call` (msgpack) in an `Ask`; the answer is the JSON that the HTTP API returns, so WS does not
translate it. An answer with a code is a `Problem` (JSON). MIC checks the token of every call itself.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from coordinator import names
from coordinator.apitypes import holds as apitypes_holds
from coordinator.apitypes import stages as apitypes_stages
from coordinator.apitypes import steps as change_steps
from coordinator.apitypes import verbs
from coordinator.config import findings as faults

Verb = verbs.Verb


class Call(msgspec.Struct, frozen=True, array_like=True):
    """Envelope of every request: the caller, an id that makes a repetition safe, the request as JSON, a `traceparent`."""

    token: str
    source: str
    request_id: str
    body: bytes
    trace: str = ""


class Fault(faults.Finding, frozen=True):
    """A finding with its line, for callers without the text."""

    text: str = ""
    """The line, shortened; empty where there is none."""
    caret: int = 0
    """The finding's column in `text`, from 1."""


class Problem(msgspec.Struct, frozen=True):
    """A refused or failed request; becomes an RFC 9457 problem document."""

    code: str
    """A code of `coordinator.errors`, or `invalid` with findings."""
    detail: str
    hint: str = ""
    findings: tuple[Fault, ...] = ()


class File(msgspec.Struct, frozen=True):
    """One uploaded file, as text."""

    name: str
    text: str


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """A document; exactly one field is set."""

    files: tuple[File, ...] = ()
    draft: str = ""
    revision: int = 0


class Upload(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    files: tuple[File, ...]
    message: str = ""


class Uploaded(msgspec.Struct, frozen=True):
    """A draft is saved whether valid or not, unless it cannot be parsed at all."""

    draft: str
    valid: bool
    digest: str
    size_bytes: int
    findings: tuple[Fault, ...]


class Validate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    files: tuple[File, ...]


class Validated(msgspec.Struct, frozen=True):
    valid: bool
    findings: tuple[Fault, ...]


class Plan(apitypes_stages.Options, frozen=True, forbid_unknown_fields=True):
    """Takes the rollout options of `Apply`."""

    source: Source
    full: bool = False
    """The text lists everything, not only the first items."""


class Planned(msgspec.Struct, frozen=True):
    """`text` is the plan for people; `plan` the same as data."""

    verdict: str
    base: names.Version
    base_digest: str
    digest: str
    text: str
    plan: msgspec.Raw
    findings: tuple[Fault, ...] = ()
    left_out: int = 0
    """Lines and items that `text` counts and does not show; `full` asks for them."""
    steps: tuple[change_steps.Step, ...] = ()
    """Where one step will not do, although `verdict` is `refused`: the steps in which `apply` makes the change."""
    outdated: tuple[str, ...] = ()
    """Join lines and contexts with an address that ends with the last step, each with what to type then."""


class Apply(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    source: Source
    if_revision: int = 0
    """Compare-and-set on the active revision; 0: on the one that the plan was made against."""
    if_generation: int = 0
    """Generation of that revision, where the caller knows it; 0: any."""
    if_digest: str = ""
    """Expected digest of the document, from a plan; empty: any."""
    if_base_digest: str = ""
    """Expected digest of the active document: distinguishes two systems with the same revision number."""
    message: str = ""
    dry_run: bool = False
    allow_removals: int = -1
    """At most so many servers and roles may go; -1: most of a large system may not."""
    steps: int = 0
    """0 rejects a change that needs a migration, -1 runs all of its steps, and a positive number pauses after that many."""
    strand: tuple[str, ...] = ()
    """Offline servers that no step of a migration waits for. They may need a new address to reconnect."""
    stages: tuple[str, ...] = ()
    """Roll out in these stages: `1`, `10%`, `site:NAME`, `server:NAME`, `label:KEY=VALUE` or `rest`. Without `rest`, the
    rollout pauses before the remaining servers.
    """
    stage_s: float = 30.0
    """How long the servers of a stage must stay healthy before the next stage starts."""
    keep: int = 1
    """How many replicas of each template stay up during a staged rollout."""
    stages_default: bool = False
    """The stages are a default: those that add no server are dropped, and a change that cannot be staged is not."""
    at_once: bool = False
    """Ignore the stages and the maintenance window of the document."""
    confirm_s: float = 0.0
    """Every server reverts the change on its own unless it is confirmed within this time."""
    by: apitypes_stages.By = ""
    """With `site`, stages consist of whole sites. The default comes from the document."""
    keep_per: apitypes_stages.KeepPer = ""
    """Whether `keep` counts replicas in the whole system or at each site."""
    window: str = ""
    """A maintenance window such as `22:00-05:00`, which takes the place of the document's."""
    auto_revert: bool = False
    """Revert the change automatically if a server fails."""
    replace: bool = False
    """End the rollout in progress, and start this one in its place."""


class Rollback(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    to: int = 0
    """0: the last revision that is known to run, as `HistoryView.back` names it."""
    if_revision: int = 0
    """Compare-and-set on the active revision; 0: any."""
    if_generation: int = 0
    message: str = ""
    dry_run: bool = False
    allow_removals: int = -1
    """As in `Apply`."""
    steps: int = 0
    """As in `Apply`."""
    strand: tuple[str, ...] = ()
    """As in `Apply`."""
    replace: bool = False
    """As in `Apply`."""


class Applied(msgspec.Struct, frozen=True):
    """`unchanged`: it is already active; no rollout was started. `traceparent`: the rollout's, in the caller's trace."""

    version: names.Version
    digest: str
    rollout: str
    unchanged: bool
    plan_text: str = ""
    warnings: tuple[str, ...] = ()
    left_out: int = 0
    """Lines and items that `plan_text` counts and does not show."""
    traceparent: str = ""
    migration: str = ""
    """The migration that makes the change in several steps; `version` is that of the first one."""
    staged: bool = False
    """The revision is rolled out in stages or in a maintenance window. `rollout` is empty until it is active."""
    auto_revert: bool = False
    """The coordinator watches the servers, and reverts the change if one of them fails."""


class WaitRollout(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    rollout: str
    index: int = 0
    """Answer once the view's index is above this, or after `wait_s`."""
    wait_s: float = 0.0
    by_site: bool = False
    """Include the counts of every site."""


class SiteProgress(msgspec.Struct, frozen=True):
    """The state of one site; `sync` is the worst of its servers."""

    site: str
    sync: str
    ready: int
    reachable: int
    asked: int


class Blocking(msgspec.Struct, frozen=True):
    """A server that has not converged."""

    server: str
    site: str
    sync: str
    reason: str
    since_s: float
    """Seconds ago."""


class RolloutView(msgspec.Struct, frozen=True):
    """The present state of a rollout. `blocking` lists reachable servers, `absent` the others, both bounded."""

    id: str
    version: names.Version
    digest: str
    state: str
    ready: int
    reachable: int
    asked: int
    elapsed_s: float
    converged_after_ms: float | None
    roles: int
    sites: int
    blocking: tuple[Blocking, ...]
    absent: tuple[Blocking, ...]
    index: int
    by_site: tuple[SiteProgress, ...] = ()
    """For the active revision's rollout, on request."""
    outcome: str = ""
    """As `RevisionView.outcome`: of a superseded rollout, how it had ended or stood before."""
    reached_after_ms: float | None = None
    """How long it took until every reachable server ran the revision, while others were absent; None where that is not known."""


class NextRevision(msgspec.Struct, frozen=True):
    """The servers that run the next revision already, while it is let out in stages; `rollout` does not count them."""

    version: names.Version
    state: str
    """Of the rollout in stages: `running`, `paused`, or `stopped` at a failure."""
    sync: str
    """The worst of its servers."""
    ready: int
    reachable: int
    asked: int
    reason: str = ""
    """Why it stopped, or what it waits for."""
    blocking: tuple[Blocking, ...] = ()
    absent: tuple[Blocking, ...] = ()


class Status(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    site: str = ""
    not_converged: bool = False
    details: bool = False
    """List servers by name, not only counts per site."""
    index: int = 0
    """Answer once the view's index is above this, or after `wait_s`."""
    wait_s: float = 0.0


class ServerView(msgspec.Struct, frozen=True):
    """One server; `revision` is that of its last ack, `since_s` the time since `sync` has its value, unless it has
    converged.
    """

    server: str
    site: str
    sync: str
    level: str
    revision: str
    linked: bool
    reason: str
    since_s: float | None
    roles: tuple[str, ...] = ()
    id: str = ""
    """Set for parked and expelled servers."""
    program: str = ""
    """Version of its ServerShell; empty where it does not say so, as a program before 0.2.0."""
    parent: str = ""
    """The IC role over which it is linked; empty where it is linked to MIC itself, or not at all."""


class SiteView(msgspec.Struct, frozen=True):
    """`sync` is the worst of its servers."""

    site: str
    sync: str
    counts: Mapping[str, int]
    servers: tuple[ServerView, ...]
    download: str = ""
    """The progress of the artifacts that its servers are waiting for."""


class StatusView(msgspec.Struct, frozen=True):
    """The state of the whole system."""

    version: names.Version
    digest: str
    rollout: RolloutView | None
    sites: tuple[SiteView, ...]
    parked: tuple[ServerView, ...]
    coordinator: str
    """`active` or `needs recovery`."""
    index: int = 0
    left_out: int = 0
    """Number of further servers and parked ones; `cfg.servers` lists all of them by page."""
    expelled: tuple[ServerView, ...] = ()
    """The servers expelled last."""
    expelled_count: int = 0
    remarked: tuple[ServerView, ...] = ()
    """Converged servers with a problem of identity or clock, the first by name."""
    remarked_count: int = 0
    programs: Mapping[str, int] = {}
    """Linked servers by program version; empty for those that do not report it."""
    trial: apitypes_stages.Trial | None = None
    """A revision that needs a confirmation."""
    holds: tuple[apitypes_holds.Hold, ...] = ()
    """Maintenance and freezes that are in force, the first to end first; at most 50."""
    migration: str = ""
    """The change in several steps that is under way."""
    staged: int = 0
    """The revision that is let out in stages; 0: none."""
    next_revision: NextRevision | None = None
    """How that revision stands."""
    compatibility: str = ""
    """`0.1` while the compatibility mode is on."""
    dependent_groups: Mapping[str, str] = {}
    """The groups whose active instance stops if it loses the coordinator, each with the reason."""
    failed_jobs: tuple[str, ...] = ()
    """The first 50 jobs whose last run did not succeed."""
    failed_jobs_count: int = 0


class Describe(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    server: str


class ProgramView(msgspec.Struct, frozen=True):
    """Of a role's program on this server."""

    restarts: int = 0
    ended: float = 0.0
    """When it ended last, seconds since 1970; 0: never."""
    why: str = ""


class RoleView(msgspec.Struct, frozen=True):
    role: str
    type: str
    health: str
    level: str
    revision: str
    code: str
    detail: str
    program: ProgramView | None = None
    """Where a program of its own runs, or has run."""
    refused: bool = False
    """The server has rejected the role's parameters. `health` reports that as `failed`."""


class NodeView(msgspec.Struct, frozen=True):
    node: str
    state: str
    pid: int
    restarts: int
    roles: tuple[RoleView, ...]


class Described(msgspec.Struct, frozen=True):
    """The server's own status, requested over its link; `nodes` is empty and `reason` set where it cannot be reached."""

    server: ServerView
    address: str
    boot: int
    accepted: str
    parent: str
    nodes: tuple[NodeView, ...]
    reason: str
    last_roles: tuple[RoleView, ...] = ()
    """If the server cannot be reached, the roles of the revision that it last reported, with their last known state."""


class History(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    before: int = 0
    limit: int = 50
    server: str = ""
    """Only revisions that changed something on this server."""
    index: int = 0
    """Answer once the view's index is above this, or after `wait_s`."""
    wait_s: float = 0.0


class RevisionView(msgspec.Struct, frozen=True):
    version: names.Version
    state: str
    digest: str
    size_bytes: int
    author: str
    message: str
    issued: float
    """Seconds since 1970."""
    outcome: str = ""
    """How its rollout ended, or its state when the next one superseded it; empty where that is unknown. Of a revision that is
    not active everywhere, the state of its rollout in stages.
    """
    parent: int = 0
    """The revision that it replaced; 0 where that is not kept."""
    changed: str = ""
    """What it changed on the server that was asked for."""


class HistoryView(msgspec.Struct, frozen=True):
    revisions: tuple[RevisionView, ...]
    next: int
    """Repeat the request with `before` set to this; 0: no more."""
    back: int = 0
    """Target of a rollback without a number; 0: none."""
    index: int = 0


class Show(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    revision: int = 0
    """0: the active one."""
    draft: str = ""
    document: bool = False


class DraftView(msgspec.Struct, frozen=True):
    """A draft without its text."""

    draft: str
    valid: bool
    digest: str
    size_bytes: int
    author: str
    message: str
    saved: float
    """Seconds since 1970."""


class Shown(msgspec.Struct, frozen=True):
    """The requested revision or draft."""

    revision: RevisionView | None
    files: tuple[File, ...]
    """As uploaded, comments kept; only on request."""
    draft: DraftView | None = None


class SchemaView(msgspec.Struct, frozen=True):
    """The JSON Schema of the document, with the parameters of every role type that MIC knows."""

    schema: Mapping[str, Any]


class Enroll(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    request_pem: str
    """Certificate signing request; the private key is never sent."""


class Enrolled(msgspec.Struct, frozen=True):
    server_id: str
    certificate_pem: str
    ca_pem: str
    trust: bytes
    admission: bytes
    cluster: str
    parents: tuple[tuple[str, str, int], ...]
    """(server, address, port) of MIC."""


class Who(msgspec.Struct, frozen=True):
    name: str
    role: str
    cluster: str
    domain: str = ""
    master_domain: str = ""
    scopes: tuple[str, ...] = ()
    """Scopes of the token; without any, it allows all that the role does."""
    expires: float = 0.0
    """Expiry of the token, seconds since 1970; 0: never."""
    first: bool = False
    """The one-time secret of `server init`, which belongs to no account."""
