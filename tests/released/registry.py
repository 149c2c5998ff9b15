"""Every stored or sent format: a name that never changes, and the type that decodes it.

A release's record `formats` refers to the names, so classes and modules may be renamed and moved. A test fails where a
type is encoded or decoded and not listed here.
"""

import importlib.metadata
import typing
from collections.abc import Iterator
from typing import Any, NamedTuple

from coordinator.accounts.pods import kubernetes
from coordinator.accounts.sso import provider, tickets
from coordinator.api.http import answer_cache, forwarding
from coordinator.api.requests import parameters
from coordinator.api.responses import headers
from coordinator.auth import accounts, login_limits, pods, sso
from coordinator.keys.outbox import failures as outbox_failures
from coordinator.keys.outbox import former_prefixes
from coordinator.keys.outbox import senders as outbox_senders
from coordinator.keyspace import owned_folders
from coordinator.keyspace.stages import record as staged_record
from coordinator.releases.artifacts import catalogue
from coordinator.releases.revisions import reverts
from coordinator.runtime.cluster import decision, exchange, member_list
from coordinator.runtime.store import control_socket, copies, engine, handover, receive
from coordinator.servers import https_terms
from coordinator.state import (
    alert_destinations,
    bootstrap,
    high_water_mark,
    job_history,
    job_table,
    join_tokens,
    key_history,
    moves,
    records,
    removed_names,
    rollout_store,
    rollout_summaries,
    secret_index,
    token_table,
)
from coordinator.status.problems import deferrals, outbox
from coordinator.status.problems import register as problem_register
from coordinator.store import commands, image, port
from coordinator.store.backends.etcd import history_marks, restores
from coordinator.store.backends.etcd import keys as etcd_keys
from coordinator.store.backends.etcd import messages as etcd_messages
from coordinator.store.backends.raft import log, transport
from coordinator.store.backends.raft import messages as raft
from coordinator.store.backends.raft.disk import journal, snapshot
from nodeagent.basedrole import events as node_events
from nodeagent.main import leave_system
from nodeagent.roles.jobs import job_role
from nodeagent.roles.programs import data_watch, settings_feed
from nodeagent.servershell.local import local_view, view_socket
from nodeagent.servershell.monitoring import role_metrics
from nodeagent.servershell.old_data import program_data
from nodeagent.servershell.restarts import peer_replicas, settings_turns
from nodeagent.servershell.services import service_stream
from nodeagent.servershell.standbys import failover, promotion, votes
from nodeagent.servershell.upgrades import upgrade
from nodeagent.supervision import (
    active_state,
    instance_data,
    job_folder,
    ready_marks,
    renewals,
    saved_settings,
    server_time,
    spec,
)
from tiercast import operations as client_operations
from tiercast.api import (
    backups,
    base,
    binary_items,
    exec_messages,
    job_messages,
    kv,
    machine_facts,
    measurements,
    people,
    program_messages,
    routes,
    service_messages,
    sessions,
    site_values,
    stages,
    views,
)
from tiercast.api import frames as direct_frames
from tiercast.common import settings
from tiercast.connection import address_cache, api_client, contexts, https
from tiercast.settings import cache_file
from tiercast_cli.accounts import domains
from tiercast_cli.console.output import key_lines
from tiercast_cli.keys import kv_copy, kv_dumps
from tiercast_cli.local.agent import clean
from tiercast_cli.local.coordinator import key_backup
from tiercast_cli.releases import plan, plan_file, review
from tiercast_cli.servers import enroll
from tiercast_core import effects
from tiercast_core.artifacts import manifest, pack, retention, worker
from tiercast_core.artifacts import messages as artifact_messages
from tiercast_core.artifacts import release as artifact_release
from tiercast_core.document import active_references, model, receivers, standby
from tiercast_core.document.changes import change_summary, removal_guard
from tiercast_core.document.compiler import source
from tiercast_core.hop import bundle_forwarder, ledger, restore_guard
from tiercast_core.host import backup_archive, machine_record
from tiercast_core.propagation import bundles, holdings, interim, needs, revision_package, stopwatch
from tiercast_core.propagation.child import prepared_body
from tiercast_core.propagation.failover import records as failover_records
from tiercast_core.propagation.keys import messages as key_messages
from tiercast_core.propagation.keys import reader_table, site_table, trials
from tiercast_core.propagation.keys import records as key_records
from tiercast_core.propagation.outbox import messages as outbox_messages
from tiercast_core.propagation.parent import restart_permits
from tiercast_core.propagation.protocol import (
    activity,
    api_clients,
    effective,
    exec_orders,
    join_messages,
    objects,
    orders,
    port_messages,
    server_status,
)
from tiercast_core.propagation.protocol import messages as protocol_messages
from tiercast_core.support import format_number
from tiercast_core.trust import (
    authority,
    certificate_renewal,
    passphrases,
    sealing,
    secret_transfer,
    signing,
    statements,
)


