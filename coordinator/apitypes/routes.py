"""The verbs of the API, one row each: MIC's dispatch and permissions, the HTTP routes and the OpenAPI document come
from this table.

A handler is named as `module:function` below `coordinator.mic` and imported by MIC alone, so that a web server and
the command line stay small. Law: every HTTP endpoint is in this table; only MIC checks permissions.
"""

import enum
import re
from collections.abc import Mapping

import msgspec

from coordinator import limits
from coordinator.apitypes import (
    artifacts,
    base,
    bundles,
    compatibility,
    holds,
    jobs,
    kv,
    migration,
    people,
    prepare,
    programs,
    secrets,
    servers,
    stages,
    traces,
    views,
)

ADMIN = "/api/admin/v1"
CFG = f"{ADMIN}/cfg"
KV = f"{ADMIN}/kv"
MONITOR = "/api/monitor/v1"
_IN_PATH = re.compile(r"\{(\w+)\}")
_OF_REQUEST = ("",)


class Permission(enum.StrEnum):
    """The least role that may use a verb; each includes the one before."""

    ANYONE = "anyone"
    """Without a token."""
    VIEWER = "viewer"
    OPERATOR = "operator"
    ADMINISTRATOR = "administrator"


class Body(enum.Enum):
    """The body that a request may have over HTTP, and its maximum size."""

    NONE = (0, False)
    IGNORED = (64 * 1024, False)
    """The path has all parameters."""
    SMALL = (64 * 1024, True)  # many times the size of a certificate request or a message
    VALUES = (limits.KV_TXN_BYTES * 2, True)  # as base64, with keys and numbers
    DOMAIN = (limits.DOMAIN_FILE_BYTES, True)
    DOCUMENT = (limits.HTTP_BODY_BYTES, True)
    """A request in JSON, or the document itself."""

    @property
    def size_bytes(self) -> int:
        return self.value[0]

    @property
    def read(self) -> bool:
        return self.value[1]


class Route(msgspec.Struct, frozen=True):
    """One verb at one path."""

    verb: base.Verb
    method: str
    path: str
    permission: Permission
    request: type[msgspec.Struct]
    answer: type[msgspec.Struct]
    handler: str
    """`module:function` below `coordinator.mic`; takes a request context, a `Caller` and the request, and returns the
    answer.
    """
    summary: str
    mutates: bool = False
    """It changes something: it is audited, refused while the store needs recovery, and after a lost answer its
    outcome is unknown.
    """
    body: Body = Body.NONE
    body_type: type[msgspec.Struct] | None = None
    """The type of the body, where the path provides the other fields of the request."""
    query: tuple[str, ...] = _OF_REQUEST
    """Query parameters; for GET, by default all fields of the request that are not in the path."""
    aliases: Mapping[str, str] = {}
    """Names of fields in path or query, where they differ."""
    page: int = 0
    """Maximum number of entries in one answer."""
    success: int = 200
    codes: tuple[str, ...] = ()
    """Problem codes besides those of every route, of its body and of a change."""
    cached: bool = False
    """While no MIC answers, the last answer to the same request of the same caller is returned again, with its age."""
    streams: bool = False
    """It answers with a stream of events."""
    other_domains: bool = False
    """Accounts of other domains than the master domain may use it too; the handler shows them only their own domain."""
    any_scope: bool = False
    """Every token may use it, whatever its scopes."""
    from_servers: bool = False
    """Every server may forward it, not only web servers."""
    secret: bool = False
    """The request contains a secret: its digest is not kept either, because the secret could be guessed from it."""
    frequent: bool = False
    """Used so often that only refusals for lack of permission are audited."""

    def __post_init__(self) -> None:
        if self.query == _OF_REQUEST:
            result = self._parameters() if self.method == "GET" else ()
            msgspec.structs.force_setattr(self, "query", result)

    def _parameters(self) -> tuple[str, ...]:
        named = {field: name for name, field in self.aliases.items()} | {"wait_s": "wait"}
        names = [named.get(field, field) for field in self.request.__struct_fields__]
        return tuple(name for name in names if name not in self.path_parameters)

    @property
    def path_parameters(self) -> tuple[str, ...]:
        return tuple(_IN_PATH.findall(self.path))

    @property
    def problems(self) -> tuple[str, ...]:
        """Problem codes of its answers."""
        body = ("too_large", "media_type", "slow") if self.body is not Body.NONE else ()
        document = ("invalid",) if self.body is Body.DOCUMENT else ()
        change = ("unknown_outcome", "no_space") if self.mutates else ()
        return tuple(dict.fromkeys((*_EVERYWHERE, *body, *document, *self.codes, *change)))


