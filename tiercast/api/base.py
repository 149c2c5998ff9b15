"""Defines the core requests and responses of the coordinator's API.

A web role sends each request as a `Call` (msgpack) inside an `Ask` frame. The response is the same JSON that the
HTTP API returns, so the web role does not translate it. A response with an error code is a `Problem`. The
coordinator checks the token of every call itself.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from tiercast.api import backlog, group_states, job_messages, machine_facts, verbs
from tiercast.api import findings as config_findings
from tiercast.api import forecast as api_forecast
from tiercast.api import holds as api_holds
from tiercast.api import problems as api_problems
from tiercast.api import stages as api_stages
from tiercast.api import steps as change_steps
from tiercast.common import names

Verb = verbs.Verb


class Call(msgspec.Struct, frozen=True, array_like=True):
    """The envelope of every API request. It contains the caller's token and source address, a request id that makes
    retries safe, the request as JSON, and the `traceparent` header.
    """

    token: str
    source: str
    request_id: str
    body: bytes
    trace: str = ""
    mode: str = ""
    """Reserved. The coordinator ignores it."""


class Fault(config_findings.Finding, frozen=True):
    """A validation error or warning together with its source line, for callers that do not have the document's
    text.
    """

    text: str = ""
    """The source line, shortened, or an empty string if there is none."""
    caret: int = 0
    """The column in `text` at which the error or warning starts, counted from 1."""

    def as_line(self, *, with_position: bool) -> str:
        """Format the warning for `Applied.warnings`."""
        position = f" ({self.file}:{self.line})" if with_position and self.file else ""
        return f"{self.rule}: {self.message}{position}"


class Problem(msgspec.Struct, frozen=True):
    """A rejected or failed request. The HTTP API returns it as an RFC 9457 problem document."""

    code: str
    """The error code from `tiercast.errors`. For a document with validation errors, the code is `invalid`."""
    detail: str
    hint: str = ""
    findings: tuple[Fault, ...] = ()


class File(msgspec.Struct, frozen=True):
    """The name and text of one uploaded file of a document."""

    name: str
    text: str


class Source(msgspec.Struct, frozen=True, kw_only=True):
    """Specifies the document that a request refers to. Exactly one field is set."""

    files: tuple[File, ...] = ()
    draft: str = ""
    revision: int = 0


class Upload(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    files: tuple[File, ...]
    message: str = ""


class Uploaded(msgspec.Struct, frozen=True):
    """The result of saving a draft. An invalid draft is saved too, unless it cannot be parsed at all."""

    draft: str
    valid: bool
    digest: str
    size_bytes: int
    findings: tuple[Fault, ...]


class Validate(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    files: tuple[File, ...]
    application: str = ""
    """Validate the active document with this application's section from `files`, as in `Apply.application`."""
    source: Source | msgspec.UnsetType = msgspec.UNSET
    """The document to validate if `files` is empty. An HTTP request may then omit `files`."""


class Validated(msgspec.Struct, frozen=True):
    valid: bool
    findings: tuple[Fault, ...]
    application: str | msgspec.UnsetType = msgspec.UNSET
    """The application that the request named, which confirms that the response is limited to that application."""


class Plan(api_stages.Options, frozen=True, forbid_unknown_fields=True):
    """Requests a plan, which describes what applying a document would change. The rollout options are the same as
    in `Apply`.
    """

    source: Source
    full: bool = False
    """Whether the text lists every item instead of shortening long lists."""
    rollback: bool = False
    """Plan a rollback to the revision in `source`, instead of an apply."""
    application: str = ""
    """See `Apply.application`. With `rollback`, `source` may be empty, which selects the application's previous
    version.
    """


class Overwrite(msgspec.Struct, frozen=True):
    """A change of another account that a document would undo, or a prepared revision that it would replace."""

    author: str
    message: str
    is_prepared: bool = False