class Format(NamedTuple):
    name: str
    type: Any
    codec: str = "msgpack"
    decoded: bool = True
    """False where the product only encodes it."""
    extensible: bool = False
    """Released readers ignore unknown fields of it, so fields may be added at any time."""


def formats() -> Iterator[Format]:
    """All of them."""
    yield from _tagged("frame", protocol_messages.AnyFrame)
    yield from _tagged("direct frame", direct_frames.FromClient | direct_frames.FromServer)
    yield from _tagged("raft message", raft.Frame)
    yield from _tagged("store command", commands.Command)
    yield from _tagged("snapshot chunk", image._Chunk)
    yield from _tagged("store copy", copies.Frame)
    yield from _tagged("artifact message", artifact_messages.Request | artifact_messages.Response)
    yield from (Format(name, type_) for name, type_ in _MSGPACK.items())
    yield from (Format(name, type_, "json") for name, type_ in _JSON.items())
    yield from (Format(name, type_, "json", decoded=False, extensible=True) for name, type_ in _RESPONSES.items())
    for route in routes.ROUTES:
        yield Format(f"request {route.verb.value}", route.request, "json")
        yield Format(f"body of {route.method} {route.path}", route.body_type or route.request, "json")
    for role in importlib.metadata.entry_points(group="nodeagent.roles"):
        yield Format(f"parameters of {role.name}", role.load().params, "json")
    given = {route.verb.value: route.answer for route in routes.ROUTES}
    yield from (Format(f"answer {verb}", type_, "json", extensible=True) for verb, type_ in given.items())


def _tagged(name: str, union: Any) -> Iterator[Format]:
    """Each member of a union, named by its tag."""
    for one in typing.get_args(union):
        yield Format(f"{name} {one.__struct_config__.tag}", one)


