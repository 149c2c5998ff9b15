"""The table of API operations. The coordinator's dispatch, the permissions, the HTTP routes and the OpenAPI
document are all derived from this table.

Every HTTP endpoint is in this table, and only the coordinator checks permissions. A handler is named as
`module:function` under `coordinator`. Only the coordinator imports the handlers, so the web role and the
command line stay small.
"""

import enum
import re
from collections.abc import Mapping

import msgspec

from tiercast.api import (
    applications,
    artifacts,
    backups,
    base,
    browsing,
    bundles,
    compatibility,
    holds,
    jobs,
    kept_values,
    kv,
    migration,
    people,
    pods,
    prepare,
    problems,
    programs,
    readers,
    remote,
    secrets,
    servers,
    services,
    site_values,
    sso,
    staged_changes,
    stages,
    traces,
    upgrades,
    views,
)
from tiercast.common import limits

ADMIN = "/api/admin/v1"
CFG = f"{ADMIN}/cfg"
KV = f"{ADMIN}/kv"
MONITOR = "/api/monitor/v1"
_IN_PATH = re.compile(r"\{(\w+)\}")
_OF_REQUEST = ("",)


class Permission(enum.StrEnum):
    """The lowest access role that may use an API operation. Each access role includes the rights of the lower ones."""

    ANYONE = "anyone"
    """No token is required."""
    VIEWER = "viewer"
    OPERATOR = "operator"
    ADMINISTRATOR = "administrator"


class Body(enum.Enum):
    """The kinds of HTTP request body that a route can accept, each with its maximum size."""

    NONE = (0, False)
    IGNORED = (64 * 1024, False)
    """The body is ignored, because the path contains all parameters."""
    SMALL = (64 * 1024, True)  # many times the size of a certificate request or a message
    VALUES = (limits.KV_TXN_BYTES * 2, True)  # as base64, with keys and numbers
    DOMAIN = (limits.DOMAIN_FILE_BYTES, True)
    DOCUMENT = (limits.HTTP_BODY_BYTES, True)
    """The body is either a JSON request or the text of a configuration document."""

    @property
    def size_bytes(self) -> int:
        return self.value[0]

    @property
    def read(self) -> bool:
        return self.value[1]


class Route(msgspec.Struct, frozen=True):
    """One API operation at one path."""

    verb: base.Verb
    method: str
    path: str
    permission: Permission
    request: type[msgspec.Struct]
    answer: type[msgspec.Struct]
    handler: str
    """The handler, as `module:function` under `coordinator`. The handler takes a request context, a `Caller`
    and the request, and returns the response.
    """
    summary: str
    mutates: bool = False
    """Whether the operation changes something. If so, it is audited, it is rejected while the store needs
    recovery, and its outcome is unknown if the response is lost.
    """
    body: Body = Body.NONE
    body_type: type[msgspec.Struct] | None = None
    """The type of the HTTP body, if some fields of the request come from the URL path instead."""
    query: tuple[str, ...] = _OF_REQUEST
    """The query parameters. For GET, the default is every field of the request that is not in the path."""
    aliases: Mapping[str, str] = {}
    """The names under which request fields appear in the URL path or query, if those names differ from the field
    names.
    """
    page: int = 0
    """The maximum number of entries in one response."""
    success: int = 200
    codes: tuple[str, ...] = ()
    """The error codes that this route can return in addition to the common ones."""
    cached: bool = False
    """Whether the web server may respond from its cache while no coordinator is reachable. It then returns the
    last response that the same caller got for the same request, together with the age of that response.
    """
    streams: bool = False
    """Whether the response is a stream of events."""
    other_domains: bool = False
    """Whether accounts outside the master domain may use the operation. The handler shows them only their own
    domain.
    """
    any_scope: bool = False
    """Whether every token may use the operation, regardless of its scopes. The handler may still check the scopes."""
    granted_by_scope: bool = False
    """Whether a token that names the operation's scope may use it with any access role. Only an administrator can
    create such a token.
    """
    from_servers: bool = False
    """Whether any server may forward the operation, rather than only web roles."""
    secret: bool = False
    """Whether the request contains a secret. If so, not even the request's digest is stored, because an attacker
    could use the digest to guess the secret.
    """
    frequent: bool = False
    """Whether the operation is so frequent that only permission denials are audited."""

    def __post_init__(self) -> None:
        if self.query == _OF_REQUEST:
            result = self._query_parameter_names() if self.method == "GET" else ()
            msgspec.structs.force_setattr(self, "query", result)

    def _query_parameter_names(self) -> tuple[str, ...]:
        alias_by_field = {field: name for name, field in self.aliases.items()} | {"wait_s": "wait"}
        names = [alias_by_field.get(field, field) for field in self.request.__struct_fields__]
        return tuple(name for name in names if name not in self.path_parameters)

    @property
    def path_parameters(self) -> tuple[str, ...]:
        return tuple(_IN_PATH.findall(self.path))

    @property
    def problems(self) -> tuple[str, ...]:
        """Return all error codes that the route can respond with."""
        body = ("too_large", "media_type", "slow") if self.body is not Body.NONE else ()
        document = ("invalid",) if self.body is Body.DOCUMENT else ()
        write_errors = ("unknown_outcome", "no_space") if self.mutates else ()
        return tuple(dict.fromkeys((*_EVERYWHERE, *body, *document, *self.codes, *write_errors)))


_EVERYWHERE = ("syntax", "usage", "unauthenticated", "not_allowed", "busy", "no_quorum", "no_coordinator",
            "needs_recovery", "timed_out", "internal")  # fmt: skip
_APPLY_QUERY = ("name", "message", "dry_run", "if_revision", "allow_removals", "overwrite")
_OF_CHANGE = ("conflict", "precondition", "refused", "reused_key", "not_found")
_OF_PROVIDER = ("not_found", "unreachable", "protocol")
_V = base.Verb
_ANYONE, _VIEWER, _OPERATOR, _ADMINISTRATOR = Permission