_EVERYWHERE = ("syntax", "usage", "unauthenticated", "not_allowed", "busy", "no_quorum", "no_coordinator",
            "needs_recovery", "timed_out", "internal")  # fmt: skip
_OF_CHANGE = ("conflict", "precondition", "refused", "reused_key", "not_found")
_V = base.Verb
_ANYONE, _VIEWER, _OPERATOR, _ADMINISTRATOR = Permission

# fmt: off
ROUTES = (
    Route(_V.UPLOAD, "POST", CFG + "/revisions", _OPERATOR,
          base.Upload, base.Uploaded, "config.drafts:upload",
          "Save a document as a draft; nothing becomes active.",
          mutates=True, body=Body.DOCUMENT, query=("name", "message"), success=201, codes=("reused_key",)),
    Route(_V.VALIDATE, "POST", CFG + "/validate", _OPERATOR,
          base.Validate, base.Validated, "config.drafts:validate",
          "All findings of a document; nothing is stored.",
          body=Body.DOCUMENT, query=("name",)),
    Route(_V.PLAN, "POST", CFG + "/plan", _OPERATOR,
          base.Plan, base.Planned, "rollout.submit:plan",
          "The changes that applying a document would make, and whether the rules allow them.",
          body=Body.DOCUMENT, query=("name", "full"), codes=("not_found", "conflict")),
    Route(_V.APPLY, "POST", CFG + "/apply", _ADMINISTRATOR,
          base.Apply, base.Applied, "rollout.submit:apply",
          "Make a document the active revision; 202 with the rollout's location, 200 if nothing changes.",
          mutates=True, body=Body.DOCUMENT, query=("name", "message", "dry_run", "if_revision", "allow_removals"),
          success=202, codes=_OF_CHANGE),
    Route(_V.ROLLBACK, "POST", CFG + "/rollback", _ADMINISTRATOR,
          base.Rollback, base.Applied, "rollout.submit:rollback",
          "A new revision equal to an old one, through the same plan.",
          mutates=True, body=Body.SMALL, success=202, codes=("invalid", *_OF_CHANGE)),
    Route(_V.ENROLL, "POST", ADMIN + "/servers", _ADMINISTRATOR,
          base.Enroll, base.Enrolled, "servers.enroll:enroll",
          "Issue the identity of a server; it is parked until a revision names it.",
          mutates=True, body=Body.SMALL, success=201, codes=("conflict",), from_servers=True),
    Route(_V.ROLLOUT, "GET", CFG + "/rollouts/{rollout}", _VIEWER,
          base.WaitRollout, base.RolloutView, "views.status:rollout",
          "The state of a rollout; waits until its index is above the given one.",
          codes=("not_found",), cached=True),
    Route(_V.TRACE, "GET", CFG + "/rollouts/{rollout}/trace", _VIEWER,
          traces.Trace, traces.TraceView, "monitoring.rollout_trace:trace",
          "Where the time of a rollout went: of each tier, and of the server that everything waited for.",
          codes=("not_found",)),
    Route(_V.STATUS, "GET", CFG + "/status", _VIEWER,
          base.Status, base.StatusView, "views.restricted_status:status",
          "The whole system, rolled up by site.",
          codes=("not_found",), cached=True, other_domains=True),
    Route(_V.DESCRIBE, "GET", CFG + "/servers/{server}", _VIEWER,
          base.Describe, base.Described, "views.restricted_status:describe",
          "The nodes and roles that a server reports.",
          codes=("not_found", "unreachable"), other_domains=True),
    Route(_V.HISTORY, "GET", CFG + "/revisions", _VIEWER,
          base.History, base.HistoryView, "config.drafts:history",
          "Revisions, newest first, by page.",
          page=500, cached=True),
    Route(_V.SHOW, "GET", CFG + "/revisions/{revision}", _VIEWER,
          base.Show, base.Shown, "config.drafts:show",
          "One revision (a number, a draft, or active).",
          query=(), codes=("not_found",), cached=True),
    Route(_V.SHOW, "GET", CFG + "/revisions/{revision}/document", _VIEWER,
          base.Show, base.Shown, "config.drafts:show",
          "Its document as it was uploaded, comments kept.",
          query=(), codes=("not_found",), cached=True),
    Route(_V.SCHEMA, "GET", CFG + "/schema", _VIEWER,
          kv.Nothing, base.SchemaView, "config.drafts:schema",
          "JSON Schema of the document, with the parameters of every role type, for editors.",
          cached=True),
    Route(_V.WHOAMI, "GET", ADMIN + "/whoami", _VIEWER,
          kv.Nothing, base.Who, "config.drafts:whoami",
          "The person or program of the token.",
          cached=True, other_domains=True, any_scope=True),
    Route(_V.LINE_CREATE, "POST", ADMIN + "/tokens", _ADMINISTRATOR,
          servers.CreateLine, servers.LineMade, "servers.join:create",
          "Create a join line; its secret is shown only once.",
          mutates=True, body=Body.SMALL, success=201, codes=("conflict",)),
    Route(_V.LINES, "GET", ADMIN + "/tokens", _OPERATOR,
          servers.ListLines, servers.Lines, "servers.join:lines",
          "Join lines, newest first, without their secrets.",
          aliases={"all": "every"}),
    Route(_V.LINE_REVOKE, "POST", ADMIN + "/tokens/{token}/revoke", _ADMINISTRATOR,
          servers.RevokeLine, servers.LineView, "servers.join:revoke",
          "End a join line.",
          mutates=True, body=Body.IGNORED, aliases={"token": "id"}, codes=("conflict", "not_found")),
    Route(_V.ACCEPT, "POST", ADMIN + "/servers/{server}/accept", _ADMINISTRATOR,
          servers.Accept, servers.Seat, "servers.join:accept",
          "Give a name to a server that joined without one.",
          mutates=True, body=Body.SMALL, body_type=servers.Naming, codes=("conflict", "not_found")),
    Route(_V.EXPEL, "POST", ADMIN + "/servers/{server}/expel", _ADMINISTRATOR,
          servers.Expel, servers.Seat, "servers.expel:expel",
          "Revoke a server's identity at once and for good; its name is free afterwards.",
          mutates=True, body=Body.SMALL, body_type=servers.Expelling,
          codes=("conflict", "not_found", "refused")),
    Route(_V.KV_GET, "GET", KV + "/keys", _VIEWER,
          kv.Range, kv.Ranged, "kv.operations:get",
          "A key, or by page those that start with it, now or as of a revision of the store.",
          codes=("conflict", "too_large"), other_domains=True),
    Route(_V.KV_WATCH, "GET", KV + "/watch", _VIEWER,
          kv.Watch, kv.Watched, "kv.operations:watch",
          "Changes from a revision on, as soon as there is one.",
          codes=("too_large",), other_domains=True),
    Route(_V.KV_DELIVERY, "GET", KV + "/delivery", _VIEWER,
          kv.AwaitDelivery, kv.Delivery, "kv.delivery:wait",
          "Which servers have stored a change of a published key; waits until all reachable servers have.",
          codes=("too_large",)),
    Route(_V.KV_USAGE, "GET", KV + "/usage", _VIEWER,
          kv.Nothing, kv.Usage, "kv.operations:usage",
          "How much of their quota all keys take.",
          other_domains=True),
    Route(_V.KV_LEASES, "GET", KV + "/leases", _VIEWER,
          kv.Nothing, kv.Leases, "kv.leases:listed",
          "All leases, and what is left of each.",
          other_domains=True),
    Route(_V.KV_PUT, "POST", KV + "/put", _OPERATOR,
          kv.Put, kv.Done, "kv.operations:put",
          "Set a key.",
          mutates=True, body=Body.VALUES, codes=("not_found", "conflict", "reused_key"), other_domains=True,
          frequent=True),
    Route(_V.KV_DELETE, "POST", KV + "/delete", _OPERATOR,
          kv.Delete, kv.Done, "kv.operations:delete",
          "Delete a key, or all that start with it.",
          mutates=True, body=Body.SMALL, codes=("not_found", "conflict", "reused_key"), other_domains=True,
          frequent=True),
    Route(_V.KV_TXN, "POST", KV + "/txn", _OPERATOR,
          kv.Txn, kv.Done, "kv.operations:txn",
          "Several operations at one revision, under conditions.",
          mutates=True, body=Body.VALUES, codes=("not_found", "conflict", "reused_key"), other_domains=True,
          frequent=True),
    Route(_V.KV_GRANT, "POST", KV + "/leases", _OPERATOR,
          kv.Grant, kv.Lease, "kv.leases:grant",
          "A lease: keys put under it end with it.",
          mutates=True, body=Body.SMALL, success=201, other_domains=True, frequent=True),
    Route(_V.KV_KEEPALIVE, "POST", KV + "/leases/{lease}/keepalive", _OPERATOR,
          kv.LeaseAsked, kv.Lease, "kv.leases:keep_alive",
          "Renew a lease.",
          mutates=True, codes=("not_found",), other_domains=True, frequent=True),
    Route(_V.KV_REVOKE, "POST", KV + "/leases/{lease}/revoke", _OPERATOR,
          kv.LeaseAsked, kv.Ended, "kv.leases:revoke",
          "End a lease at once, with its keys.",
          mutates=True, codes=("not_found",), other_domains=True, frequent=True),
    Route(_V.DRAFTS, "GET", CFG + "/drafts", _VIEWER,
          views.Drafts, views.DraftsView, "config.drafts:drafts",
          "Drafts that are kept, newest first.",
          cached=True),
    Route(_V.SERVERS, "GET", CFG + "/servers", _VIEWER,
          views.Servers, views.ServersView, "views.lists:servers",
          "Servers by site and name, the parked ones last, by page.",
          page=1_000, cached=True, other_domains=True),
    Route(_V.NODES, "GET", CFG + "/nodes", _VIEWER,
          views.Nodes, views.NodesView, "views.lists:nodes",
          "Worker nodes of the active revision: counted by state, named by page.",
          page=1_000, cached=True, other_domains=True),
    Route(_V.ROLES, "GET", CFG + "/roles", _VIEWER,
          views.Roles, views.RolesView, "views.lists:roles",
          "Roles of the active revision: counted by type and state, named by page.",
          page=1_000, cached=True, other_domains=True),
    Route(_V.ROLE, "GET", CFG + "/roles/{role}", _VIEWER,
          programs.DescribeRole, programs.RoleDescribed, "programs.describe:describe",
          "A role, what its server says of it, and how its program ended the last times.",
          codes=("not_found",), other_domains=True),
    Route(_V.LOG, "GET", CFG + "/roles/{role}/logs", _OPERATOR,
          programs.ReadLog, programs.LogView, "programs.logs:read",
          "What the program of a role printed, by page; with `follow` and `wait` as soon as there is a new line.",
          codes=("not_found", "refused", "unreachable", "protocol")),
    Route(_V.RESTART, "POST", CFG + "/roles/{role}/restart", _OPERATOR,
          programs.Restart, programs.Restarted, "programs.restart:restart",
          "Stop a role and start it again with the parameters that it has; returns while it stops.",
          mutates=True, body=Body.IGNORED, codes=("not_found", "refused", "conflict", "unreachable", "protocol")),
    Route(_V.JOBS, "GET", CFG + "/jobs", _VIEWER,
          jobs.ListJobs, jobs.JobsView, "jobs.listing:listed",
          "List the jobs with their last and next runs, by page.",
          page=1000, codes=("not_found",), other_domains=True),
    Route(_V.JOB_START, "POST", CFG + "/jobs/runs", _OPERATOR,
          jobs.StartRuns, jobs.RunsView, "jobs.runs:start",
          "Start one run of each job, or queue it for an offline server. Returns without waiting for the runs.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.JOB_RESULTS, "POST", CFG + "/jobs/results", _OPERATOR,
          jobs.ReadRuns, jobs.RunsView, "jobs.runs:results",
          "Return the state, exit code and output of requested runs.",
          body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.BUNDLE, "POST", CFG + "/bundles", _ADMINISTRATOR,
          bundles.CreateBundle, bundles.BundleView, "servers.bundles:create",
          "Sign the active revision, with its encrypted secrets, for a site that is served by file.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.RECEIPT, "POST", CFG + "/bundles/receipts", _OPERATOR,
          bundles.SubmitReceipt, bundles.ReceiptView, "servers.bundles:take_receipt",
          "Record the acks in the receipt of an imported bundle.",
          mutates=True, body=Body.VALUES, codes=("refused",)),
    Route(_V.SWITCHOVER, "POST", CFG + "/groups/{group}/switchover", _OPERATOR,
          programs.Switchover, programs.Switching, "programs.switchover:switch",
          "Make a standby the active instance of its group; returns while the present one is stopped.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused", "conflict")),
    Route(_V.DIFF, "POST", CFG + "/diff", _OPERATOR,
          views.Diff, views.Differs, "views.events:differ",
          "What differs between two documents; the active revision where none is named.",
          body=Body.DOCUMENT, codes=("not_found",)),
    Route(_V.EVENTS, "GET", CFG + "/events", _VIEWER,
          views.Events, views.Event, "views.events:events",
          "Events as a server-sent event stream; resumes after Last-Event-ID, or sends `reset` where that event is not kept.",
          query=("after",), streams=True),
    Route(_V.PAST_EVENTS, "GET", CFG + "/past-events", _VIEWER,
          views.PastEvents, views.PastEventsView, "views.past_events:past",
          "What has happened: revisions, how their rollouts ended, servers in trouble and out of it.",
          page=1_000),
    Route(_V.STATE, "GET", MONITOR + "/system/state", _VIEWER,
          views.State, views.StateView, "views.lists:state",
          "Deviations from the desired state only; an empty list means healthy.",
          page=1_000),
    Route(_V.METRICS, "GET", MONITOR + "/system/metrics", _VIEWER,
          views.Metrics, views.MetricsView, "monitoring.metrics:metrics",
          "Metrics of the system, or of one server, as data; `/metrics` has them as text.",
          codes=("not_found", "refused", "unreachable", "protocol")),
    Route(_V.LOGIN, "POST", ADMIN + "/login", _ANYONE,
          people.Login, people.Issued, "people.login:login",
          "Log in by name and password; returns a token.",
          mutates=True, body=Body.SMALL, success=201, other_domains=True, any_scope=True, secret=True),
    Route(_V.CLAIM, "POST", ADMIN + "/login/first", _ADMINISTRATOR,
          people.Claim, people.Issued, "people.login:claim",
          "Create the first account with the one-time secret of `server init`, which then expires.",
          mutates=True, body=Body.SMALL, success=201, codes=("conflict",), secret=True),
    Route(_V.LOGOUT, "POST", ADMIN + "/logout", _VIEWER,
          people.Logout, people.Done, "people.login:logout",
          "Revoke the token of the request.",
          mutates=True, codes=("refused",), other_domains=True, any_scope=True),
    Route(_V.PEOPLE, "GET", ADMIN + "/people", _VIEWER,
          people.ListPeople, people.PeopleView, "people.accounts:listed",
          "People and programs: all for the master domain, their own for others.",
          codes=("not_found",), other_domains=True),
    Route(_V.PERSON_ADD, "POST", ADMIN + "/people", _ADMINISTRATOR,
          people.AddPerson, people.Done, "people.accounts:add",
          "Add a person or a program.",
          mutates=True, body=Body.SMALL, success=201, codes=("not_found", "conflict"), other_domains=True,
          secret=True),
    Route(_V.PERSON_REMOVE, "DELETE", ADMIN + "/people/{domain}/{name}", _ADMINISTRATOR,
          people.RemovePerson, people.Done, "people.accounts:remove",
          "Remove a person with all their tokens; never the last administrator of the master domain.",
          mutates=True, codes=("not_found", "refused"), other_domains=True),
    Route(_V.PERSON_ROLE, "POST", ADMIN + "/people/{domain}/{name}/role", _ADMINISTRATOR,
          people.SetRole, people.Done, "people.accounts:set_role",
          "Change a person's role; all their tokens follow.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused"), other_domains=True),
    Route(_V.PERSON_PASSWORD, "POST", ADMIN + "/people/{domain}/{name}/password", _VIEWER,
          people.SetPassword, people.Done, "people.accounts:set_password",
          "Set one's own password by the present one, or, as an administrator, another's.",
          mutates=True, body=Body.SMALL, codes=("not_found",), other_domains=True, secret=True),
    Route(_V.TOKENS, "GET", ADMIN + "/access/tokens", _ADMINISTRATOR,
          people.ListTokens, people.TokensView, "people.tokens:listed",
          "Tokens without their secrets.",
          aliases={"person": "name"}, codes=("not_found",), other_domains=True),
    Route(_V.TOKEN_CREATE, "POST", ADMIN + "/access/tokens", _ADMINISTRATOR,
          people.CreateToken, people.Issued, "people.tokens:create",
          "Create a token for a person or program, with an expiry and optional scopes; shown once.",
          mutates=True, body=Body.SMALL, success=201, codes=("not_found", "refused"), other_domains=True),
    Route(_V.TOKEN_RENEW, "POST", ADMIN + "/access/tokens/renew", _VIEWER,
          people.RenewToken, people.Renewed, "people.program_certificates:renew",
          "A longer life for the token that asks, and another certificate for its program.",
          mutates=True, body=Body.SMALL, codes=("refused",), other_domains=True, any_scope=True),
    Route(_V.TOKEN_REVOKE, "DELETE", ADMIN + "/access/tokens/{token}", _ADMINISTRATOR,
          people.RevokeToken, people.Done, "people.tokens:revoke",
          "End a token at once.",
          mutates=True, codes=("not_found", "refused"), other_domains=True),
    Route(_V.DOMAINS, "GET", ADMIN + "/domains", _VIEWER,
          people.ListDomains, people.DomainsView, "people.domains:listed",
          "Domains with their sites, number of accounts, and entities attached to roles.",
          other_domains=True),
    Route(_V.ATTACH, "POST", ADMIN + "/domains/{domain}/entities", _ADMINISTRATOR,
          people.Attach, people.Done, "people.domains:attach",
          "Attach an entity of the domain to a role, which then stays on its server (D7).",
          mutates=True, body=Body.SMALL, codes=("not_found",), other_domains=True),
    Route(_V.DETACH, "DELETE", ADMIN + "/domains/{domain}/entities/{entity}", _ADMINISTRATOR,
          people.Detach, people.Done, "people.domains:detach",
          "Detach an entity of the domain from its role.",
          mutates=True, aliases={"entity": "name"}, codes=("not_found",), other_domains=True),
    Route(_V.DOMAIN_EXPORT, "POST", ADMIN + "/domains/{domain}/export", _ADMINISTRATOR,
          people.ExportDomain, people.Carried, "people.domain_export:export",
          "Export accounts with their password hashes, and entities; no tokens.",
          mutates=True, codes=("not_found",), other_domains=True),
    Route(_V.DOMAIN_IMPORT, "POST", ADMIN + "/domains/{domain}/import", _ADMINISTRATOR,
          people.ImportDomain, people.Imported, "people.domain_export:take",
          "Import an exported domain.",
          mutates=True, body=Body.DOMAIN, codes=("not_found", "conflict", "refused"), other_domains=True,
          secret=True),
    Route(_V.AUDIT, "GET", ADMIN + "/audit", _ADMINISTRATOR,
          people.ListAudit, people.AuditPage, "people.audit_query:listed",
          "Show changes and refused requests; by page."),
    Route(_V.PREPARE, "POST", CFG + "/prepare", _ADMINISTRATOR,
          base.Apply, prepare.Prepared, "rollout.submit:prepare",
          "Distribute a document to every reachable server and check it there, without running it.",
          mutates=True, body=Body.DOCUMENT, query=("name", "message", "dry_run", "if_revision", "allow_removals"),
          codes=_OF_CHANGE),
    Route(_V.WITHDRAW, "POST", CFG + "/withdraw", _ADMINISTRATOR,
          prepare.Withdraw, prepare.Withdrawn, "rollout.steering:withdraw",
          "Withdraw the prepared revision.",
          mutates=True, body=Body.SMALL, codes=("not_found", "conflict", "reused_key")),
    Route(_V.PREPARED, "GET", CFG + "/prepared", _VIEWER,
          prepare.Look, prepare.PreparedView, "rollout.views:look_at_prepared",
          "The progress of the prepared revision, and the problems found.",
          codes=("not_found",)),
    Route(_V.STAGES, "GET", CFG + "/stages", _VIEWER,
          stages.Look, stages.StagesView, "rollout.views:look",
          "Return the most recent staged rollout, or with `any_kind` the current rollout of any kind. Supports long polling.",
          codes=("not_found",)),
    Route(_V.STEER, "POST", CFG + "/stages/{action}", _ADMINISTRATOR,
          stages.Steer, stages.StagesView, "rollout.steering:steer",
          "Pause, resume, retry or abort a rollout, or skip what it is waiting for.",
          mutates=True, body=Body.SMALL, body_type=stages.Steering, codes=("not_found", "conflict", "refused")),
    Route(_V.CONFIRM, "POST", CFG + "/confirm", _ADMINISTRATOR,
          stages.Confirm, stages.Trial, "rollout.steering:confirm",
          "Keep a revision that needs a confirmation.",
          mutates=True, body=Body.SMALL, codes=("not_found", "conflict")),
    Route(_V.HOLDS, "GET", CFG + "/holds", _VIEWER,
          holds.ListHolds, holds.Holds, "holds.verbs:listed",
          "Servers and sites in maintenance, and freezes."),
    Route(_V.MAINTAIN, "POST", CFG + "/maintenance", _OPERATOR,
          holds.Maintain, holds.Holds, "holds.verbs:maintain",
          "Begin the maintenance of servers and sites: they count as absent, and never as failed.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.END_MAINTENANCE, "POST", CFG + "/maintenance/end", _OPERATOR,
          holds.EndMaintenance, holds.Holds, "holds.verbs:end_maintenance",
          "End it before its time.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.FREEZE, "POST", CFG + "/freeze", _ADMINISTRATOR,
          holds.Freeze, holds.Holds, "holds.verbs:freeze",
          "Refuse changes, of one site or of everything, until a moment.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.THAW, "POST", CFG + "/thaw", _ADMINISTRATOR,
          holds.Thaw, holds.Holds, "holds.verbs:thaw",
          "End a freeze before its time.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.COMPATIBILITY, "POST", CFG + "/compatibility", _ADMINISTRATOR,
          compatibility.SetCompatibility, compatibility.CompatibilitySet, "compatibility_mode:switch",
          "Turn the compatibility mode for release 0.1.0 off or on.",
          mutates=True, body=Body.SMALL, codes=("refused",)),
    Route(_V.MIGRATION, "GET", CFG + "/migration", _VIEWER,
          migration.Look, migration.MigrationView, "rollout.views:look_at_migration",
          "The change in several steps that is under way, or the last one; waits until its index is above the given one.",
          codes=("not_found",), cached=True),
    Route(_V.MIGRATE, "POST", CFG + "/migration/{act}", _ADMINISTRATOR,
          migration.Act, migration.MigrationView, "rollout.steering:steer_migration",
          "Pause, resume, retry or cancel the migration that is under way.",
          mutates=True, body=Body.IGNORED, query=("id",), codes=("not_found", "conflict", "refused")),
    Route(_V.SECRETS, "GET", ADMIN + "/secrets", _VIEWER,
          secrets.Query, secrets.Listing, "secrets.usage:listed",
          "List secrets and their versions, without values."),
    Route(_V.SECRET_STATUS, "GET", ADMIN + "/secrets/status", _VIEWER,
          secrets.Query, secrets.Status, "secrets.usage:status",
          "Report which role on which server uses which version of each secret."),
    Route(_V.SECRET_PUT, "POST", ADMIN + "/secrets", _OPERATOR,
          secrets.Put, secrets.Stored, "secret_verbs:put",
          "Set a secret, and roll it out if it is in use. An operator's token needs a `secrets` scope.",
          mutates=True, body=Body.VALUES, secret=True, codes=("invalid", *_OF_CHANGE)),
    Route(_V.SECRET_REMOVE, "POST", ADMIN + "/secrets/remove", _OPERATOR,
          secrets.Remove, secrets.Removed, "secret_verbs:remove",
          "Delete a secret that no role uses. An operator's token needs a `secrets` scope.",
          mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
    Route(_V.SECRET_REVEAL, "POST", ADMIN + "/secrets/reveal", _ADMINISTRATOR,
          secrets.Reveal, secrets.Value, "secret_verbs:reveal",
          "Return the value of a secret, and record that in the audit log.",
          mutates=True, body=Body.SMALL, codes=("not_found",)),
    Route(_V.ARTIFACTS, "GET", ADMIN + "/artifacts", _VIEWER,
          artifacts.ListArtifacts, artifacts.Artifacts, "artifacts.verbs:listed",
          "List the artifacts and the number of roles that run each."),
    Route(_V.ARTIFACT_STATUS, "GET", ADMIN + "/artifacts/status", _VIEWER,
          artifacts.Named, artifacts.ArtifactStatus, "artifacts.verbs:status",
          "Show where an artifact runs and how far its downloads have come.", codes=("not_found",)),
    Route(_V.ARTIFACT_UPLOAD, "POST", ADMIN + "/artifacts/uploads", _OPERATOR,
          artifacts.UploadPart, artifacts.Received, "artifacts.uploads:upload",
          "Upload a part of an artifact's pack.", mutates=True, frequent=True, body=Body.VALUES),
    Route(_V.ARTIFACT_PUT, "POST", ADMIN + "/artifacts", _OPERATOR,
          artifacts.Put, artifacts.Stored, "artifacts.uploads:put",
          "Verify and replicate an uploaded artifact, and give it a name. Repeat the request until the state is `stored`.",
          mutates=True, body=Body.SMALL, codes=("conflict",)),
    Route(_V.ARTIFACT_DOWNLOAD, "GET", ADMIN + "/artifacts/content", _OPERATOR,
          artifacts.Download, artifacts.Content, "artifacts.verbs:download",
          "Download a part of an artifact's pack.", codes=("not_found", "no_space")),
    Route(_V.ARTIFACT_REMOVE, "POST", ADMIN + "/artifacts/remove", _ADMINISTRATOR,
          artifacts.Named, artifacts.Artifact, "artifacts.verbs:remove",
          "Remove an artifact that is not in use.", mutates=True, body=Body.SMALL, codes=("not_found", "refused")),
)
# fmt: on