_MSGPACK: dict[str, Any] = {
    "fork request": effects.Command,
    "published keys head": key_messages.SiteKeyDigests,
    "published keys signed head": key_messages.SignedHead,
    "published keys hello": key_messages.Hello,
    "published keys update": key_messages.Update,
    "published keys ack": key_messages.Ack,
    "forwarded write": key_messages.Write,
    "forwarded write result": key_messages.Written,
    "published keys record": key_records.Record,
    "settings on trial at a server": trials.Stored,
    "outbox hello": outbox_messages.Hello,
    "outbox batch": outbox_messages.Batch,
    "outbox receipt": outbox_messages.Receipt,
    "outbox sender": outbox_senders.Record,
    "outbox failure": outbox_failures.Failure,
    "outbox templates": former_prefixes.Record,
    "sections of a folder": tuple[site_values.NewSection, ...],
    "site table of a folder": site_table.Stored,
    "staged change of a folder": staged_record.Record,
    "saved stages of a folder": owned_folders.Defaults,
    "folders that clients read": frozenset[str],
    "entry in a key's history": key_history.Entry,
    "version of a section in the history": key_history.SectionVersion,
    "deletion in the history of keys": key_history.Deletion,
    "horizon of the history of keys": key_history.Horizon,
    "cache of a program's settings": cache_file.Cached,
    "cache of a program's secrets": cache_file.CachedWithSecrets,
    "signed object": signing.Envelope,
    "trust": signing.TrustBody,
    "target": objects.Target,
    "record": objects.Record,
    "admission": objects.Admission,
    "fresh": objects.CoordinatorHeartbeat,
    "door greeting": join_messages.Greeting,
    "door request": join_messages.Request,
    "door request, relayed": join_messages.RelayedRequest,
    "door answer": join_messages.Answer,
    "leave request": join_messages.LeaveRequest,
    "renewal request": certificate_renewal.Request,
    "request for a secret": secret_transfer.Request,
    "piece of a secret": secret_transfer.SecretChunk,
    "secret": secret_index.Secret,
    "order": orders.Order,
    "decisions of active instances": activity.Decisions,
    "answer to decisions": activity.Answer,
    "reports of voters": tuple[failover_records.Report, ...],
    "request of a voter": failover.Request,
    "votes of a server": votes.StoredVotes,
    "value vote": failover_records.Vote,
    "order to run a command": exec_orders.RunCommand,
    "order to open a file": exec_orders.OpenFile,
    "order to read a session": exec_orders.ReadOutput,
    "order with keystrokes": exec_orders.TerminalInput,
    "order to write a file": exec_orders.Put,
    "order to connect to a port": exec_orders.ConnectToLocalPort,
    "order with input": exec_orders.Write,
    "accepted input of a session": exec_messages.InputStatus,
    "piece of a session": exec_messages.OutputChunk,
    "store order": orders.StoreOrder,
    "bundle": bundles.Bundle,
    "signed bundle": bundles.Signed,
    "statement of a server": statements.Statement,
    "receipt": bundles.Receipt,
    "job order": orders.JobOrder,
    "value job reports": job_table.Jobs,
    "value automatic reverts": tuple[reverts.Revert, ...],
    "value notice": outbox.Notice,
    "value deferred mail": deferrals.DeferredMail,
    "value alert destination": alert_destinations.Destination,
    "value open problem": problem_register.Entry,
    "value token use": token_table.TokenUse,
    "value machine facts": machine_facts.Reading,
    "value job history": job_history.Runs,
    "value queued runs": job_table.QueuedRequest,
    "store copy said": copies.CopyProgress,
    "artifact manifest": manifest.Manifest,
    "pack header": pack.Header,
    "pack block": pack.Block,
    "artifact task": worker.Task,
    "artifact task result": worker._Result,
    "call of ws": base.Call,
    "ledger head": ledger._StateFile,
    "ledger boot counter": int,
    "ledger trial": effective.ConfirmationStart,
    "ledger kept revision": effective.KeptRevision,
    "ledger retirements": bytes,
    "authority": authority.Authority,
    "renewed identity": tuple[bytes, bytes, bytes],
    "seed": bootstrap._SeedFile,
    "store members file": handover._File,
    "key backup": key_backup.Backup,
    "backup archive": backup_archive.Manifest,
    "holdings": holdings.RelayInventory,
    "interim revision for a relay": interim.Delivery,
    "artifact request to a relay": holdings.ReadArtifact,
    "artifact chunk from a relay": holdings.ArtifactChunk,
    "sealed box": sealing._Box,
    "sealed file": passphrases._File,
    "sealed file header": passphrases._Header,
    "raft hello": transport.Hello,
    "journal header": journal.Header,
    "journal position": log.Position,
    "journal vote": str | None,
    "snapshot header": snapshot.Header,
    "etcd holders": tuple[bytes, ...],
    "value rollout": records.Rollout,
    "value draft": records.Draft,
    "value texts": tuple[records.Text, ...],
    "value preparations": tuple[records.Preparation, ...],
    "value migration": records.LegacyMigration,
    "value rollout record": rollout_store.Stored,
    "value tries": records.LoginAttempts,
    "value active instance": records.ActiveInstance,
    "value staged": records.LegacyStagedRollout,
    "value trial": records.UnconfirmedRevision,
    "value holds": tuple[records.Hold, ...],
    "value ended freezes": tuple[records.Hold, ...],
    "value seen": records.LastKnownSiteState,
    "value audit": records.AuditEntry,
    "value events": tuple[records.Event, ...],
    "value changes": change_summary.Summary,
    "value trace": records.Trace,
    "value term": records.Term,
    "value move": moves.StoreMove,
    "value lease": records.UserLease,
    "value lease clock": records.LeaseTime,
    "value join line": join_tokens.JoinToken,
    "value person": accounts.PersonRecord,
    "value token": accounts.TokenRecord,
    "value single sign-on": sso.Settings,
    "value login of pods": pods.Settings,
    "single sign-on ticket": tickets.PendingLogin,
    "value entity": accounts.EntityRecord,
}
_JSON: dict[str, Any] = {
    "put on a direct connection": direct_frames.PutBody,
    "get on a direct connection": direct_frames.GetBody,
    "wait in a lock's queue": kv.AwaitTurn,
    "turn in a lock's queue": kv.Turn,
    "receivers of notifications": receivers.Receivers,
    "check before the first start": restore_guard.FirstStart,
    "job record": job_folder.Record,
    "job request": job_folder.Request,
    "request for a report of jobs": job_messages.ReportRequest,
    "job reports for a receipt": bundle_forwarder.JobReports,
    "facts about a machine": machine_facts.Facts,
    "request for the readers of a folder": reader_table.Query,
    "readers of a folder on a server": reader_table.ServerReaders,
    "report of jobs": job_messages.Report,
    "request for a run": job_messages.ResultRequest,
    "result of a run": job_messages.Result,
    "configuration document": model.Document,
    "door grant": join_messages.Grant,
    "door grant with proof": join_messages.AuthenticatedGrant,
    "door problem": join_messages.Problem,
    "leave answer": join_messages.LeaveResponse,
    "renewal answer": certificate_renewal.RenewalResponse,
    "problem": base.Problem,
    "check answer": prepared_body.PrepareStatus,
    "value artifact": catalogue.Record,
    "value last backup": backups.LastBackup,
    "history of releases": dict[str, retention.RoleHistory],
    "roster": people.Roster,
    "events of MIC": views.EventsView,
    "ws redirect": api_clients.Redirect,
    "ws remaining clients": api_clients.Remaining,
    "ws certificate request": https_terms.CertificateRequest,
    "ws certificate": https_terms.Issued,
    "session login": sessions.Login,
    "session link": sessions.Link,
    "identity file": authority._BundleFile,
    "joined at": tuple[tuple[str, int], ...],
    "high-water mark": high_water_mark.Mark,
    "store.json": engine.EtcdSettingsFile,
    "etcd guard": etcd_keys.Guard,
    "etcd mark": history_marks.WriteCounter,
    "evidence of an etcd restore": restores.Evidence,
    "saved heartbeats": tuple[bytes, ...],
    "saved plan": plan_file.SavedPlan,
    "line of exported keys": kv_copy.Line,
    "line of an exported folder": key_lines.Folder,
    "contexts": contexts.Contexts,
    "node": spec.Spec,
    "process": effects.ProcessId,
    "last good role": node_events.StoredRole,
    "store order's file": receive.CopyOrder,
    "store socket request": control_socket.ControlRequest,
    "store socket answer": control_socket.ControlResponse,
    "list of members": member_list.MemberList,
    "question of an empty member": exchange.Question,
    "response to an empty member": decision.Response,
    "view socket keys": kv.LocalKeys,
    "view socket write": kv.LocalWrite,
    "view socket key changes": kv.LocalChanges,
    "view socket error, as read": view_socket.ErrorResponse,
    "view socket request": view_socket.LocalRequest,
    "exits of a program": program_messages.History,
    "progress of a worker process": ready_marks.Progress,
    "counts of a server": measurements.ServerMetrics,
    "trace request": stopwatch.TraceRequest,
    "trace of a tier": stopwatch.Timings,
    "metrics of a server": tuple[measurements.Family, ...],
    "restart permit request": restart_permits.Request,
    "report of replicas": peer_replicas.Report,
    "request for the revision of a peer": peer_replicas.PackageRequest,
    "request to follow the services of a peer": peer_replicas.WatchRequest,
    "turns of a peer": settings_turns.ServerState,
    "services of a peer": service_stream.Report,
    "services of a server or a site": service_messages.ServiceList,
    "names on the view socket": service_messages.LocalNames,
    "package of a revision": revision_package.Package,
    "piece of a revision's package": revision_package.PackageResponse,
    "ports request": port_messages.PortCheck,
    "held ports": port_messages.PortCheckResult,
    "log request": program_messages.LogRequest,
    "exits request": program_messages.ExitsRequest,
    "log page": program_messages.LogPage,
    "active instances of a server": dict[str, standby.Instance],
    "active instances with fencing numbers": dict[str, active_state.ActiveEntry],
    "request to download a release": artifact_messages.InstallRequest,
    "permit to download a release": artifact_messages.InstallPermit,
    "index of a release": artifact_release.Description,
    "state of the launcher": upgrade.State,
    "promotion request": promotion.Request,
    "promotion response": promotion.Response,
    "active instances as role hosts read them": dict[str, active_references.ActiveInstance],
    "grant of a role": active_state.ModeGrant,
    "state of a role": active_state.State,
    "renewal of a lease": renewals.Renewal,
    "marker of a role's data": instance_data.MarkerFile,
    "newest file of a role": data_watch.NewestFile,
    "machine of a server": machine_record.Record,
    "saved settings of a role": cache_file.Cached,
    "time of a server": server_time.Record,
    "removed roles and sites": removed_names.Removed,
    "planned stop of a role": instance_data.PlannedStop,
    "fingerprint of a data directory": instance_data.Fingerprint,
}
_RESPONSES: dict[str, Any] = {
    "view": local_view.LocalView,
    "freeze of a site": local_view.LocalFreeze,
    "view socket error": view_socket.ErrorResponse,
    "server status": server_status.Status,
}