class Planned(msgspec.Struct, frozen=True):
    """The response to a plan request. `text` describes the change for people, and `plan` has the same content as
    structured data.
    """

    verdict: str
    base: names.Version
    base_digest: str
    digest: str
    text: str
    plan: msgspec.Raw
    findings: tuple[Fault, ...] = ()
    left_out: int = 0
    """The number of lines and items that `text` omits. Set `full` in the request to get them."""
    steps: tuple[change_steps.Step, ...] = ()
    """The steps of the migration that `apply` will run, if the change is unsafe in a single step. In that case,
    `verdict` is `refused`.
    """
    outdated: tuple[str, ...] = ()
    """The join tokens and CLI contexts whose address stops working after the migration's last step, each with the
    command to use instead.
    """
    forecast: api_forecast.Forecast | None = None
    """Which programs will restart where, when and why. It is null if the change is impossible."""
    applications: tuple[str, ...] = ()
    """The applications that the change concerns, or nothing for the whole system."""
    parts: tuple["Planned", ...] = ()
    """The plan of each release, if the change starts several."""
    overwrites: tuple[Overwrite, ...] = ()
    """The work of other accounts because of which an apply needs `overwrite`."""
    obstacles: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """Why an apply with the same options would be rejected now, such as a freeze or a rollout in progress."""
    replaces: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """What an apply would end without `overwrite`: the rollouts of `replace`, and the account's prepared revision."""