BY_VERB: Mapping[base.Verb, Route] = {route.verb: route for route in reversed(ROUTES)}
"""The first row of each verb, where one has several paths."""

OPEN = {
    "/": "Pages for a browser; for programs, where to go.",
    "/livez": "Whether this process answers.",
    "/readyz": "Whether there is a link to a coordinator.",
    "/metrics": "Metrics for Prometheus: of this web server, and with a token of the system.",
    "/api/openapi.json": "The OpenAPI document.",
}
"""Answered by the web server itself, without a token and without information about the system."""


class PageRoute(msgspec.Struct, frozen=True):
    """A route of the browser's pages. The web server itself answers it; MIC knows only the token of the session."""

    permission: Permission
    summary: str
    success: int = 200
    codes: tuple[str, ...] = ()
    """Problems besides those of every route."""

    @property
    def problems(self) -> tuple[str, ...]:
        return (*_EVERYWHERE, *self.codes)


PAGES = {
    ("GET", "/metrics/servers"): PageRoute(_VIEWER, "The servers as targets, for Prometheus' `http_sd_configs`."),
    ("GET", "/pages/{name}"): PageRoute(_ANYONE, "A file of the pages.", codes=("not_found",)),
    ("GET", "/session"): PageRoute(_VIEWER, "The person of the session, and the token that changes from pages carry."),
    ("POST", "/session"): PageRoute(
        _ANYONE, "Log a browser in, by name and password or by the code of a link.", 204,
        ("too_large", "media_type", "slow", "unknown_outcome"),
    ),
    ("DELETE", "/session"): PageRoute(_VIEWER, "Log a browser out.", 204, ("refused", "unknown_outcome")),
    ("POST", "/session/link"): PageRoute(_VIEWER, "A code that logs a browser in once, with the caller's token.", 201),
}  # fmt: skip