PARTIAL_READERS: dict[str, tuple[Any, ...]] = {
    "entry in a key's history": (key_history.Stamp,),
    "store socket answer": (role_metrics._Response,),
    "answer cfg.upload": (headers._WithDraft,),
    "answer cfg.apply": (headers._Versioned,),
    "answer cfg.status": (answer_cache._Versioned, forwarding._Indexed),
    "answer cfg.show": (headers._WithRevision,),
    "answer servers.enroll": (enroll.Enrollment,),
    "answer domains.export": (domains._Export,),
    "answer kv.txn": (client_operations._Committed,),
    "answer people.pod-login": (https._Session,),
    "problem": (api_client.Problem, https._ApiErrorFields),
    "saved settings of a role": (saved_settings._Header,),
    "freeze of a site": (settings_feed._Freeze,),
    "server status": (leave_system._Status,),
}
"""Types that decode a part of a format; they must accept what a released program sends."""

EXAMPLES: dict[str, Any] = {
    "receivers of notifications": {
        "chat": {
            "url": {"secret": "chat"},
            "format": "slack",
            "after": "2m",
            "sites": ["b*"],
            "severity": "critical",
        }
    },
    "parameters of greeter": {"port": 9000, "greeting": "how do you do", "delay": "2s"},
    "parameters of job": {
        "command": ["report"],
        "schedule": "0 3 * * *",
        "timeout": "5m",
        "secrets": {"db": {"from": "db/a"}},
    },
    "parameters of process": {
        "command": ["serve", "{files}"],
        "environment": {"WORD": "{site}"},
        "directory": "/srv",
        "files": {"index.html": "hello"},
        "reload": "SIGHUP",
        "ready": {"tcp": 8080},
        "stop": {"signal": "SIGINT", "timeout": "5s"},
        "stateful": True,
    },
}
"""Values of types that accept only some strings and numbers."""