@api_stages.with_options(..., "overwrite")
class Apply(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    source: Source
    if_revision: int = 0
    """Apply only if this is the active revision. With 0, the revision on which the plan was based must still be
    active.
    """
    if_generation: int = 0
    """The generation that `if_revision` must belong to, or 0 to accept any generation."""
    if_digest: str = ""
    """Apply only if the new document has this digest, which an earlier plan reported. If the field is empty, any
    document is accepted.
    """
    if_base_digest: str = ""
    """Apply only if the active document has this digest. The check detects a request that was meant for another
    system with the same revision number.
    """
    message: str = ""
    dry_run: bool = False
    allow_removals: int = -1
    """The maximum number of servers and roles that the change may remove. With the default of -1, a change is
    rejected if it removes a site, a stateful role, more than half of several programs, or most of a large system.
    """
    steps: int = 0
    """How to handle a change that needs a migration. With 0 the change is rejected, with -1 all steps run, and
    with a positive number the migration pauses after that many steps.
    """
    application: str = ""
    """Take only this application's section from `source`, and leave the rest of the active document as it is. Revisions
    that have changed only other applications then satisfy `if_revision`.
    """
    overwrite: bool = False
    """Allow the document to undo the change of another account, or to replace its prepared revision."""


# A rollback ignores the document's stages and maintenance window. Its default `keep` comes from the changes that it
# undoes, or from the `rollout` section of the document.
@api_stages.with_options("strand", "replace", ..., without=("stages_default",))
class Rollback(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    to: int = 0
    """The revision to roll back to. 0 means the last revision that is known to work, which `HistoryView.back`
    reports. If an application's last release is still staged, 0 withdraws that release, unless the rollback is `urgent`
    without `replace`.
    """
    if_revision: int = 0
    """Proceed only if this is the active revision. 0 accepts any revision."""
    if_generation: int = 0
    message: str = ""
    dry_run: bool = False
    allow_removals: int = -1
    """The maximum number of servers and roles that may be removed; see `Apply.allow_removals`."""
    steps: int = 0
    """How to handle a rollback that needs a migration; see `Apply.steps`."""
    application: str = ""
    """Restore only this application's section."""
    withdraw_staged: bool | msgspec.UnsetType = msgspec.UNSET
    """Withdraw the staged release if `to` has the active document or section; see `HistoryView.back_from_staged`."""


class RetriedRole(msgspec.Struct, frozen=True):
    """A role that has failed with the parameters of a release."""

    role: str
    server: str
    site: str


class Retry(msgspec.Struct, frozen=True):
    """What a repeated apply tries again."""

    roles: tuple[RetriedRole, ...] = ()
    """The roles that try their failed parameters again now."""
    waiting: tuple[RetriedRole, ...] = ()
    """Their replicas that have failed too, and keep serving with earlier parameters. Once `roles` are ready, restart
    these roles in turn, or repeat the request.
    """
    releases: tuple[str, ...] = ()
    """The ids of the stopped releases that continue."""


class Applied(msgspec.Struct, frozen=True):
    """The result of an apply. If `unchanged` is set, the document was already active and no rollout was started.
    `traceparent` identifies the rollout in the caller's trace.
    """

    version: names.Version
    digest: str
    rollout: str
    unchanged: bool
    plan_text: str = ""
    warnings: tuple[str, ...] = ()
    left_out: int = 0
    """The number of lines and items that `plan_text` omits."""
    traceparent: str = ""
    migration: str = ""
    """The id of the migration, if the change needs several steps. `version` is then the version of the first
    step.
    """
    staged: bool = False
    """Whether the revision is rolled out in stages or in a maintenance window. If so, `rollout` is empty until
    the revision is active.
    """
    auto_revert: bool = False
    """Whether the coordinator watches the servers and reverts the change if one of them fails."""
    forecast: api_forecast.Forecast | None = None
    """Which programs will restart where, when and why."""
    applications: tuple[str, ...] = ()
    """The applications that take part in the release, or nothing for the whole system."""
    parts: tuple["Applied", ...] = ()
    """The result for each release, if the change has started several. The fields that can describe only one release
    then describe the first.
    """
    only_ends_rollout: bool | msgspec.UnsetType = msgspec.UNSET
    """Set in a part that only ends an application's rollout before a joint release. It has no `rollout` to wait for."""
    retry: Retry | msgspec.UnsetType = msgspec.UNSET
    """Set if the request repeats a document that has failed."""


class WaitRollout(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    rollout: str
    index: int = 0
    """For long polling, the `index` of the previous response. The request waits up to `wait_s` seconds for a
    greater index.
    """
    wait_s: float = 0.0
    by_site: bool = False
    """Include the counts of every site."""


class SiteProgress(msgspec.Struct, frozen=True):
    """The state of one site. `sync` is the worst state among its servers."""

    site: str
    sync: str
    ready: int
    reachable: int
    asked: int


class Blocking(msgspec.Struct, frozen=True):
    """A server that is not yet ready on the rollout's revision, with the reason."""

    server: str
    site: str
    sync: str
    reason: str
    since_s: float
    """How many seconds ago the server entered this state."""


class RolloutView(msgspec.Struct, frozen=True):
    """The current state of a rollout. `blocking` lists the reachable servers that are not ready, and `absent` the
    offline servers. Both lists may be truncated.
    """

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
    """The progress of each site. The field is set only on request, and only for the rollout of the active revision.
    """
    outcome: str = ""
    """The rollout's result, as in `RevisionView.outcome`. Unlike `state`, it stays `converged` or `reached` if a
    program fails later, or if a newer revision supersedes the rollout.
    """
    reached_after_ms: float | None = None
    """If some servers were offline during the rollout, the milliseconds until all reachable servers ran the
    revision. The value is null if the time is unknown.
    """
    waiting_for_window: int = 0
    """How many reachable servers have stored the revision and wait for their maintenance window to open."""
    left_waiting: int = 0
    """How many reachable servers wait for the end of a freeze, or for an earlier change while this revision does not
    affect them.
    """
    scheduled: int | None = None
    """How many reachable servers have stored this revision, and wait only for their maintenance window or for the end
    of a freeze.
    """
    not_installed: int = 0
    """How many of the servers that are not reachable have never connected. They come last in `absent`."""
    interrupted: tuple[str, ...] = ()
    """The servers that went offline during this rollout while their restart was due, so that they may still run an
    earlier revision. The list may be truncated.
    """
    change: api_stages.Release | None = None
    """The progress of the programs that this revision changes, and of those that depend on them. Its `state` is `done`
    if all reachable servers run them, `running`, `failed`, or what they wait for: `scheduled`, `frozen` or `paused`.
    The field is set only in the response for the active rollout, and only if `state` alone does not say the same.
    It is also set if the revision has passed a staged rollout, and only that rollout has superseded it.
    """
    releases: tuple[api_stages.Release, ...] = ()
    """All unfinished releases, if `change` is set."""
    first_revision: int = 0
    """The revision with which the release began, if other changes have since given the release this revision."""
    staged: int = 0
    """How many servers the other counts omit, because a staged rollout has assigned them a later revision."""


class NextRevision(msgspec.Struct, frozen=True):
    """The state of the servers that already run the new revision during a staged rollout. These servers are not
    counted in `StatusView.rollout`.
    """

    version: names.Version
    state: str
    """The state of the staged rollout: `running`, `paused`, or `stopped` after a failure."""
    sync: str
    """The worst state among these servers."""
    ready: int
    reachable: int
    asked: int
    reason: str = ""
    """Why the rollout stopped, or what it is waiting for."""
    blocking: tuple[Blocking, ...] = ()
    absent: tuple[Blocking, ...] = ()
    first_revision: int = 0
    """The revision with which the rollout began, if a later change has moved it to `version`."""


class Status(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    site: str = ""
    not_converged: bool = False
    details: bool = False
    """Whether to list individual servers in addition to the counts per site."""
    index: int = 0
    """For long polling, the `index` of the previous response. The request waits up to `wait_s` seconds for a
    greater index.
    """
    wait_s: float = 0.0
    application: str = ""
    """Describe the servers as if they ran only this application."""


class ServerView(msgspec.Struct, frozen=True):
    """The state of one server. `revision` is the revision that the server last acknowledged. If the server has not
    converged, `since_s` is the number of seconds since its state (`sync`) last changed.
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
    """The server's id. The field is set only for unassigned (`parked`) and revoked (`expelled`) servers."""
    program: str = ""
    """The version of the server agent, or an empty string if it is not known."""
    old_workers: Mapping[str, str] = {}
    """The version of each worker process that is older than the server agent."""
    parent: str = ""
    """The site relay that the server is connected to. Empty if the server is offline or connected directly to the
    coordinator.
    """
    machine: machine_facts.Reading | msgspec.UnsetType = msgspec.UNSET
    """The last known facts about the server's machine. Only the list of servers and the description of a server have
    this field, and only the description includes the programs.
    """
    health: str = ""
    """`healthy`, `degraded` or `failed`, as the server last reported. Empty if the server has never reported."""
    progress: str = ""
    """`current`, `scheduled` or `changing`. Empty if the server has never reported."""
    presence: str = ""
    """`online`, `offline` or `not_installed`."""
    application_revisions: Mapping[str, str] | msgspec.UnsetType = msgspec.UNSET
    """The revision of each application that runs a later one than `revision`. The field is absent if there is none."""
    release_names: Mapping[str, str] | msgspec.UnsetType = msgspec.UNSET
    """The first revision of each renumbered release that the server runs, by application, or under `""` for
    `revision`.
    """
    old_settings: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """Why the server does not use its current settings: a role postpones or rejects them, or its site is invalid."""


class LowDisk(msgspec.Struct, frozen=True):
    """A file system with little free space, as measured `age_s` seconds ago."""

    server: str
    site: str
    disk: machine_facts.Disk
    age_s: float
    online: bool


class SiteView(msgspec.Struct, frozen=True):
    """The state of one site. `sync` is the worst state among its servers."""

    site: str
    sync: str
    counts: Mapping[str, int]
    servers: tuple[ServerView, ...]
    download: str = ""
    """The download progress of the artifacts that the site's servers are waiting for."""
    owes: str = ""
    """The restart that the site's offline servers still owe, with its maintenance window, and any
    unfinished restart.
    """
    health: str = ""
    """The worst health among the installed servers. A site is degraded if only some of them are offline."""
    progress: str = ""
    """`changing` or else `scheduled` if any server is, and otherwise `current`."""
    presence: str = ""
    """`online` if any server is connected, `not_installed` if none has ever been, and otherwise `offline`."""
    ready: int = 0
    """The number of servers that are online, healthy and not changing."""
    waiting: int = 0
    """How many of the ready servers have stored a revision that they may not start yet."""
    not_installed: int = 0
    """The number of servers that have never connected."""
    old_settings: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """Why the site does not use its current settings, as for a server."""


class StagedSettings(msgspec.Struct, frozen=True):
    """A running staged change of an owned folder."""

    prefix: str
    author: str
    stage: int
    stages: int
    waits_for: str
    is_untried: bool = False
    """Whether the folder has the change, which waits for the first of its readers to return."""


class StatusView(msgspec.Struct, frozen=True):
    """The state of the whole system."""

    version: names.Version
    digest: str
    rollout: RolloutView | None
    sites: tuple[SiteView, ...]
    parked: tuple[ServerView, ...]
    coordinator: str
    """The state of the coordinator: `active` or `needs recovery`."""
    index: int = 0
    left_out: int = 0
    """The number of servers that this response omits. `cfg.servers` lists all servers in pages."""
    expelled: tuple[ServerView, ...] = ()
    """The most recently expelled (revoked) servers."""
    expelled_count: int = 0
    remarked: tuple[ServerView, ...] = ()
    """The servers that have converged but have a problem with their identity or clock, sorted by name. The list may
    be truncated.
    """
    remarked_count: int = 0
    programs: Mapping[str, int] = {}
    """The number of connected servers for each Tiercast version. The key is empty for servers that do not report
    a version.
    """
    trial: api_stages.Trial | None = None
    """The revision that will be reverted unless a user confirms it, if there is one."""
    holds: tuple[api_holds.Hold, ...] = ()
    """The current maintenance periods and freezes, sorted by their end. At most 50 are listed."""
    migration: str = ""
    """The id of the migration in progress."""
    staged: int = 0
    """The revision that is being rolled out in stages, or 0 if there is none."""
    next_revision: NextRevision | None = None
    """The progress of the revision that is being rolled out in stages."""
    old_workers: tuple[str, ...] = ()
    """The first servers on which a worker process is older than the server agent."""
    old_workers_count: int = 0
    dependent_groups: Mapping[str, str] = {}
    """The standby groups whose active instance stops if it loses its connection to the coordinator, each with the
    reason.
    """
    failed_jobs: tuple[str, ...] = ()
    """The first 50 jobs whose last run did not succeed."""
    failed_jobs_count: int = 0
    groups: tuple[group_states.Group, ...] = ()
    """The standby groups, with the worst state first. At most 1,000 are listed."""
    group_counts: Mapping[str, int] = {}
    """The number of standby groups in each state."""
    last_backup_age_s: float | None = None
    """The age of the last complete backup in seconds, or null if no backup has been created."""
    newer_sites: Mapping[str, int] = {}
    """The sites that keep a newer revision than a recovery has found, each with the number of that revision. The
    field is empty while a rollout adopts the newest of them.
    """
    lost_secrets: tuple[str, ...] = ()
    """The secrets that the active revision uses and that must be set again, because the store has lost them."""
    missing_artifacts: tuple[str, ...] = ()
    """The artifacts of which the active coordinator has no intact copy."""
    low_disks: tuple[LowDisk, ...] = ()
    """The 50 file systems with the least free space, among those that are nearly full."""
    low_disks_count: int = 0
    problems: tuple[api_problems.OpenProblem, ...] | None = None
    """The open problems, worst first. At most 1,000 are listed."""
    problems_count: int = 0
    lacks_source: bool | msgspec.UnsetType = msgspec.UNSET
    """Present if a recovery has left the active revision without its `tiercast/2` source files."""
    isolated: bool | msgspec.UnsetType = msgspec.UNSET
    """Present if the system is a copy that `tiercast server restore --isolated` has created."""
    staged_settings: tuple[StagedSettings, ...] | msgspec.UnsetType = msgspec.UNSET
    """Present while any staged change of settings is running."""


class Describe(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    server: str


class ProgramView(msgspec.Struct, frozen=True):
    """The restart history of a role's program on this server."""

    restarts: int = 0
    ended: float = 0.0
    """When the program last exited, as Unix time, or 0 if it never has."""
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
    """The restart history of the role's program. The field is set only if the role runs a program or has run one."""
    refused: bool = False
    """Whether the server has rejected the role's parameters. If so, `health` is `failed`."""
    failed_run: job_messages.Run | msgspec.UnsetType = msgspec.UNSET
    """If the role is a job whose last finished run did not succeed, that run."""
    restart_order: str | msgspec.UnsetType = msgspec.UNSET
    """Identifies the last `tiercast restart` of the role that the running server agent has carried out."""


class NodeView(msgspec.Struct, frozen=True):
    node: str
    state: str
    pid: int
    restarts: int
    roles: tuple[RoleView, ...]


class Described(msgspec.Struct, frozen=True):
    """The status that a server reports about itself. If the server is unreachable, `nodes` is empty and `reason`
    says why.
    """

    server: ServerView
    address: str
    boot: int
    accepted: str
    parent: str
    nodes: tuple[NodeView, ...]
    reason: str
    last_roles: tuple[RoleView, ...] = ()
    """If the server is unreachable, its roles and their states as the server last reported them."""
    outbox: backlog.Backlog | msgspec.UnsetType = msgspec.UNSET
    """The last known backlog, if the server uses an outbox."""
    untaken: backlog.Backlog | msgspec.UnsetType = msgspec.UNSET
    """The server's entries that wait in the store for a consumer, if there are any."""


class History(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    before: int = 0
    limit: int = 50
    server: str = ""
    """If set, list only the revisions that changed something on this server."""
    index: int = 0
    """For long polling, the `index` of the previous response. The request waits up to `wait_s` seconds for a
    greater index.
    """
    wait_s: float = 0.0
    application: str = ""
    """If set, list only the revisions that changed this application."""
    reasons: bool = False
    """Whether each revision has the field `reason`."""


class RevisionView(msgspec.Struct, frozen=True):
    version: names.Version
    state: str
    digest: str
    size_bytes: int
    author: str
    message: str
    issued: float
    """When the revision was created, as Unix time."""
    outcome: str = ""
    """The result of the revision's rollout, or empty if the result is unknown. If a newer revision superseded the
    rollout, this is the rollout's state at that moment. For a revision that is not active on all servers, this is
    the state of its staged rollout.
    """
    parent: int = 0
    """The revision that this revision replaced, or 0 if the replaced revision is no longer stored."""
    changed: str = ""
    """A summary of what the revision changed on the server that the request named."""
    applications: tuple[str, ...] = ()
    """The applications that the revision changed, if the document declares applications."""
    continues_in: int = 0
    """The later revision that carries this revision's staged rollout, because another change has passed it."""
    first_revision: int = 0
    """The revision with which the release began, if other changes have since given the release this revision."""
    activated_as: int = 0
    """The later revision with which this revision's staged rollout became active, because other changes had
    passed it.
    """
    outcome_of: int = 0
    """The earlier release that this revision contains, if `outcome` is the outcome of that release."""
    replaced: bool = False
    """Whether `outcome` is `aborted` because a later change has replaced the release."""
    reason: str | msgspec.UnsetType = msgspec.UNSET
    """If the request has `reasons`, why the release was aborted or reverted, or an empty string."""
    discarded_by: str | msgspec.UnsetType = msgspec.UNSET
    """If the revision was only prepared, the other account that has withdrawn or replaced it."""


class HistoryView(msgspec.Struct, frozen=True):
    revisions: tuple[RevisionView, ...]
    next: int
    """The value of `before` for the next page, or 0 if this is the last page."""
    back: int = 0
    """The revision that undoes the last active change, or 0 if there is none."""
    index: int = 0
    back_from_staged: int | msgspec.UnsetType = msgspec.UNSET
    """If the last release is still staged, the revision that stays when a rollback withdraws it. Without an
    application, that applies only to a release that has stopped after a failure.
    """


class Show(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    revision: int = 0
    """The revision number, or 0 for the active revision."""
    draft: str = ""
    document: bool = False


class DraftView(msgspec.Struct, frozen=True):
    """The description of a saved draft, without the text of the document."""

    draft: str
    valid: bool
    digest: str
    size_bytes: int
    author: str
    message: str
    saved: float
    """When the draft was saved, as Unix time."""


class Shown(msgspec.Struct, frozen=True):
    """The requested revision or draft."""

    revision: RevisionView | None
    files: tuple[File, ...]
    """The files as they were uploaded, including comments. Returned only on request."""
    draft: DraftView | None = None


class Basis(msgspec.Struct, frozen=True):
    """The state of the system from which the defaults of a `tiercast/2` document are taken."""

    document: str
    """The flat document as JSON. During a migration, it is the migration's destination."""
    absent: tuple[str, ...] = ()
    """The servers of the document that have not joined or have been revoked."""


class SchemaView(msgspec.Struct, frozen=True):
    """The JSON Schema of the document, including the parameters of every role type that the coordinator knows."""

    schema: Mapping[str, Any]


class Enroll(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    name: str
    request_pem: str
    """The certificate signing request of the new server, in PEM format. The private key is never sent."""


class Enrolled(msgspec.Struct, frozen=True):
    server_id: str
    certificate_pem: str
    ca_pem: str
    trust: bytes
    admission: bytes
    cluster: str
    parents: tuple[tuple[str, str, int], ...]
    """The server name, address and port of each coordinator instance."""


class Who(msgspec.Struct, frozen=True):
    name: str
    role: str
    cluster: str
    domain: str = ""
    master_domain: str = ""
    scopes: tuple[str, ...] = ()
    """The token's scopes. A token without scopes has all rights of its access role."""
    expires: float = 0.0
    """When the token expires, as Unix time, or 0 if it never expires."""
    first: bool = False
    """Whether the caller used the one-time secret from `server init`, which belongs to no account."""
    site_limit: str = ""
    """A description of the sites to which the account is limited, or empty if it has no limit."""
    deploys: tuple[str, ...] | msgspec.UnsetType = msgspec.UNSET
    """The applications that the token's scopes `deploy:NAME` name, and that have a grant, if there are any."""