# fmt: off
ROUTES = (
    Route(_V.UPLOAD, "POST", CFG + "/revisions", _OPERATOR,
          base.Upload, base.Uploaded, "releases.revisions.drafts:upload",
          "Save a document as a draft without applying it.",
          mutates=True, body=Body.DOCUMENT, query=("name", "message"), success=201, codes=("reused_key",)),
    Route(_V.VALIDATE, "POST", CFG + "/validate", _OPERATOR,
          base.Validate, base.Validated, "releases.rollout.tracks.section_files:validate",
          "Validate a document and return all errors and warnings. Nothing is stored.",
          body=Body.DOCUMENT, query=("name", "application"), codes=("not_found", "conflict")),
    Route(_V.PLAN, "POST", CFG + "/plan", _OPERATOR,
          base.Plan, base.Planned, "releases.rollout.submit:plan",
          "Show the changes that applying a document would make, and whether they are allowed.",
          body=Body.DOCUMENT, query=("name", "full"), codes=("not_found", "conflict")),
    Route(_V.APPLY, "POST", CFG + "/apply", _ADMINISTRATOR,
          base.Apply, base.Applied, "releases.rollout.submit:apply",
          "Apply a document as the new active revision. Returns 202 with the location of the rollout, or 200 if "
          "nothing changes.",
          mutates=True, body=Body.DOCUMENT, query=_APPLY_QUERY,
          success=202, codes=_OF_CHANGE),
    Route(_V.ROLLBACK, "POST", CFG + "/rollback", _ADMINISTRATOR,
          base.Rollback, base.Applied, "releases.rollout.submit:rollback",
          "Roll back by creating a new revision with the content of an earlier one.",
          mutates=True, body=Body.SMALL, success=202, codes=("invalid", *_OF_CHANGE)),
    Route(_V.ENROLL, "POST", ADMIN + "/servers", _ADMINISTRATOR,
          base.Enroll, base.Enrolled, "servers.enroll:enroll",
          "Issue an identity for a new server. The server stays unassigned until a revision lists it.",
          mutates=True, body=Body.SMALL, success=201, codes=("conflict",), from_servers=True),
    Route(_V.ROLLOUT, "GET", CFG + "/rollouts/{rollout}", _VIEWER,
          base.WaitRollout, base.RolloutView, "releases.rollout.reports.views:poll_revision",
          "Get the state of a rollout, optionally waiting for it to change.",
          codes=("not_found",), cached=True),
    Route(_V.TRACE, "GET", CFG + "/rollouts/{rollout}/trace", _VIEWER,
          traces.Trace, traces.TraceView, "mic.monitoring.rollout_trace:trace",
          "Get a breakdown of how long a rollout took, for each tier and for the slowest server.",
          codes=("not_found",)),
    Route(_V.STATUS, "GET", CFG + "/status", _VIEWER,
          base.Status, base.StatusView, "status.restricted_status:status",
          "Get the status of the whole system, summarised by site.",
          codes=("not_found",), cached=True, other_domains=True),
    Route(_V.DESCRIBE, "GET", CFG + "/servers/{server}", _VIEWER,
          base.Describe, base.Described, "status.restricted_status:describe",
          "Get the worker processes and roles that a server reports.",
          codes=("not_found", "unreachable"), other_domains=True),
    Route(_V.HISTORY, "GET", CFG + "/revisions", _VIEWER,
          base.History, base.HistoryView, "releases.revisions.drafts:history",
          "List the revisions in pages, newest first.",
          page=500, cached=True),
    Route(_V.SHOW, "GET", CFG + "/revisions/{revision}", _VIEWER,
          base.Show, base.Shown, "releases.revisions.drafts:show",
          "Get a revision by its number, a draft by its id, or the active revision.",
          query=(), codes=("not_found",), cached=True),
    Route(_V.SHOW, "GET", CFG + "/revisions/{revision}/document", _VIEWER,
          base.Show, base.Shown, "releases.revisions.drafts:show",
          "Get a revision's document as it was uploaded, including comments.",
          query=(), codes=("not_found",), cached=True),
    Route(_V.SCHEMA, "GET", CFG + "/schema", _VIEWER,
          kv.Nothing, base.SchemaView, "releases.revisions.drafts:schema",
          "Get the JSON Schema of the document, including the parameters of every role type.",
          cached=True),
    Route(_V.BASIS, "GET", CFG + "/basis", _VIEWER,
          kv.Nothing, base.Basis, "releases.revisions.running_system:show",
          "Get the flat document from which the defaults of a new document are taken."),
    Route(_V.WHOAMI, "GET", ADMIN + "/whoami", _VIEWER,
          kv.Nothing, base.Who, "releases.revisions.drafts:whoami",
          "Get the account that the token belongs to.",
          cached=True, other_domains=True, any_scope=True),
    Route(_V.LINE_CREATE, "POST", ADMIN + "/tokens", _ADMINISTRATOR,
          servers.CreateLine, servers.LineMade, "releases.upgrades.installs:create_token",
          "Create a join token. Its secret is returned only once.",
          mutates=True, body=Body.SMALL, success=201, codes=("conflict",)),
    Route(_V.LINES, "GET", ADMIN + "/tokens", _OPERATOR,
          servers.ListLines, servers.Lines, "servers.join:list_tokens",
          "List the join tokens without their secrets, newest first.",
          aliases={"all": "every"}),
    Route(_V.LINE_REVOKE, "POST", ADMIN + "/tokens/{token}/revoke", _ADMINISTRATOR,
          servers.RevokeLine, servers.LineView, "servers.join:revoke",
          "Revoke a join token.",
          mutates=True, body=Body.IGNORED, aliases={"token": "id"}, codes=("conflict", "not_found")),
    Route(_V.ACCEPT, "POST", ADMIN + "/servers/{server}/accept", _ADMINISTRATOR,
          servers.Accept, servers.Seat, "servers.join:name_unnamed_server",
          "Give a name to a server that joined without one.",
          mutates=True, body=Body.SMALL, body_type=servers.Naming, codes=("conflict", "not_found")),
    Route(_V.EXPEL, "POST", ADMIN + "/servers/{server}/expel", _ADMINISTRATOR,
          servers.Expel, servers.Seat, "servers.expel:expel",
          "Revoke a server's identity immediately and permanently. The server's name can then be reused.",
          mutates=True, body=Body.SMALL, body_type=servers.Expelling,
          codes=("conflict", "not_found", "refused")),
    Route(_V.KV_GET, "GET", KV + "/keys", _VIEWER,
          kv.Range, kv.Ranged, "keys.operations:get",
          "Read a key, or a page of the keys with a prefix, at the current or an earlier store revision.",
          codes=("conflict", "too_large"), other_domains=True, any_scope=True),
    Route(_V.KV_BROWSE, "GET", KV + "/browse", _VIEWER,
          browsing.Browse, browsing.Browsed, "keys.browsing:browse",
          "List a page of the keys with a prefix, with the size of each value and the time until each key expires.",
          codes=("too_large",), other_domains=True, any_scope=True),
    Route(_V.KV_SEARCH, "GET", KV + "/search", _VIEWER,
          browsing.Search, browsing.Found, "keys.browsing:search",
          "Find keys by a part of their names.",
          other_domains=True, any_scope=True),
    Route(_V.KV_WATCH, "GET", KV + "/watch", _VIEWER,
          kv.Watch, kv.Watched, "keys.operations:watch",
          "Wait for changes to keys, starting at a store revision.",
          codes=("too_large",), other_domains=True, any_scope=True),
    Route(_V.KV_HISTORY, "GET", KV + "/history", _VIEWER,
          kv.ReadHistory, kv.History, "keys.history:read",
          "List the recent changes of a key, or of the keys with a prefix, with their accounts and times.",
          codes=("too_large",), other_domains=True, any_scope=True),
    Route(_V.KV_CHECK, "POST", KV + "/check", _VIEWER,
          kv.Check, kv.Checked, "settings.schema_check:check",
          "Check keys against the schemas of their prefixes, without writing them.",
          body=Body.VALUES, other_domains=True, any_scope=True),
    Route(_V.KV_SCHEMAS, "GET", KV + "/schemas", _VIEWER,
          kv.ReadSchemas, kv.FolderSchemas, "settings.schema_check:list_schemas",
          "Get the schemas that apply to the keys with a prefix.",
          codes=("too_large",), other_domains=True, any_scope=True),
    Route(_V.KV_SITES, "GET", KV + "/sites", _VIEWER,
          site_values.ReadSites, site_values.FolderSites, "keys.site_listing:read",
          "Get the sections of an owned folder and where its keys differ, or the values of one site.",
          codes=("not_found", "too_large"), other_domains=True, any_scope=True),
    Route(_V.KV_STAGED, "GET", KV + "/staged", _VIEWER,
          staged_changes.ReadChange, staged_changes.Found, "settings.staged.requests:read",
          "Get the last staged change of a folder, or wait until it advances.",
          other_domains=True, any_scope=True),
    Route(_V.KV_PLAN_STAGES, "POST", KV + "/staged/plan", _VIEWER,
          staged_changes.NewChange, staged_changes.Found, "settings.staged.submissions:plan",
          "Show whether a change of keys would be staged, and how, without writing anything.",
          body=Body.VALUES, codes=("refused",), other_domains=True, any_scope=True),
    Route(_V.KV_STAGE, "POST", KV + "/staged", _OPERATOR,
          staged_changes.NewChange, staged_changes.Found, "settings.staged.submissions:start",
          "Change keys. If programs read them, a few try the change first, and it goes back if one rejects it.",
          mutates=True, body=Body.VALUES, codes=("refused", "conflict", "reused_key"), other_domains=True,
          frequent=True),
    Route(_V.KV_ABORT, "POST", KV + "/abort", _OPERATOR,
          staged_changes.Abort, staged_changes.Found, "settings.staged.requests:abort",
          "End the staged change of a folder, which goes back.",
          mutates=True, body=Body.SMALL, codes=("refused", "conflict"), other_domains=True),
    Route(_V.KV_ACK, "POST", KV + "/ack", _VIEWER,
          readers.Ack, readers.Acked, "settings.readers:acknowledge",
          "Report which revision of its settings a program uses, and which revision it has rejected.",
          body=Body.SMALL, other_domains=True, any_scope=True),
    Route(_V.KV_READERS, "GET", KV + "/readers", _VIEWER,
          readers.ListReaders, readers.Readers, "settings.readers:list_readers",
          "List the programs that read a folder, or wait until they have answered its last change.",
          other_domains=True, any_scope=True),
    Route(_V.KV_KEPT, "POST", KV + "/kept", _VIEWER,
          kept_values.ReadKept, kept_values.Kept, "settings.kept_values:read",
          "Get the keys that the replicas of the caller's program keep, because they reject the current ones.",
          body=Body.SMALL, other_domains=True, any_scope=True),
    Route(_V.KV_DELIVERY, "GET", KV + "/delivery", _VIEWER,
          kv.AwaitDelivery, kv.Delivery, "keys.delivery:wait",
          "Wait until all reachable servers have stored a change of a published key, and report which servers have it.",
          codes=("too_large",)),
    Route(_V.KV_USAGE, "GET", KV + "/usage", _VIEWER,
          kv.Nothing, kv.Usage, "keys.operations:usage",
          "Get how much of the key-value store's quota is in use.",
          other_domains=True),
    Route(_V.KV_ENDPOINTS, "GET", KV + "/endpoints", _VIEWER,
          kv.Nothing, kv.Endpoints, "keys.streams:endpoints",
          "List the addresses at which coordinators accept direct connections.",
          other_domains=True, any_scope=True),
    Route(_V.KV_LEASES, "GET", KV + "/leases", _VIEWER,
          kv.Nothing, kv.Leases, "keys.leases:list_leases",
          "List the leases with their remaining time.",
          other_domains=True),
    Route(_V.KV_PUT, "POST", KV + "/put", _OPERATOR,
          kv.Put, kv.Done, "settings.staged.plain_writes:put",
          "Set a key.",
          mutates=True, body=Body.VALUES, codes=("not_found", "conflict", "reused_key"), other_domains=True,
          frequent=True),
    Route(_V.KV_DELETE, "POST", KV + "/delete", _OPERATOR,
          kv.Delete, kv.Done, "settings.staged.plain_writes:delete",
          "Delete a key, or all keys with a prefix.",
          mutates=True, body=Body.SMALL, codes=("not_found", "conflict", "reused_key"), other_domains=True,
          frequent=True),
    Route(_V.KV_PAST, "GET", KV + "/past", _VIEWER,
          kv.ReadPast, kv.Past, "keys.history:read_past",
          "List the keys that were different at an earlier revision or time.",
          codes=("too_large",), other_domains=True, any_scope=True),
    Route(_V.KV_DROP_HISTORY, "POST", KV + "/drop-history", _ADMINISTRATOR,
          kv.DropHistory, kv.DroppedHistory, "keys.history:drop",
          "Remove old history, and keep the keys.",
          mutates=True, body=Body.SMALL),
    Route(_V.KV_PURGE_HISTORY, "POST", KV + "/purge-history", _OPERATOR,
          kv.PurgeHistory, kv.PurgedHistory, "settings.purges:purge_earlier_values",
          "Remove the earlier values from the histories of keys, and keep the keys.",
          mutates=True, body=Body.SMALL, codes=("refused",), other_domains=True),
    Route(_V.KV_PURGE, "POST", KV + "/purge", _OPERATOR,
          kv.Purge, kv.Purged, "settings.purges:purge",
          "Delete a key, or all keys with a prefix, together with the history.",
          mutates=True, body=Body.SMALL, codes=("reused_key",), other_domains=True),
    Route(_V.KV_TXN, "POST", KV + "/txn", _OPERATOR,
          kv.Txn, kv.Done, "keys.operations:txn",
          "Run a transaction: several conditional operations that take effect atomically.",
          mutates=True, body=Body.VALUES, codes=("not_found", "conflict", "reused_key"), other_domains=True,
          frequent=True),
    Route(_V.KV_TAKE, "POST", KV + "/take", _OPERATOR,
          kv.Take, kv.Taken, "keys.taking:take",
          "Remove the outbox entries that a consumer has processed, and claim the next ones.",
          mutates=True, body=Body.VALUES, codes=("not_found", "conflict"), other_domains=True, frequent=True),
    Route(_V.KV_GRANT, "POST", KV + "/leases", _OPERATOR,
          kv.Grant, kv.Lease, "keys.leases:grant",
          "Create a lease. Keys that are attached to the lease are deleted when it expires.",
          mutates=True, body=Body.SMALL, success=201, other_domains=True, frequent=True),
    Route(_V.KV_KEEPALIVE, "POST", KV + "/leases/{lease}/keepalive", _OPERATOR,
          kv.LeaseAsked, kv.Lease, "keys.leases:keep_alive",
          "Renew a lease.",
          mutates=True, codes=("not_found",), other_domains=True, frequent=True),
    Route(_V.KV_REVOKE, "POST", KV + "/leases/{lease}/revoke", _OPERATOR,
          kv.LeaseAsked, kv.Ended, "keys.leases:revoke",
          "Revoke a lease and delete its keys.",
          mutates=True, codes=("not_found",), other_domains=True, frequent=True),
    Route(_V.DRAFTS, "GET", CFG + "/drafts", _VIEWER,
          views.Drafts, views.DraftsView, "releases.revisions.drafts:drafts",
          "List the saved drafts, newest first.",
          cached=True),
    Route(_V.SERVERS, "GET", CFG + "/servers", _VIEWER,
          views.Servers, views.ServersView, "status.lists:servers",
          "List the servers in pages, by site and name. Unassigned servers come last.",
          page=1_000, cached=True, other_domains=True),
    Route(_V.STORE, "GET", CFG + "/store", _VIEWER,
          kv.Nothing, browsing.StoreView, "status.store_summary:describe",
          "Get the store's members, and how much of the quota for keys is in use."),
    Route(_V.NODES, "GET", CFG + "/nodes", _VIEWER,
          views.Nodes, views.NodesView, "status.lists:nodes",
          "List the worker processes of the active revision in pages, with counts by state.",
          page=1_000, cached=True, other_domains=True),
    Route(_V.ROLES, "GET", CFG + "/roles", _VIEWER,
          views.Roles, views.RolesView, "status.lists:roles",
          "List the roles of the active revision in pages, with counts by type and state.",
          page=1_000, cached=True, other_domains=True),
    Route(_V.ROLE, "GET", CFG + "/roles/{role}", _VIEWER,
          programs.DescribeRole, programs.RoleDescribed, "programs.jobs.listing:describe_role",
          "Get a role's configuration, its current state and the recent exits of its program.",
          codes=("not_found",), other_domains=True),
    Route(_V.LOG, "GET", CFG + "/roles/{role}/logs", _OPERATOR,
          programs.ReadLog, programs.LogView, "programs.logs:read",
          "Read a page of a role's log. With `follow` and `wait`, wait for new lines.",
          codes=("not_found", "refused", "unreachable", "protocol")),
    Route(_V.RESTART, "POST", CFG + "/roles/{role}/restart", _OPERATOR,
          programs.Restart, programs.Restarted, "programs.restart:restart",
          "Restart a role with its current parameters. Returns as soon as the role begins to stop.",
          mutates=True, body=Body.IGNORED, codes=("not_found", "refused", "conflict", "unreachable", "protocol")),
    Route(_V.SERVICES, "GET", CFG + "/services", _VIEWER,
          services.ListServices, services.ServicesView, "programs.service_list:list_services",
          "List the programs with their addresses and whether they are ready, in pages of servers.",
          page=500, other_domains=True),
    Route(_V.JOBS, "GET", CFG + "/jobs", _VIEWER,
          jobs.ListJobs, jobs.JobsView, "programs.jobs.listing:list_jobs",
          "List the jobs in pages, with their last and next runs.",
          page=1000, codes=("not_found",), other_domains=True),
    Route(_V.JOB_HISTORY, "GET", CFG + "/roles/{role}/runs", _VIEWER,
          jobs.ReadHistory, jobs.JobHistory, "programs.jobs.history:get_job_history",
          "List the past runs of a job. The response does not depend on the job's server being online.",
          codes=("not_found",), other_domains=True),
    Route(_V.JOB_START, "POST", CFG + "/jobs/runs", _OPERATOR,
          jobs.StartRuns, jobs.RunsView, "programs.jobs.runs:start",
          "Start one run of each job. If a job's server is offline, the run can be queued. Returns without waiting "
          "for the runs to finish.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.JOB_RESULTS, "POST", CFG + "/jobs/results", _OPERATOR,
          jobs.ReadRuns, jobs.RunsView, "programs.jobs.runs:results",
          "Return the state, exit code and output of requested runs.",
          body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.JOB_CANCEL, "POST", CFG + "/jobs/cancel", _OPERATOR,
          jobs.CancelRuns, jobs.RunsView, "programs.jobs.run_queue:cancel",
          "Cancel the runs that are queued for offline servers.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.BUNDLE, "POST", CFG + "/bundles", _ADMINISTRATOR,
          bundles.CreateBundle, bundles.BundleView, "servers.bundles:create",
          "Create a signed bundle of the active revision and its encrypted secrets, for a site that receives its "
          "configuration as a file.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.RECEIPT, "POST", CFG + "/bundles/receipts", _OPERATOR,
          bundles.SubmitReceipt, bundles.ReceiptView, "programs.jobs.receipts:record_receipt",
          "Submit the receipt of an imported bundle, so that the coordinator records the acknowledgements of the "
          "site's servers.",
          mutates=True, body=Body.VALUES, codes=("refused",)),
    Route(_V.SWITCHOVER, "POST", CFG + "/groups/{group}/switchover", _OPERATOR,
          programs.Switchover, programs.Switching, "programs.switchover:switch",
          "Promote a standby to the active instance of its group. Returns as soon as the switchover begins.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused", "conflict")),
    Route(_V.DIFF, "POST", CFG + "/diff", _OPERATOR,
          views.Diff, views.Differs, "status.events:diff_documents",
          "Compare two documents. If one document is omitted, the active revision is used in its place.",
          body=Body.DOCUMENT, codes=("not_found",)),
    Route(_V.EVENTS, "GET", CFG + "/events", _VIEWER,
          views.Events, views.Event, "status.events:wait_for_events",
          "Stream the system's events as server-sent events. The stream resumes after the event in the Last-Event-ID "
          "header, or sends `reset` if that event is no longer available.",
          query=("after",), streams=True),
    Route(_V.PAST_EVENTS, "GET", CFG + "/past-events", _VIEWER,
          views.PastEvents, views.PastEventsView, "status.past_events:list_events",
          "List past events: revisions, the results of their rollouts, and servers that failed or recovered.",
          page=1_000),
    Route(_V.STATE, "GET", MONITOR + "/system/state", _VIEWER,
          views.State, views.StateView, "status.lists:state",
          "List the deviations from the desired state. An empty list means that the system is healthy.",
          page=1_000),
    Route(_V.NOTIFY_TEST, "POST", CFG + "/notify/test", _ADMINISTRATOR,
          problems.TestReceiver, problems.Tested, "status.problems.notifying:send_test_message",
          "Send a trial message to a receiver of notifications.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.METRICS, "GET", MONITOR + "/system/metrics", _VIEWER,
          views.Metrics, views.MetricsView, "mic.monitoring.metrics:metrics",
          "Get the metrics of the system or of one server as JSON. `/metrics` serves them in Prometheus format.",
          codes=("not_found", "refused", "unreachable", "protocol")),
    Route(_V.LOGIN, "POST", ADMIN + "/login", _ANYONE,
          people.Login, people.Issued, "accounts.login:login",
          "Log in with a name and password, and receive a token.",
          mutates=True, body=Body.SMALL, success=201, other_domains=True, any_scope=True, secret=True),
    Route(_V.CLAIM, "POST", ADMIN + "/login/first", _ADMINISTRATOR,
          people.Claim, people.Issued, "accounts.login:create_first_admin",
          "Create the first account with the one-time secret from `server init`. The secret is invalid afterwards.",
          mutates=True, body=Body.SMALL, success=201, codes=("conflict",), secret=True),
    Route(_V.LOGOUT, "POST", ADMIN + "/logout", _VIEWER,
          people.Logout, people.Done, "accounts.login:logout",
          "Log out by revoking the token that authenticates this request.",
          mutates=True, codes=("refused",), other_domains=True, any_scope=True),
    Route(_V.SSO_OFFER, "GET", ADMIN + "/login/sso", _ANYONE,
          kv.Nothing, sso.Offer, "accounts.sso.login:get_login_offer",
          "Check whether users can log in through single sign-on.", other_domains=True, any_scope=True),
    Route(_V.SSO_START, "POST", ADMIN + "/login/sso/start", _ANYONE,
          sso.Start, sso.Started, "accounts.sso.login:start",
          "Start a single sign-on login, and receive the address of the identity provider's login page.",
          body=Body.SMALL, codes=("refused", *_OF_PROVIDER), other_domains=True, any_scope=True),
    Route(_V.SSO_FINISH, "POST", ADMIN + "/login/sso/finish", _ANYONE,
          sso.Finish, people.Issued, "accounts.sso.login:finish",
          "Finish a single sign-on login with the identity provider's redirect, and receive a token.",
          mutates=True, body=Body.SMALL, success=201, codes=_OF_PROVIDER, other_domains=True, any_scope=True,
          secret=True),
    Route(_V.SSO_SHOW, "GET", ADMIN + "/sso", _ADMINISTRATOR,
          kv.Nothing, sso.SettingsView, "accounts.sso.settings:show",
          "Get the settings and the group mappings of single sign-on.", codes=("not_found",)),
    Route(_V.SSO_CONFIGURE, "POST", ADMIN + "/sso", _ADMINISTRATOR,
          sso.Configure, people.Done, "accounts.sso.settings:configure",
          "Turn single sign-on on, or change its settings.",
          mutates=True, body=Body.SMALL, codes=("conflict", *_OF_PROVIDER)),
    Route(_V.SSO_DISABLE, "POST", ADMIN + "/sso/disable", _ADMINISTRATOR,
          sso.Disable, people.Done, "accounts.sso.settings:disable",
          "Turn single sign-on off, remove its settings and end its sessions.", mutates=True, body=Body.SMALL),
    Route(_V.SSO_MAP, "POST", ADMIN + "/sso/groups", _ADMINISTRATOR,
          sso.MapGroup, people.Done, "accounts.sso.settings:map_group",
          "Map a group of the identity provider to an access role, which the group's members then receive.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.SSO_UNMAP, "POST", ADMIN + "/sso/groups/remove", _ADMINISTRATOR,
          sso.UnmapGroup, people.Done, "accounts.sso.settings:unmap_group",
          "Remove the mapping from a group of the identity provider to an access role.", mutates=True, body=Body.SMALL,
          codes=("not_found",)),
    Route(_V.SSO_REVOKE, "POST", ADMIN + "/sso/sessions/revoke", _ADMINISTRATOR,
          sso.Revoke, people.Done, "accounts.sso.settings:revoke",
          "End the single sign-on sessions of one user or of all users.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.POD_LOGIN, "POST", ADMIN + "/login/pod", _ANYONE,
          pods.Login, people.Issued, "accounts.pods.login:log_in",
          "Exchange the token of a pod's service account for a session, or extend that session.",
          mutates=True, body=Body.SMALL, success=201, codes=("not_found", "conflict"), other_domains=True,
          any_scope=True, secret=True),
    Route(_V.POD_SHOW, "GET", ADMIN + "/pods", _ADMINISTRATOR,
          kv.Nothing, pods.SettingsView, "accounts.pods.settings:show",
          "Get the trusted Kubernetes cluster and the scopes of its service accounts.", codes=("not_found",)),
    Route(_V.POD_CONFIGURE, "POST", ADMIN + "/pods", _ADMINISTRATOR,
          pods.Configure, people.Done, "accounts.pods.settings:configure",
          "Trust the service accounts of a Kubernetes cluster.",
          mutates=True, body=Body.SMALL, codes=("refused", "unreachable", "protocol")),
    Route(_V.POD_DISABLE, "POST", ADMIN + "/pods/disable", _ADMINISTRATOR,
          pods.Disable, people.Done, "accounts.pods.settings:disable",
          "Turn the login of pods off, remove its settings and end its sessions.",
          mutates=True, body=Body.SMALL, codes=("refused",)),
    Route(_V.POD_ALLOW, "POST", ADMIN + "/pods/service-accounts", _ADMINISTRATOR,
          pods.Allow, people.Done, "accounts.pods.settings:allow",
          "Give scopes to the pods of a service account.", mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.POD_REMOVE, "POST", ADMIN + "/pods/service-accounts/remove", _ADMINISTRATOR,
          pods.Remove, people.Done, "accounts.pods.settings:remove",
          "Take away the scopes that an administrator has given to a service account.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.PEOPLE, "GET", ADMIN + "/people", _VIEWER,
          people.ListPeople, people.PeopleView, "accounts.accounts:list_accounts",
          "List the accounts. Callers outside the master domain see only their own domain.",
          codes=("not_found",), other_domains=True),
    Route(_V.PERSON_ADD, "POST", ADMIN + "/people", _ADMINISTRATOR,
          people.AddPerson, people.Done, "accounts.accounts:add",
          "Add an account for a user or a program.",
          mutates=True, body=Body.SMALL, success=201, codes=("not_found", "conflict"), other_domains=True,
          secret=True),
    Route(_V.PERSON_REMOVE, "DELETE", ADMIN + "/people/{domain}/{name}", _ADMINISTRATOR,
          people.RemovePerson, people.Done, "accounts.accounts:remove",
          "Remove an account and revoke its tokens. The last administrator of the master domain cannot be removed.",
          mutates=True, codes=("not_found", "refused"), other_domains=True),
    Route(_V.PERSON_ROLE, "POST", ADMIN + "/people/{domain}/{name}/role", _ADMINISTRATOR,
          people.SetRole, people.Done, "accounts.accounts:set_role",
          "Change an account's role. The change also applies to its existing tokens.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused"), other_domains=True),
    Route(_V.PERSON_PASSWORD, "POST", ADMIN + "/people/{domain}/{name}/password", _VIEWER,
          people.SetPassword, people.Done, "accounts.accounts:set_password",
          "Change your own password by giving the current one or, as an administrator, set another account's password.",
          mutates=True, body=Body.SMALL, codes=("not_found",), other_domains=True, secret=True),
    Route(_V.TOKENS, "GET", ADMIN + "/access/tokens", _ADMINISTRATOR,
          people.ListTokens, people.TokensView, "accounts.tokens:list_tokens",
          "List the tokens without their secrets.",
          aliases={"person": "name"}, codes=("not_found",), other_domains=True),
    Route(_V.TOKEN_CREATE, "POST", ADMIN + "/access/tokens", _ADMINISTRATOR,
          people.CreateToken, people.Issued, "accounts.tokens:create",
          "Create a token with an expiry and optional scopes. The token is returned only once.",
          mutates=True, body=Body.SMALL, success=201, codes=("not_found", "refused"), other_domains=True),
    Route(_V.TOKEN_RENEW, "POST", ADMIN + "/access/tokens/renew", _VIEWER,
          people.RenewToken, people.Renewed, "accounts.program_certificates:renew",
          "Extend the lifetime of the calling token, and issue a new certificate for it.",
          mutates=True, body=Body.SMALL, codes=("refused",), other_domains=True, any_scope=True),
    Route(_V.TOKEN_EXTEND, "POST", ADMIN + "/access/tokens/{token}/renew", _ADMINISTRATOR,
          people.ExtendToken, people.TokenView, "accounts.tokens:extend",
          "Extend the lifetime of an API token that has no certificate. Its secret stays the same.",
          mutates=True, body=Body.IGNORED, codes=("not_found", "refused"), other_domains=True),
    Route(_V.TOKEN_REVOKE, "DELETE", ADMIN + "/access/tokens/{token}", _ADMINISTRATOR,
          people.RevokeToken, people.Done, "accounts.tokens:revoke",
          "Revoke a token immediately.",
          mutates=True, codes=("not_found", "refused"), other_domains=True),
    Route(_V.DOMAINS, "GET", ADMIN + "/domains", _VIEWER,
          people.ListDomains, people.DomainsView, "accounts.domains:list_domains",
          "List the domains. Each entry has the domain's sites, its number of accounts, and its entities (domain data "
          "that a role stores).",
          other_domains=True),
    Route(_V.ATTACH, "POST", ADMIN + "/domains/{domain}/entities", _ADMINISTRATOR,
          people.Attach, people.Done, "accounts.domains:attach_entity",
          "Attach an entity (data of the domain) to the role that stores it. While the entity is attached, the role "
          "can neither stop nor move to another server (rule D7).",
          mutates=True, body=Body.SMALL, codes=("not_found",), other_domains=True),
    Route(_V.DETACH, "DELETE", ADMIN + "/domains/{domain}/entities/{entity}", _ADMINISTRATOR,
          people.Detach, people.Done, "accounts.domains:detach_entity",
          "Detach an entity (data of the domain) from the role that stores it.",
          mutates=True, aliases={"entity": "name"}, codes=("not_found",), other_domains=True),
    Route(_V.DOMAIN_EXPORT, "POST", ADMIN + "/domains/{domain}/export", _ADMINISTRATOR,
          people.ExportDomain, people.Carried, "accounts.domain_export:export",
          "Export a domain's accounts, password hashes and entities. Tokens are not exported.",
          mutates=True, codes=("not_found",), other_domains=True),
    Route(_V.DOMAIN_IMPORT, "POST", ADMIN + "/domains/{domain}/import", _ADMINISTRATOR,
          people.ImportDomain, people.Imported, "accounts.domain_export:import_domain",
          "Import an exported domain.",
          mutates=True, body=Body.DOMAIN, codes=("not_found", "conflict", "refused"), other_domains=True,
          secret=True),
    Route(_V.AUDIT, "GET", ADMIN + "/audit", _ADMINISTRATOR,
          people.ListAudit, people.AuditPage, "accounts.audit_query:list_entries",
          "Read a page of the audit log, which records changes and rejected requests."),
    Route(_V.PREPARE, "POST", CFG + "/prepare", _ADMINISTRATOR,
          base.Apply, prepare.Prepared, "releases.rollout.submit:prepare",
          "Prepare a revision: send a document to every reachable server, which checks the document "
          "but does not run it yet.",
          mutates=True, body=Body.DOCUMENT, query=_APPLY_QUERY,
          codes=_OF_CHANGE),
    Route(_V.WITHDRAW, "POST", CFG + "/withdraw", _ADMINISTRATOR,
          prepare.Withdraw, prepare.Withdrawn, "releases.rollout.steering:withdraw",
          "Withdraw the prepared revision.",
          mutates=True, body=Body.SMALL, codes=("not_found", "conflict", "reused_key")),
    Route(_V.PREPARED, "GET", CFG + "/prepared", _VIEWER,
          prepare.Look, prepare.PreparedView, "releases.rollout.reports.views:describe_prepared",
          "Get the progress of the prepared revision and the problems that servers found.",
          codes=("not_found",)),
    Route(_V.APPLICATIONS, "GET", CFG + "/applications", _VIEWER,
          applications.Overview, applications.ApplicationsView, "releases.rollout.reports.overview:overview",
          "Return which version of each application runs at which site, and what the sites wait for.",
          codes=("not_found",)),
    Route(_V.STAGES, "GET", CFG + "/stages", _VIEWER,
          stages.Look, stages.StagesView, "releases.rollout.reports.views:poll_rollout",
          "Return the most recent staged rollout, or with `any_kind` the current rollout of any kind. "
          "Supports long polling.",
          codes=("not_found",)),
    Route(_V.STEER, "POST", CFG + "/stages/{action}", _ADMINISTRATOR,
          stages.Steer, stages.StagesView, "releases.rollout.steering:steer",
          "Pause, resume, retry or abort a rollout, or make it skip what it is waiting for.",
          mutates=True, body=Body.SMALL, body_type=stages.Steering, codes=("not_found", "conflict", "refused")),
    Route(_V.CONFIRM, "POST", CFG + "/confirm", _ADMINISTRATOR,
          stages.Confirm, stages.Trial, "releases.rollout.steering:confirm",
          "Confirm the active revision, so that it is not reverted automatically.",
          mutates=True, body=Body.SMALL, codes=("not_found", "conflict")),
    Route(_V.HOLDS, "GET", CFG + "/holds", _VIEWER,
          holds.ListHolds, holds.Holds, "releases.holds.verbs:list_holds",
          "List the current maintenance periods and freezes."),
    Route(_V.MAINTAIN, "POST", CFG + "/maintenance", _OPERATOR,
          holds.Maintain, holds.Holds, "releases.holds.verbs:begin_maintenance",
          "Put servers or sites into maintenance. Servers in maintenance count as offline, never as failed.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.END_MAINTENANCE, "POST", CFG + "/maintenance/end", _OPERATOR,
          holds.EndMaintenance, holds.Holds, "releases.holds.verbs:end_maintenance",
          "End a maintenance period early.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.FREEZE, "POST", CFG + "/freeze", _ADMINISTRATOR,
          holds.Freeze, holds.Holds, "releases.holds.verbs:freeze",
          "Freeze one site or the whole system: reject changes until a given time.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.THAW, "POST", CFG + "/thaw", _ADMINISTRATOR,
          holds.Thaw, holds.Holds, "releases.holds.verbs:thaw",
          "End a freeze early.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.UPGRADE, "POST", CFG + "/upgrade", _ADMINISTRATOR,
          upgrades.Upgrade, base.Applied, "releases.upgrades.upgrade:upgrade",
          "Roll out a stored version of Tiercast, or return to the previous version.",
          mutates=True, body=Body.SMALL, success=202, codes=_OF_CHANGE),
    Route(_V.UPGRADE_STATUS, "GET", CFG + "/upgrade", _VIEWER,
          upgrades.Look, upgrades.UpgradeView, "releases.upgrades.upgrade:status",
          "Get the version of the system, and that of each server."),
    Route(_V.UPGRADE_RELEASE, "POST", CFG + "/upgrade/release", _ADMINISTRATOR,
          upgrades.Look, upgrades.Release, "releases.artifacts.releases:get_install_release",
          "Get the version that new servers install. The coordinator's own version is stored first if necessary.",
          mutates=True, body=Body.IGNORED, codes=("not_found",)),
    Route(_V.DOWNGRADE, "GET", CFG + "/downgrade", _ADMINISTRATOR,
          compatibility.CheckDowngrade, compatibility.Downgrade, "releases.upgrades.downgrade:find_obstacles",
          "List what stands in the way of a downgrade to an earlier version.", query=("release",)),
    Route(_V.MIGRATION, "GET", CFG + "/migration", _VIEWER,
          migration.Look, migration.MigrationView, "releases.rollout.reports.views:poll_migration",
          "Get the current or most recent migration, optionally waiting for it to change.",
          codes=("not_found",), cached=True),
    Route(_V.MIGRATE, "POST", CFG + "/migration/{act}", _ADMINISTRATOR,
          migration.Act, migration.MigrationView, "releases.rollout.steering:steer_migration",
          "Pause, resume, retry or cancel the migration in progress.",
          mutates=True, body=Body.IGNORED, query=("id",), codes=("not_found", "conflict", "refused")),
    Route(_V.SECRETS, "GET", ADMIN + "/secrets", _VIEWER,
          secrets.Query, secrets.Listing, "secrets.usage:list_secrets",
          "List secrets and their versions, without values."),
    Route(_V.SECRET_STATUS, "GET", ADMIN + "/secrets/status", _VIEWER,
          secrets.Query, secrets.Status, "settings.secret_programs:status",
          "Report which roles and programs use which version of each secret."),
    Route(_V.SECRET_PUT, "POST", ADMIN + "/secrets", _OPERATOR,
          secrets.Put, secrets.Stored, "releases.secret_changes.secret_verbs:put",
          "Set the value of a secret. If roles use the secret, the new value is rolled out. An operator's token needs "
          "a `secrets` scope.",
          mutates=True, body=Body.VALUES, secret=True, codes=("invalid", *_OF_CHANGE)),
    Route(_V.SECRET_ROTATE, "POST", ADMIN + "/secrets/rotate", _OPERATOR,
          secrets.Rotate, secrets.Rotated, "releases.secret_changes.secret_rotation:rotate",
          "Give the matching secrets new generated values, and roll the values out as one revision. An operator's "
          "token needs a `secrets` scope.",
          mutates=True, body=Body.SMALL, codes=("invalid", *_OF_CHANGE)),
    Route(_V.SECRET_APPLY, "POST", ADMIN + "/secrets/apply", _OPERATOR,
          secrets.ApplyFolder, secrets.FolderApplied, "releases.secret_changes.folder_secrets:apply",
          "Set the secrets of a folder of settings in one transaction, if its running readers can get them. An "
          "operator's token needs a `secrets` scope.",
          mutates=True, body=Body.VALUES, secret=True, codes=("invalid", *_OF_CHANGE)),
    Route(_V.SECRET_REMOVE, "POST", ADMIN + "/secrets/remove", _OPERATOR,
          secrets.Remove, secrets.Removed, "releases.secret_changes.secret_verbs:remove",
          "Delete a secret that no role uses. An operator's token needs a `secrets` scope.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.SECRET_REVEAL, "POST", ADMIN + "/secrets/reveal", _ADMINISTRATOR,
          secrets.Reveal, secrets.Value, "releases.secret_changes.secret_verbs:reveal",
          "Return the value of a secret, and record the access in the audit log.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.REVEAL_FOLDER, "POST", ADMIN + "/secrets/read", _ADMINISTRATOR,
          secrets.ReadFolder, secrets.Folder, "secrets.reading:read_folder",
          "Return the values of the secrets in a folder, and record the access in the audit log. A token with the "
          "scope `reveal:PREFIX` needs no particular role.",
          body=Body.SMALL, codes=("not_found", "too_large"), granted_by_scope=True),
    Route(_V.ADOPT, "POST", CFG + "/recovery/adopt", _ADMINISTRATOR,
          backups.Decide, base.Applied, "releases.recovery.newer_sites:adopt",
          "Apply the newest revision that a site has kept from before a recovery.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused", "conflict", "unreachable")),
    Route(_V.OVERWRITE, "POST", CFG + "/recovery/overwrite", _ADMINISTRATOR,
          backups.Decide, backups.Overwritten, "releases.recovery.newer_sites:overwrite",
          "Send the active revision to the sites that have kept a newer revision from before a recovery.",
          mutates=True, body=Body.SMALL, codes=("not_found", "conflict")),
    Route(_V.BACKUP_BEGIN, "POST", ADMIN + "/backups", _ADMINISTRATOR,
          backups.Begin, backups.Begun, "releases.backup.export:begin",
          "Start a backup: take a snapshot of the store, and return the private keys and the list of artifacts.",
          mutates=True, granted_by_scope=True, body=Body.SMALL),
    Route(_V.BACKUP_READ, "POST", ADMIN + "/backups/read", _ADMINISTRATOR,
          backups.Read, backups.Chunk, "releases.backup.export:read_chunk",
          "Download one chunk of the snapshot or of an artifact of a backup in progress.",
          mutates=True, frequent=True, granted_by_scope=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.BACKUP_FINISH, "POST", ADMIN + "/backups/finish", _ADMINISTRATOR,
          backups.Finish, backups.LastBackup, "releases.backup.export:finish",
          "Record that the archive of a backup has been written completely.",
          mutates=True, granted_by_scope=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.EXEC_TARGETS, "POST", ADMIN + "/exec/targets", _ADMINISTRATOR,
          remote.Select, remote.Targets, "programs.remote.verbs:targets",
          "List the servers that the selectors match, each with the user that commands run as.",
          granted_by_scope=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.EXEC_START, "POST", ADMIN + "/exec/start", _ADMINISTRATOR,
          remote.Start, remote.Sessions, "programs.remote.verbs:start",
          "Start a command on servers. The command runs only as long as the caller keeps reading from it.",
          mutates=True, granted_by_scope=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.EXEC_OPEN, "POST", ADMIN + "/exec/open", _ADMINISTRATOR,
          remote.Open, remote.Sessions, "programs.remote.verbs:open_file",
          "Start reading a file from the state directory of a role.",
          mutates=True, granted_by_scope=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.EXEC_READ, "POST", ADMIN + "/exec/read", _ADMINISTRATOR,
          remote.Read, remote.Sessions, "programs.remote.verbs:read_sessions",
          "Return the next data and the state of started commands or of an opened file, or stop them.",
          mutates=True, frequent=True, granted_by_scope=True, body=Body.SMALL),
    Route(_V.EXEC_INPUT, "POST", ADMIN + "/exec/input", _ADMINISTRATOR,
          remote.Input, remote.Typed, "programs.remote.verbs:send_keystrokes",
          "Send keystrokes and the terminal's size to a command that has a terminal.",
          mutates=True, frequent=True, secret=True, granted_by_scope=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.EXEC_PUT, "POST", ADMIN + "/exec/put", _ADMINISTRATOR,
          remote.Put, remote.Sessions, "programs.remote.verbs:put_file",
          "Start or resume writing a file to the state directory of a role.",
          mutates=True, granted_by_scope=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.EXEC_CONNECT, "POST", ADMIN + "/exec/connect", _ADMINISTRATOR,
          remote.Connect, remote.Sessions, "programs.remote.verbs:connect",
          "Open a connection to a port of a server.",
          mutates=True, granted_by_scope=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.EXEC_SEND, "POST", ADMIN + "/exec/send", _ADMINISTRATOR,
          remote.Send, remote.Sent, "programs.remote.verbs:send",
          "Send input to started commands, to a file or to a connection.",
          mutates=True, frequent=True, secret=True, granted_by_scope=True, body=Body.VALUES),
    Route(_V.ARTIFACTS, "GET", ADMIN + "/artifacts", _VIEWER,
          artifacts.ListArtifacts, artifacts.Artifacts, "releases.artifacts.verbs:list_artifacts",
          "List the artifacts, each with the number of roles that run it."),
    Route(_V.ARTIFACT_STATUS, "GET", ADMIN + "/artifacts/status", _VIEWER,
          artifacts.Named, artifacts.ArtifactStatus, "releases.artifacts.verbs:status",
          "Show where an artifact runs, and the progress of its downloads.", codes=("not_found",)),
    Route(_V.ARTIFACT_UPLOAD, "POST", ADMIN + "/artifacts/uploads", _OPERATOR,
          artifacts.UploadPart, artifacts.Received, "releases.artifacts.uploads:upload",
          "Upload one chunk of a packed (compressed) artifact.", mutates=True, frequent=True, body=Body.VALUES),
    Route(_V.ARTIFACT_PUT, "POST", ADMIN + "/artifacts", _OPERATOR,
          artifacts.Put, artifacts.Stored, "releases.artifacts.uploads:put",
          "Verify and replicate an uploaded artifact, and give it a name. Repeat the request until the "
          "state is `stored`.",
          mutates=True, body=Body.SMALL, codes=("conflict",)),
    Route(_V.ARTIFACT_DOWNLOAD, "GET", ADMIN + "/artifacts/content", _OPERATOR,
          artifacts.Download, artifacts.Content, "releases.artifacts.verbs:download",
          "Download one chunk of a packed (compressed) artifact.", codes=("not_found", "no_space")),
    Route(_V.ARTIFACT_REMOVE, "POST", ADMIN + "/artifacts/remove", _ADMINISTRATOR,
          artifacts.Named, artifacts.Artifact, "releases.artifacts.verbs:remove",
          "Remove an artifact that is not in use.", mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
)
# fmt: on