NOT_STORED = {
    "in memory only": (login_limits.SavedLimits, port.CommitPoint, contexts.SelectedContext, contexts.StoredContext),
    "a cache that counts as empty if it cannot be read": (address_cache._Entry,),
    "part of a request": (stages.Options,),
    "part of a document": (job_role._Sites,),
    "only its digest is stored": (rollout_summaries.LegacySummaries,),
    "first part of any format": (format_number._Array,),
    "options of a command": (settings.Settings, review.ChangeOptions, plan._PrintOptions, parameters._Kind),
    "settings of the Helm chart, which the same release renders": (kubernetes.ChartSettings,),
    "OpenID Connect": (provider._ErrorResponse,),
    "exports of etcd and Consul": (kv_dumps._EtcdResponse, kv_dumps._StoreGuard, kv_dumps._ConsulKey),
    "API of etcd": (etcd_messages.ErrorResponse, etcd_messages.WatchLine, etcd_messages.Txn),
    "compiled before it is stored or sent; only its text is kept": (source.SourceDocument,),
    "MessagePack form of a registered response, which never reads its JSON": (binary_items._Ranged,),
    "part of a plan": (review._PlanRemovals, removal_guard.Removals),
    "second decoder of the configuration document": (model._Outline,),
    "encoder of the registered line of exported keys": (key_lines._Line,),
    "second decoders of what is registered": (clean._Status, program_data._LastGood, needs.LastGoodParams),
}
"""Types that have a codec and are no format of this product."""