BY_VERB: Mapping[base.Verb, Route] = {route.verb: route for route in reversed(ROUTES)}
"""The route of each API operation. If an operation has several routes, the first route is used."""

OPEN = {
    "/": "The web UI for browsers, or a short guide for other clients.",
    "/livez": "Check whether this process is running.",
    "/readyz": "Check whether this web role is connected to a coordinator.",
    "/metrics": "Get Prometheus metrics of this web server and, with a token, of the system.",
    "/api/openapi.json": "The OpenAPI document.",
}
"""The paths that the web server handles itself. They need no token and reveal nothing about the system."""


class PageRoute(msgspec.Struct, frozen=True):
    """A route of the web UI, which the web server handles itself. The coordinator only sees the session's token."""

    permission: Permission
    summary: str
    success: int = 200
    codes: tuple[str, ...] = ()
    """The error codes that this route can return in addition to the common ones."""

    @property
    def problems(self) -> tuple[str, ...]:
        return (*_EVERYWHERE, *self.codes)


PAGES = {
    ("GET", "/metrics/servers"): PageRoute(
        _VIEWER, "List the servers as scrape targets for Prometheus' `http_sd_configs`."
    ),
    ("GET", "/pages/{name}"): PageRoute(_ANYONE, "Get a file of the web UI.", codes=("not_found",)),
    ("GET", "/docs"): PageRoute(_ANYONE, "Redirect to the manual.", 308),
    ("GET", "/docs/{page}"): PageRoute(
        _ANYONE, "Get a page of the manual, if Tiercast was installed from a release.", codes=("not_found",)
    ),
    ("GET", sso.CALLBACK): PageRoute(
        _ANYONE,
        "Get the web UI. The identity provider redirects the browser to this path, and the web UI then "
        "finishes the login.",
    ),
    ("GET", "/session"): PageRoute(
        _VIEWER,
        "Get the session's account, and the anti-forgery token that the web UI must send with every request that "
        "changes something.",
    ),
    ("POST", "/session"): PageRoute(
        _ANYONE,
        "Start a browser session with a name and password, with the code of a login link, or through single sign-on.",
        204,
        ("too_large", "media_type", "slow", "unknown_outcome", *_OF_PROVIDER),
    ),
    ("DELETE", "/session"): PageRoute(_VIEWER, "End the browser session.", 204, ("refused", "unknown_outcome")),
    ("POST", "/session/link"): PageRoute(
        _VIEWER, "Create a one-time code that logs a browser in with the caller's token.", 201
    ),
}
