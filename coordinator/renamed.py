"""Keeps moved modules importable under their old names, with a `DeprecationWarning` that gives the new name.

`MODULES` maps each old name to the current name. If a module moves again, update its line; never remove a line.
`ATTRIBUTES` does the same for classes and functions that have moved to another module, and `former_names` lists the
names that were changed within their module or class.

The old and the new name refer to the same module object, so classes and state are shared. The old modules in
`NAMES` are an exception: each is a separate module object.
"""

import importlib
import importlib.abc
import importlib.machinery
import sys
import types
import warnings
from collections.abc import Iterator, Sequence

from coordinator import former_names

_ROOTS = ("coordinator.", "nodeagent.", "bench.")

MODULES = {
    "bench.demo.editions": "bench.demo.documents",
    "bench.demo.fates": "bench.demo.role_changes",
    "bench.demo.footing": "bench.demo.preflight",
    "bench.demo.place": "bench.demo.addresses",
    "bench.demo.show": "bench.demo.output",
    "bench.demo.sweeping": "bench.demo.cleanup",
    "bench.demo.world": "bench.demo.cluster",
    "bench.peers.crowd": "bench.peers.client_group",
    "bench.propagation.curves": "bench.propagation.report.growth_series",
    "bench.propagation.ground": "bench.propagation.drivers",
    "bench.propagation.lag": "bench.propagation.loop_delay",
    "bench.propagation.load": "bench.propagation.cpu_load",
    "bench.propagation.ours": "bench.propagation.tiercast_system",
    "bench.propagation.pages": "bench.propagation.report.html_page",
    "bench.propagation.plots": "bench.propagation.report.png_plots",
    "bench.propagation.results": "bench.propagation.report.results",
    "bench.propagation.slopes": "bench.propagation.report.svg_plots",
    "bench.propagation.stand": "bench.propagation.running_system",
    "coordinator.api.answers": "coordinator.api.responses.headers",
    "coordinator.api.bodies": "coordinator.api.requests.bodies",
    "coordinator.api.etcd.grpc_proxy": "coordinator.api.etcd.grpc_server",
    "coordinator.api.forms": "coordinator.api.requests.parameters",
    "coordinator.api.forms_configuration": "coordinator.api.requests.build",
    "coordinator.api.forms_joining": "coordinator.api.requests.build",
    "coordinator.api.forms_kv": "coordinator.api.requests.build",
    "coordinator.api.forms_looking": "coordinator.api.requests.build",
    "coordinator.api.forms_people": "coordinator.api.requests.build",
    "coordinator.api.kept": "coordinator.api.http.answer_cache",
    "coordinator.api.listening": "coordinator.api.http.connections",
    "coordinator.api.observed": "coordinator.api.http.request_log",
    "coordinator.api.problems": "coordinator.api.responses.problems",
    "coordinator.api.routes": "coordinator.apitypes.routes",
    "coordinator.api.routes_configuration": "coordinator.apitypes.routes",
    "coordinator.api.routes_joining": "coordinator.apitypes.routes",
    "coordinator.api.routes_kv": "coordinator.apitypes.routes",
    "coordinator.api.routes_looking": "coordinator.apitypes.routes",
    "coordinator.api.routes_people": "coordinator.apitypes.routes",
    "coordinator.api.routes_preparing": "coordinator.apitypes.routes",
    "coordinator.api.routing": "coordinator.apitypes.routes",
    "coordinator.api.server": "coordinator.api.http.server",
    "coordinator.api.statuses": "coordinator.api.responses.statuses",
    "coordinator.api.streams": "coordinator.api.http.event_stream",
    "coordinator.api.upward": "coordinator.api.http.forwarding",
    "coordinator.api.welcome": "coordinator.api.http.index_page",
    "coordinator.cli.about": "coordinator.cli.commands.about",
    "coordinator.cli.admin": "coordinator.cli.commands.admin",
    "coordinator.cli.answers": "coordinator.apitypes.base",
    "coordinator.cli.answers_joining": "coordinator.apitypes.servers",
    "coordinator.cli.answers_kv": "coordinator.apitypes.kv",
    "coordinator.cli.answers_looking": "coordinator.apitypes.views",
    "coordinator.cli.answers_people": "coordinator.apitypes.people",
    "coordinator.cli.auditing": "coordinator.cli.commands.audit",
    "coordinator.cli.catalogue": "coordinator.host.role_types",
    "coordinator.cli.changes": "coordinator.cli.commands.configuration.apply",
    "coordinator.cli.client": "coordinator.client.api_client",
    "coordinator.cli.commands.apply": "coordinator.cli.commands.configuration.apply",
    "coordinator.cli.commands.configuration.staged": "coordinator.cli.commands.configuration.rollout_options",
    "coordinator.cli.commands.diff": "coordinator.cli.commands.configuration.diff",
    "coordinator.cli.commands.documents": "coordinator.cli.commands.configuration.documents",
    "coordinator.cli.commands.edit": "coordinator.cli.commands.configuration.edit",
    "coordinator.cli.commands.history_diff": "coordinator.cli.commands.configuration.history_diff",
    "coordinator.cli.commands.kv": "coordinator.cli.commands.keys.kv",
    "coordinator.cli.commands.kv_copy": "coordinator.cli.commands.keys.kv_copy",
    "coordinator.cli.commands.kv_lock": "coordinator.cli.commands.keys.kv_lock",
    "coordinator.cli.commands.kv_programs": "coordinator.cli.commands.keys.kv_programs",
    "coordinator.cli.commands.kv_requests": "coordinator.cli.commands.keys.kv_requests",
    "coordinator.cli.commands.plan": "coordinator.cli.commands.configuration.plan",
    "coordinator.cli.commands.prepared": "coordinator.cli.commands.configuration.prepared",
    "coordinator.cli.commands.revisions": "coordinator.cli.commands.configuration.revisions",
    "coordinator.cli.comparing": "coordinator.cli.commands.configuration.diff",
    "coordinator.cli.completing": "coordinator.cli.completion",
    "coordinator.cli.documents": "coordinator.cli.commands.configuration.documents",
    "coordinator.cli.domains": "coordinator.cli.commands.domains",
    "coordinator.cli.enrolling": "coordinator.cli.commands.enroll",
    "coordinator.cli.entering": "coordinator.cli.commands.login",
    "coordinator.cli.findings": "coordinator.cli.output.findings",
    "coordinator.cli.following": "coordinator.cli.commands.events",
    "coordinator.cli.glancing": "coordinator.cli.output.status_summary",
    "coordinator.cli.http.api_client": "coordinator.client.api_client",
    "coordinator.cli.http.https": "coordinator.client.https",
    "coordinator.cli.http.key_requests": "coordinator.client.key_requests",
    "coordinator.cli.http.proxy": "coordinator.client.proxy",
    "coordinator.cli.http.retry": "coordinator.client.retry",
    "coordinator.cli.http.selection": "coordinator.client.selection",
    "coordinator.cli.https": "coordinator.client.https",
    "coordinator.cli.joining": "coordinator.cli.commands.join_tokens",
    "coordinator.cli.kv": "coordinator.cli.commands.keys.kv",
    "coordinator.cli.listing": "coordinator.cli.commands.lists",
    "coordinator.cli.local_socket": "coordinator.client.local_socket",
    "coordinator.cli.looking": "coordinator.cli.commands.status",
    "coordinator.cli.passwords": "coordinator.cli.password_prompt",
    "coordinator.cli.patience": "coordinator.client.retry",
    "coordinator.cli.people": "coordinator.cli.commands.context",
    "coordinator.cli.planning": "coordinator.cli.commands.configuration.plan",
    "coordinator.cli.plans": "coordinator.cli.plan_file",
    "coordinator.cli.preparing": "coordinator.cli.commands.configuration.prepared",
    "coordinator.cli.printing": "coordinator.cli.output.printing",
    "coordinator.cli.revisions": "coordinator.cli.commands.configuration.revisions",
    "coordinator.cli.rollouts": "coordinator.cli.output.rollouts",
    "coordinator.cli.usage": "coordinator.cli.usage_errors",
    "coordinator.cli.waiting": "coordinator.cli.rollout_wait",
    "coordinator.cli.writing": "coordinator.cli.output.document_text",
    "coordinator.config.change_rules": "coordinator.config.rules.change_rules",
    "coordinator.config.change_summary": "coordinator.config.changes.change_summary",
    "coordinator.config.changes.standby_changes": "coordinator.config.changes.data_sets",
    "coordinator.config.compiler.template_doubts": "coordinator.config.compiler.template_warnings",
    "coordinator.config.diff": "coordinator.config.changes.diff",
    "coordinator.config.doubts": "coordinator.config.unknown_parts",
    "coordinator.config.excerpt": "coordinator.config.changes.excerpt",
    "coordinator.config.first": "coordinator.config.initial_document",
    "coordinator.config.kinds": "coordinator.config.core_params",
    "coordinator.config.line_diff": "coordinator.config.changes.line_diff",
    "coordinator.config.migration.ways_in": "coordinator.config.migration.admin_endpoints",
    "coordinator.config.obstacles": "coordinator.config.rules.change_rules",
    "coordinator.config.pair": "coordinator.config.document_pair",
    "coordinator.config.reading.joining": "coordinator.config.reading.merge",
    "coordinator.config.reading.marks": "coordinator.config.reading.positions",
    "coordinator.config.reading.mending": "coordinator.config.reading.repair",
    "coordinator.config.reading.pieces": "coordinator.config.reading.document_stream",
    "coordinator.config.reading.syntax": "coordinator.config.reading.syntax_errors",
    "coordinator.config.removal_guard": "coordinator.config.changes.removal_guard",
    "coordinator.config.rendering": "coordinator.config.changes.rendering",
    "coordinator.config.rule_input": "coordinator.config.rules.rule_input",
    "coordinator.config.rules_names": "coordinator.config.rules.naming",
    "coordinator.config.rules_params": "coordinator.config.rules.parameters",
    "coordinator.config.rules_places": "coordinator.config.rules.placement",
    "coordinator.config.scope": "coordinator.config.rules.rule_input",
    "coordinator.config.text_changes": "coordinator.config.changes.text_changes",
    "coordinator.config.text_rendering": "coordinator.config.changes.text_rendering",
    "coordinator.config.transition": "coordinator.config.changes.transition",
    "coordinator.config.undone": "coordinator.config.changes.undone",
    "coordinator.config.ways": "coordinator.config.admin_access",
    "coordinator.decoding": "coordinator.support.decoding",
    "coordinator.domains.gate": "coordinator.domains.password_workers",
    "coordinator.domains.people": "coordinator.domains.accounts",
    "coordinator.domains.tries": "coordinator.domains.login_limits",
    "coordinator.endpoints": "coordinator.support.endpoints",
    "coordinator.format_number": "coordinator.support.format_number",
    "coordinator.hop.artifacts.depot": "coordinator.hop.artifacts.artifact_cache",
    "coordinator.hop.courier": "coordinator.hop.bundle_forwarder",
    "coordinator.hop.door": "coordinator.hop.enrollment",
    "coordinator.hop.knock": "coordinator.hop.probe",
    "coordinator.hop.outbox.log": "nodeagent.servershell.outbox.log",
    "coordinator.hop.outbox.spool": "nodeagent.servershell.outbox.spool",
    "coordinator.hop.outbox.uplink": "nodeagent.servershell.outbox.uplink",
    "coordinator.hop.side_streams": "coordinator.hop.streams",
    "coordinator.hop.store_stream": "coordinator.hop.streams",
    "coordinator.hop.upward": "coordinator.hop.parent_requests",
    "coordinator.host.catalogue": "coordinator.host.role_types",
    "coordinator.host.grouping": "coordinator.host.command_group",
    "coordinator.host.handwritten": "coordinator.host.yaml_edit",
    "coordinator.host.loop": "coordinator.host.event_loop",
    "coordinator.measurements": "coordinator.support.measurements",
    "coordinator.mic.compatibility_mode": "coordinator.mic.config.compatibility_mode",
    "coordinator.mic.config.apply": "coordinator.mic.rollout.submit",
    "coordinator.mic.config.prepare": "coordinator.mic.rollout.submit",
    "coordinator.mic.config.under_way": "coordinator.mic.rollout.planning.guards",
    "coordinator.mic.downgrade": "coordinator.mic.upgrades.downgrade",
    "coordinator.mic.installs": "coordinator.mic.upgrades.installs",
    "coordinator.mic.interim_revisions": "coordinator.mic.upgrades.interim_revisions",
    "coordinator.mic.last_revision": "coordinator.mic.recovery.last_revision",
    "coordinator.mic.migration.controller": "coordinator.mic.rollout.actions.controller",
    "coordinator.mic.migration.meanwhile": "coordinator.mic.migration.merging",
    "coordinator.mic.migration.older_changes": "coordinator.mic.migration.merging",
    "coordinator.mic.migration.requests": "coordinator.mic.rollout.submit",
    "coordinator.mic.migration.views": "coordinator.mic.migration.plan_pages",
    "coordinator.mic.migration.ways_in": "coordinator.mic.migration.admin_endpoints",
    "coordinator.mic.newer_sites": "coordinator.mic.recovery.newer_sites",
    "coordinator.mic.programs.places": "coordinator.mic.programs.role_lookup",
    "coordinator.mic.programs.succession": "coordinator.propagation.failover.succession",
    "coordinator.mic.restarts.outlook": "coordinator.mic.restarts.restart_status",
    "coordinator.mic.rollout.announcement": "coordinator.mic.rollout.actions.transaction",
    "coordinator.mic.rollout.cohorts": "coordinator.mic.rollout.rules.cohorts",
    "coordinator.mic.rollout.combined_responses": "coordinator.mic.rollout.reports.combined_responses",
    "coordinator.mic.rollout.composition": "coordinator.mic.rollout.tracks.composition",
    "coordinator.mic.rollout.conditions": "coordinator.mic.rollout.planning.conditions",
    "coordinator.mic.rollout.controller": "coordinator.mic.rollout.actions.controller",
    "coordinator.mic.rollout.decide": "coordinator.mic.rollout.rules.decide",
    "coordinator.mic.rollout.engine": "coordinator.mic.rollout.actions.engine",
    "coordinator.mic.rollout.faults": "coordinator.mic.rollout.planning.faults",
    "coordinator.mic.rollout.folding": "coordinator.mic.rollout.tracks.write_back",
    "coordinator.mic.rollout.forecast": "coordinator.mic.rollout.reports.forecast",
    "coordinator.mic.rollout.forecast_notes": "coordinator.mic.rollout.reports.forecast_notes",
    "coordinator.mic.rollout.guards": "coordinator.mic.rollout.planning.guards",
    "coordinator.mic.rollout.judge": "coordinator.mic.rollout.rules.decide",
    "coordinator.mic.rollout.observation": "coordinator.mic.rollout.planning.observation",
    "coordinator.mic.rollout.overview": "coordinator.mic.rollout.reports.overview",
    "coordinator.mic.rollout.owed_releases": "coordinator.mic.rollout.planning.owed_releases",
    "coordinator.mic.rollout.policy": "coordinator.mic.rollout.rules.policy",
    "coordinator.mic.rollout.recovered_limits": "coordinator.mic.rollout.rules.recovered_limits",
    "coordinator.mic.rollout.recovered_pause": "coordinator.mic.rollout.actions.recovered_pause",
    "coordinator.mic.rollout.release_views": "coordinator.mic.rollout.reports.release_views",
    "coordinator.mic.rollout.renumbering": "coordinator.mic.rollout.tracks.renumbering",
    "coordinator.mic.rollout.replicas": "coordinator.mic.rollout.planning.replicas",
    "coordinator.mic.rollout.request": "coordinator.mic.rollout.tracks.request",
    "coordinator.mic.rollout.routing": "coordinator.mic.rollout.tracks.routing",
    "coordinator.mic.rollout.scopes": "coordinator.mic.rollout.tracks.scopes",
    "coordinator.mic.rollout.selection": "coordinator.mic.rollout.planning.selection",
    "coordinator.mic.rollout.situation": "coordinator.mic.rollout.planning.policy_inputs",
    "coordinator.mic.rollout.staging": "coordinator.mic.rollout.planning.strategy",
    "coordinator.mic.rollout.strategy": "coordinator.mic.rollout.planning.strategy",
    "coordinator.mic.rollout.successors": "coordinator.mic.rollout.actions.canary_replacement",
    "coordinator.mic.rollout.transaction": "coordinator.mic.rollout.actions.transaction",
    "coordinator.mic.rollout.trials": "coordinator.mic.rollout.steering",
    "coordinator.mic.rollout.turns": "coordinator.mic.rollout.planning.restart_queue",
    "coordinator.mic.rollout.undo_notes": "coordinator.mic.rollout.actions.undo_notes",
    "coordinator.mic.rollout.urgent": "coordinator.mic.rollout.tracks.overtaking",
    "coordinator.mic.rollout.views": "coordinator.mic.rollout.reports.views",
    "coordinator.mic.rollout.windows": "coordinator.mic.rollout.planning.windows",
    "coordinator.mic.rollout.withdrawn": "coordinator.mic.rollout.planning.withdrawn_changes",
    "coordinator.mic.secret_rotation": "coordinator.mic.secret_changes.secret_rotation",
    "coordinator.mic.secret_verbs": "coordinator.mic.secret_changes.secret_verbs",
    "coordinator.mic.state.older_office": "coordinator.mic.state.rollout_store",
    "coordinator.mic.upgrade": "coordinator.mic.upgrades.upgrade",
    "coordinator.mic.views.filtered": "coordinator.mic.views.restricted_status",
    "coordinator.new_file": "coordinator.support.new_file",
    "coordinator.propagation.acks": "coordinator.propagation.parent.ack_table",
    "coordinator.propagation.asks": "coordinator.propagation.parent.requests",
    "coordinator.propagation.bodies": "coordinator.propagation.transfer.encoding",
    "coordinator.propagation.child.intake": "coordinator.propagation.child.object_verifier",
    "coordinator.propagation.children": "coordinator.propagation.parent.children",
    "coordinator.propagation.claims": "coordinator.propagation.protocol.ack_bounds",
    "coordinator.propagation.coming": "coordinator.propagation.child.next_target",
    "coordinator.propagation.complaints": "coordinator.propagation.child.refusal_log",
    "coordinator.propagation.drain": "coordinator.propagation.parent.drain",
    "coordinator.propagation.events": "coordinator.propagation.protocol.events",
    "coordinator.propagation.freshness": "coordinator.propagation.child.freshness",
    "coordinator.propagation.gates": "coordinator.propagation.parent.authorization",
    "coordinator.propagation.greeting": "coordinator.propagation.child.handshake",
    "coordinator.propagation.holding": "coordinator.propagation.child.prepared_body",
    "coordinator.propagation.intake": "coordinator.propagation.child.object_verifier",
    "coordinator.propagation.joining": "coordinator.propagation.protocol.join_messages",
    "coordinator.propagation.messages": "coordinator.propagation.protocol.messages",
    "coordinator.propagation.objects": "coordinator.propagation.protocol.objects",
    "coordinator.propagation.offering": "coordinator.propagation.parent.missing_objects",
    "coordinator.propagation.pieces": "coordinator.propagation.transfer.chunks",
    "coordinator.propagation.publisher": "coordinator.propagation.parent.publisher",
    "coordinator.propagation.relay": "coordinator.runtime.relay.state_machine",
    "coordinator.propagation.scopes": "coordinator.propagation.protocol.permissions",
    "coordinator.propagation.seeking": "coordinator.propagation.child.parent_search",
    "coordinator.propagation.sightings": "coordinator.propagation.parent.parked_servers",
    "coordinator.propagation.subscriber": "coordinator.propagation.child.subscriber",
    "coordinator.propagation.sync_words": "coordinator.propagation.sync_states",
    "coordinator.propagation.timed_relay": "coordinator.runtime.relay.timed_relay",
    "coordinator.propagation.trails": "coordinator.propagation.transfer.prefix_digest",
    "coordinator.propagation.twins": "coordinator.propagation.parent.duplicate_identity",
    "coordinator.propagation.wire": "coordinator.propagation.protocol.wire",
    "coordinator.rate_limit": "coordinator.support.rate_limit",
    "coordinator.redaction": "coordinator.support.redaction",
    "coordinator.runtime.commands": "coordinator.runtime.server_commands.init",
    "coordinator.runtime.dc": "coordinator.runtime.roles.dc",
    "coordinator.runtime.engine": "coordinator.runtime.store.engine",
    "coordinator.runtime.etcd_api": "coordinator.runtime.roles.etcd_listener",
    "coordinator.runtime.etcd_work": "coordinator.runtime.store.etcd",
    "coordinator.runtime.field": "coordinator.runtime.store.fleet_query",
    "coordinator.runtime.handover": "coordinator.runtime.store.handover",
    "coordinator.runtime.home": "coordinator.runtime.server_state",
    "coordinator.runtime.ic": "coordinator.runtime.relay.ic",
    "coordinator.runtime.initialise": "coordinator.runtime.server_commands.bootstrap",
    "coordinator.runtime.key_backup": "coordinator.runtime.server_commands.key_backup",
    "coordinator.runtime.key_commands": "coordinator.runtime.server_commands.keys",
    "coordinator.runtime.keyholding": "coordinator.runtime.credentials",
    "coordinator.runtime.mic": "coordinator.runtime.roles.mic",
    "coordinator.runtime.mic_store": "coordinator.runtime.store.member_setup",
    "coordinator.runtime.office_seen": "coordinator.runtime.leader_seen",
    "coordinator.runtime.people_commands": "coordinator.runtime.server_commands.reset_admin",
    "coordinator.runtime.recovering": "coordinator.runtime.store.recovery",
    "coordinator.runtime.roles.ic": "coordinator.runtime.relay.ic",
    "coordinator.runtime.roles.relay_etcd": "coordinator.runtime.relay.relay_etcd",
    "coordinator.runtime.roles.relay_keys": "coordinator.runtime.relay.relay_keys",
    "coordinator.runtime.saving": "coordinator.runtime.store.snapshots",
    "coordinator.runtime.store_commands": "coordinator.runtime.server_commands.store",
    "coordinator.runtime.store_files": "coordinator.runtime.store.files",
    "coordinator.runtime.store_socket": "coordinator.runtime.store.control_socket",
    "coordinator.runtime.store_work": "coordinator.runtime.store.inspect",
    "coordinator.runtime.trust_commands": "coordinator.runtime.server_commands.trust",
    "coordinator.runtime.undo_command": "coordinator.runtime.server_commands.rollback_local",
    "coordinator.runtime.undoing": "coordinator.runtime.local_rollback",
    "coordinator.runtime.ws": "coordinator.runtime.roles.ws",
    "coordinator.runtime.ws_certificate": "coordinator.runtime.roles.ws_certificate",
    "coordinator.store.backends.etcd.keeping": "coordinator.store.backends.etcd.administration",
    "coordinator.store.backends.etcd.large": "coordinator.store.backends.etcd.large_values",
    "coordinator.store.backends.etcd.leasing": "coordinator.store.backends.etcd.leases",
    "coordinator.store.backends.etcd.reading": "coordinator.store.backends.etcd.reads",
    "coordinator.store.backends.etcd.watching": "coordinator.store.backends.etcd.watcher",
    "coordinator.store.backends.raft.accepting": "coordinator.store.backends.raft.listener",
    "coordinator.store.backends.raft.calls": "coordinator.store.backends.raft.client_calls",
    "coordinator.store.backends.raft.compaction": "coordinator.store.backends.raft.disk.compaction",
    "coordinator.store.backends.raft.disk.disk_thread": "coordinator.support.disk_thread",
    "coordinator.store.backends.raft.disk_thread": "coordinator.support.disk_thread",
    "coordinator.store.backends.raft.files": "coordinator.store.backends.raft.disk.files",
    "coordinator.store.backends.raft.incoming": "coordinator.store.backends.raft.peer_connection",
    "coordinator.store.backends.raft.intake": "coordinator.store.backends.raft.proposal_queue",
    "coordinator.store.backends.raft.journal": "coordinator.store.backends.raft.disk.journal",
    "coordinator.store.backends.raft.keeper": "coordinator.store.backends.raft.disk.compaction",
    "coordinator.store.backends.raft.leading": "coordinator.store.backends.raft.leadership",
    "coordinator.store.backends.raft.levels": "coordinator.store.backends.raft.feature_levels",
    "coordinator.store.backends.raft.records": "coordinator.store.backends.raft.disk.records",
    "coordinator.store.backends.raft.recovery": "coordinator.store.backends.raft.disk.recovery",
    "coordinator.store.backends.raft.snapshot": "coordinator.store.backends.raft.disk.snapshot",
    "coordinator.store.backends.raft.transfer": "coordinator.store.backends.raft.disk.transfer",
    "coordinator.store.backends.raft.worker": "coordinator.support.disk_thread",
    "coordinator.syscalls": "coordinator.support.syscalls",
    "coordinator.tcp": "coordinator.support.tcp",
    "coordinator.tiers.applying": "coordinator.mic.rollout.submit",
    "coordinator.tiers.asking": "coordinator.mic.state.membership",
    "coordinator.tiers.auditing": "coordinator.mic.people.audit_query",
    "coordinator.tiers.carrying": "coordinator.mic.people.domain_export",
    "coordinator.tiers.census": "coordinator.mic.people.domains",
    "coordinator.tiers.desk": "coordinator.mic.request.context",
    "coordinator.tiers.enrolling": "coordinator.mic.servers.enroll",
    "coordinator.tiers.entering": "coordinator.mic.people.login",
    "coordinator.tiers.entries": "coordinator.mic.state.records",
    "coordinator.tiers.following": "coordinator.mic.views.events",
    "coordinator.tiers.guessing": "coordinator.mic.people.login_attempts",
    "coordinator.tiers.history": "coordinator.mic.state.state",
    "coordinator.tiers.inspection": "coordinator.mic.state.consistency_check",
    "coordinator.tiers.joining": "coordinator.mic.servers.join",
    "coordinator.tiers.joins": "coordinator.mic.state.join_tokens",
    "coordinator.tiers.journal": "coordinator.mic.state.event_log",
    "coordinator.tiers.keys": "coordinator.mic.state.keys",
    "coordinator.tiers.kv": "coordinator.mic.kv.operations",
    "coordinator.tiers.kv_leases": "coordinator.mic.kv.leases",
    "coordinator.tiers.kv_names": "coordinator.mic.keyspace.key_access",
    "coordinator.tiers.kv_space": "coordinator.mic.keyspace.transactions",
    "coordinator.tiers.kv_usage": "coordinator.mic.keyspace.quota",
    "coordinator.tiers.last_administrator": "coordinator.mic.people.last_administrator",
    "coordinator.tiers.layout": "coordinator.mic.views.placement_index",
    "coordinator.tiers.leaving": "coordinator.mic.servers.expel",
    "coordinator.tiers.library": "coordinator.mic.config.drafts",
    "coordinator.tiers.lists": "coordinator.mic.views.lists",
    "coordinator.tiers.looks": "coordinator.mic.state.prepare_answers",
    "coordinator.tiers.mic": "coordinator.mic.service",
    "coordinator.tiers.office": "coordinator.mic.state.leadership",
    "coordinator.tiers.parking": "coordinator.mic.servers.unplaced",
    "coordinator.tiers.passes": "coordinator.mic.people.tokens",
    "coordinator.tiers.people": "coordinator.mic.people.accounts",
    "coordinator.tiers.permissions": "coordinator.mic.request.permissions",
    "coordinator.tiers.pieces": "coordinator.mic.state.chunks",
    "coordinator.tiers.planning": "coordinator.mic.config.plan",
    "coordinator.tiers.preparedness": "coordinator.mic.config.prepare_status",
    "coordinator.tiers.preparing": "coordinator.mic.rollout.submit",
    "coordinator.tiers.rates": "coordinator.support.rate_limit",
    "coordinator.tiers.receiving": "coordinator.mic.request.authentication",
    "coordinator.tiers.renewing": "coordinator.mic.servers.renew_certificate",
    "coordinator.tiers.repeating": "coordinator.mic.request.idempotency",
    "coordinator.tiers.requests": "coordinator.apitypes.base",
    "coordinator.tiers.requests_joining": "coordinator.apitypes.servers",
    "coordinator.tiers.requests_kv": "coordinator.apitypes.kv",
    "coordinator.tiers.requests_looking": "coordinator.apitypes.views",
    "coordinator.tiers.requests_people": "coordinator.apitypes.people",
    "coordinator.tiers.requests_preparing": "coordinator.apitypes.prepare",
    "coordinator.tiers.revoking": "coordinator.mic.servers.revoke",
    "coordinator.tiers.rolling": "coordinator.mic.request.rollout",
    "coordinator.tiers.roster": "coordinator.mic.people.domain_roster",
    "coordinator.tiers.rotating": "coordinator.mic.servers.rotate_keys",
    "coordinator.tiers.seats": "coordinator.mic.servers.admissions",
    "coordinator.tiers.seed": "coordinator.mic.state.bootstrap",
    "coordinator.tiers.seeing": "coordinator.mic.views.last_seen",
    "coordinator.tiers.sight": "coordinator.mic.request.visibility",
    "coordinator.tiers.sources": "coordinator.mic.config.document_source",
    "coordinator.tiers.standby": "coordinator.mic.standby",
    "coordinator.tiers.standing": "coordinator.mic.state.high_water_mark",
    "coordinator.tiers.taking": "coordinator.mic.startup",
    "coordinator.tiers.upstream": "coordinator.hop.mic_client",
    "coordinator.tiers.verbs": "coordinator.mic.dispatch",
    "coordinator.tiers.views": "coordinator.mic.views.status",
    "coordinator.tiers.waiting": "coordinator.mic.request.long_poll",
    "coordinator.tiers.web": "coordinator.mic.servers.ws_certificate",
    "coordinator.trace_context": "coordinator.support.trace_context",
    "coordinator.trust.crowd": "coordinator.trust.connection_limit",
    "coordinator.trust.joinlines": "coordinator.trust.join_lines",
    "coordinator.trust.renewals": "coordinator.trust.certificate_renewal",
    "coordinator.zstd": "coordinator.support.zstd",
    "nodeagent.basedrole.lane": "nodeagent.basedrole.role_runner",
    "nodeagent.basedrole.slot": "nodeagent.basedrole.role_state",
    "nodeagent.main.checking": "nodeagent.main.check_machine",
    "nodeagent.main.coming": "nodeagent.main.join_commands",
    "nodeagent.main.joining": "nodeagent.main.join_server",
    "nodeagent.main.knocking": "nodeagent.main.join_client",
    "nodeagent.main.leaving": "nodeagent.main.leave_system",
    "nodeagent.main.local": "nodeagent.main.control_client",
    "nodeagent.main.mend_identity": "nodeagent.main.repair_identity",
    "nodeagent.main.renewing": "nodeagent.main.renew",
    "nodeagent.main.room": "nodeagent.main.disk_space",
    "nodeagent.main.running": "nodeagent.main.run_server",
    "nodeagent.main.watching": "nodeagent.main.watch",
    "nodeagent.roles.accounts": "nodeagent.supervision.accounts",
    "nodeagent.roles.captured": "nodeagent.roles.programs.captured",
    "nodeagent.roles.command_doubts": "nodeagent.roles.command_warnings",
    "nodeagent.roles.finished": "nodeagent.roles.programs.finished",
    "nodeagent.roles.interpreters": "nodeagent.roles.programs.interpreters",
    "nodeagent.roles.judging": "nodeagent.roles.programs.file_check",
    "nodeagent.roles.notify_socket": "nodeagent.roles.programs.notify_socket",
    "nodeagent.roles.probes": "nodeagent.roles.programs.probes",
    "nodeagent.roles.program": "nodeagent.roles.programs.program",
    "nodeagent.roles.program_files": "nodeagent.roles.programs.program_files",
    "nodeagent.roles.programs.accounts": "nodeagent.supervision.accounts",
    "nodeagent.roles.programs.duty": "nodeagent.roles.programs.mode_tracker",
    "nodeagent.roles.programs.judging": "nodeagent.roles.programs.file_check",
    "nodeagent.roles.run_record": "nodeagent.roles.programs.run_record",
    "nodeagent.roles.server_order": "nodeagent.roles.programs.server_order",
    "nodeagent.roles.watching": "nodeagent.roles.programs.watching",
    "nodeagent.servershell.active_roles": "nodeagent.servershell.standbys.active_roles",
    "nodeagent.servershell.checking": "nodeagent.servershell.checks.prepare_check",
    "nodeagent.servershell.compatibility_mode": "nodeagent.servershell.upgrades.compatibility_mode",
    "nodeagent.servershell.crew": "nodeagent.servershell.workers.node_set",
    "nodeagent.servershell.deferral": "nodeagent.servershell.restarts.deferral",
    "nodeagent.servershell.dormancy": "nodeagent.servershell.workers.dormancy",
    "nodeagent.servershell.exec_command": "nodeagent.servershell.requests.exec_command",
    "nodeagent.servershell.exec_file": "nodeagent.servershell.requests.exec_file",
    "nodeagent.servershell.exec_requests": "nodeagent.servershell.requests.exec_requests",
    "nodeagent.servershell.failover": "nodeagent.servershell.standbys.failover",
    "nodeagent.servershell.imported_bundle": "nodeagent.servershell.downloads.imported_bundle",
    "nodeagent.servershell.installation": "nodeagent.servershell.upgrades.installation",
    "nodeagent.servershell.job_requests": "nodeagent.servershell.requests.job_requests",
    "nodeagent.servershell.local_keys": "nodeagent.servershell.local.local_keys",
    "nodeagent.servershell.local_view": "nodeagent.servershell.local.local_view",
    "nodeagent.servershell.machine_probe": "nodeagent.servershell.monitoring.machine_probe",
    "nodeagent.servershell.node": "nodeagent.servershell.workers.node",
    "nodeagent.servershell.node_folder": "nodeagent.servershell.workers.node_folder",
    "nodeagent.servershell.node_refresh": "nodeagent.servershell.workers.node_refresh",
    "nodeagent.servershell.node_set": "nodeagent.servershell.workers.node_set",
    "nodeagent.servershell.outlook": "nodeagent.servershell.local.local_view",
    "nodeagent.servershell.own_metrics": "nodeagent.servershell.monitoring.own_metrics",
    "nodeagent.servershell.peer_replicas": "nodeagent.servershell.restarts.peer_replicas",
    "nodeagent.servershell.permissions": "coordinator.propagation.operations",
    "nodeagent.servershell.places": "nodeagent.servershell.placement",
    "nodeagent.servershell.port_check": "nodeagent.servershell.checks.port_check",
    "nodeagent.servershell.postponement": "nodeagent.servershell.restarts.postponement",
    "nodeagent.servershell.prepare_check": "nodeagent.servershell.checks.prepare_check",
    "nodeagent.servershell.programs": "nodeagent.servershell.requests.programs",
    "nodeagent.servershell.promotion": "nodeagent.servershell.standbys.promotion",
    "nodeagent.servershell.reconcile": "nodeagent.servershell.workers.reconcile",
    "nodeagent.servershell.rehearsal": "nodeagent.servershell.checks.rehearsal",
    "nodeagent.servershell.releases": "nodeagent.servershell.downloads.releases",
    "nodeagent.servershell.renewing": "nodeagent.servershell.certificate_renewal",
    "nodeagent.servershell.restarts.trial": "nodeagent.servershell.restarts.revert_timer",
    "nodeagent.servershell.running": "nodeagent.servershell.restarts.running",
    "nodeagent.servershell.secret_needs": "nodeagent.servershell.downloads.secret_needs",
    "nodeagent.servershell.secret_sync": "nodeagent.servershell.downloads.secret_sync",
    "nodeagent.servershell.server_needs": "nodeagent.servershell.downloads.server_needs",
    "nodeagent.servershell.status": "nodeagent.servershell.monitoring.status",
    "nodeagent.servershell.store_orders": "nodeagent.servershell.requests.store_orders",
    "nodeagent.servershell.timed": "nodeagent.servershell.monitoring.timed",
    "nodeagent.servershell.trial": "nodeagent.servershell.restarts.revert_timer",
    "nodeagent.servershell.upgrade": "nodeagent.servershell.upgrades.upgrade",
    "nodeagent.servershell.verbs": "coordinator.propagation.operations",
    "nodeagent.servershell.view_socket": "nodeagent.servershell.local.view_socket",
    "nodeagent.servershell.votes": "nodeagent.servershell.standbys.votes",
    "nodeagent.servershell.window": "nodeagent.servershell.local.view_socket",
    "nodeagent.servershell.worker_excerpts": "nodeagent.servershell.workers.worker_excerpts",
    "nodeagent.supervision.keeper": "nodeagent.supervision.supervisor",
    "nodeagent.supervision.leftovers": "nodeagent.supervision.orphans",
    "nodeagent.supervision.procfs": "coordinator.host.procfs",
}
_PEOPLE, _VIEWS, _PREPARE = (f"coordinator.apitypes.{name}:" for name in ("people", "views", "prepare"))
_FORMER_CALLS = "coordinator.mic.former_calls:"
NAMES = {
    "coordinator.config.changes.standby_changes": {"obstacles": f"{_FORMER_CALLS}standby_obstacles"},
    "coordinator.cli.answers": {"Problem": "coordinator.client.api_client:Problem"},
    "coordinator.cli.answers_looking": {
        "Drafts": f"{_VIEWS}DraftsView",
        "Servers": f"{_VIEWS}ServersView",
        "Node": f"{_VIEWS}NodeRow",
        "Nodes": f"{_VIEWS}NodesView",
        "Role": f"{_VIEWS}RoleRow",
        "Roles": f"{_VIEWS}RolesView",
    },
    "coordinator.cli.answers_people": {
        "Person": f"{_PEOPLE}PersonView",
        "People": f"{_PEOPLE}PeopleView",
        "Token": f"{_PEOPLE}TokenView",
        "Tokens": f"{_PEOPLE}TokensView",
        "Entity": f"{_PEOPLE}EntityView",
        "Domain": f"{_PEOPLE}DomainView",
        "Domains": f"{_PEOPLE}DomainsView",
        "Audited": f"{_PEOPLE}AuditView",
        "Audit": f"{_PEOPLE}AuditPage",
    },
    "coordinator.cli.preparing": {
        "Prepared": f"{_PREPARE}Prepared",
        "Trouble": f"{_PREPARE}Trouble",
        "Checked": f"{_PREPARE}Checked",
        "Relayed": f"{_PREPARE}Relayed",
        "View": f"{_PREPARE}PreparedView",
    },
}
"""The old modules whose successors lack a name or use it for something else. Each entry maps an old name to its
current location. Each of these old modules is a separate module object.
"""

ATTRIBUTES: dict[str, str] = {
    "nodeagent.roles.programs.activity:Part": "nodeagent.roles.programs.mode_tracker:InstanceMode",
    "coordinator.cli.commands.remote.execute:Run": "coordinator.cli.commands.remote.runs:Run",
    "coordinator.cli.commands.remote.sessions:interruptible": "coordinator.cli.interrupts:interruptible",
    "coordinator.mic.artifacts.usage:is_downloading": "coordinator.propagation.server_facts:is_downloading",
    "coordinator.mic.rollout.submit:Built": "coordinator.mic.rollout.starting:BuiltChange",
    "coordinator.mic.rollout.policy:Keep": "coordinator.propagation.protocol.objects:MinReadyReplicas",
    "coordinator.mic.rollout.submit:build": "coordinator.mic.rollout.starting:build_transaction",
    "coordinator.mic.config.secret_pins:Rotation": "coordinator.mic.secrets.versions:VersionToRollOut",
    "coordinator.mic.keyspace.transactions:BusyError": "coordinator.errors:BusyError",
    "coordinator.api.requests.bodies:BusyError": "coordinator.errors:BusyError",
    "coordinator.hop.voter_links:Connection": "coordinator.hop.streams:Stream",
    "coordinator.mic.servers.bundles:take_receipt": "coordinator.mic.jobs.receipts:record_receipt",
    "coordinator.mic.config.document_source:judged": "coordinator.mic.config.compiling:validate_files",
    "coordinator.mic.config.document_source:INLINE_BYTES": "coordinator.mic.config.compiling:INLINE_BYTES",
    "coordinator.propagation.parent.authorization:unreadable": "coordinator.propagation.site_reader:check_readable",
    "coordinator.config.compiler.sandbox:Value": "coordinator.config.compiler.template_values:TemplateObject",
    "coordinator.runtime.credentials:newest": "coordinator.runtime.authority_keys:load_newest",
    "coordinator.runtime.credentials:pin": "coordinator.runtime.authority_keys:refresh_pinned_keys",
    "coordinator.runtime.credentials:rotated": "coordinator.runtime.authority_keys:start_rotation",
    "coordinator.runtime.roles.artifact_services:AtRelay": "coordinator.runtime.relay.relay_artifacts:RelayArtifacts",
    "coordinator.runtime.store.recovery:adopt": "coordinator.runtime.store.adoption:adopt",
    "coordinator.runtime.store.recovery:summary": "coordinator.runtime.store.recovery_summary:summary",
    "nodeagent.servershell.deferral:Schedule": "nodeagent.servershell.restarts.planning:Schedule",
    "nodeagent.servershell.deferral:Switch": "nodeagent.servershell.restarts.planning:Switch",
    "nodeagent.servershell.deferral:affects": "nodeagent.servershell.restarts.planning:affects",
    "nodeagent.servershell.deferral:schedule": "nodeagent.servershell.restarts.planning:schedule",
    "coordinator.mic.rollout.replicas:on_server": f"{_FORMER_CALLS}on_server",
    "coordinator.mic.rollout.turns:delays": f"{_FORMER_CALLS}delays",
    "coordinator.mic.rollout.windows:turns": f"{_FORMER_CALLS}turns",
    "nodeagent.servershell.deferral:Peer": "coordinator.propagation.parent.restart_permits:Peer",
    "nodeagent.servershell.port_check:answer": "nodeagent.servershell.checks.port_check:check",
    "nodeagent.servershell.permissions:Asker": "coordinator.propagation.operations:SenderKind",
    "coordinator.apitypes.programs:Exit": "coordinator.support.program_messages:Exit",
    "coordinator.apitypes.programs:History": "coordinator.support.program_messages:History",
    "coordinator.apitypes.programs:LogLine": "coordinator.support.program_messages:LogLine",
    "coordinator.apitypes.programs:LogPage": "coordinator.support.program_messages:LogPage",
    "nodeagent.supervision.active_state:replace_file": "coordinator.support.atomic_file:replace",
    "nodeagent.supervision.exits:Exit": "coordinator.support.program_messages:Exit",
    "nodeagent.supervision.exits:History": "coordinator.support.program_messages:History",
    "nodeagent.supervision.log_reader:Wanted": "coordinator.support.program_messages:LogRange",
    "nodeagent.supervision.log_reader:Line": "coordinator.support.program_messages:LogLine",
    "nodeagent.supervision.log_reader:Page": "coordinator.support.program_messages:LogPage",
    "nodeagent.servershell.programs:AskedLog": "coordinator.support.program_messages:LogRequest",
    "nodeagent.servershell.programs:AskedExits": "coordinator.support.program_messages:ExitsRequest",
    "nodeagent.servershell.status:Status": "coordinator.propagation.protocol.server_status:Status",
    "nodeagent.servershell.status:NodeStatus": "coordinator.propagation.protocol.server_status:NodeStatus",
    "nodeagent.servershell.status:RoleStatus": "coordinator.propagation.protocol.server_status:RoleStatus",
    "coordinator.mic.state.prepare_answers:Answer": "coordinator.propagation.child.prepared_body:PrepareStatus",
    "coordinator.propagation.protocol.activity:Sequence": "coordinator.propagation.protocol.orders:OrderVerifier",
    "coordinator.config.rollout_settings:Window": "coordinator.config.maintenance_windows:Window",
    "coordinator.cli.rollout_wait:retrying": "coordinator.cli.polling:retry_line",
    "coordinator.cli.commands.configuration.apply:Change": "coordinator.cli.commands.configuration.change:ChangeSubmitter",
    "coordinator.cli.commands.configuration.apply:Choice": "coordinator.cli.commands.configuration.review:ChangeOptions",
    "coordinator.cli.commands.configuration.apply:agrees": "coordinator.cli.commands.configuration.review:confirm_plan",
    "coordinator.cli.commands.configuration.apply:must_be_able_to_ask": "coordinator.cli.commands.configuration.review:require_terminal_or_yes",
    "coordinator.cli.commands.configuration.apply:planned_by": "coordinator.cli.commands.configuration.review:fetch_plan",
    "coordinator.api.etcd.grpc_server:Connection": "coordinator.api.etcd.http2_server:Connection",
    "coordinator.api.etcd.grpc_server:Server": "coordinator.api.etcd.http2_server:Server",
    "coordinator.api.etcd.http2:encode_headers": "coordinator.api.etcd.http2_headers:encode_headers",
    "coordinator.api.etcd.json_gateway:application": "coordinator.api.etcd.http_calls:application",
    "coordinator.cli.output.migrations:line": "coordinator.client.migration_text:line",
    "coordinator.cli.output.migrations:since": "coordinator.client.migration_text:format_since",
    "coordinator.cli.output.migrations:waited": "coordinator.client.migration_text:format_waiting",
    "coordinator.cli.commands.keys.kv_requests:coded": "coordinator.client.key_requests:to_base64",
    "coordinator.cli.commands.keys.kv_requests:get": "coordinator.client.key_requests:get",
    "coordinator.cli.commands.keys.kv_requests:key_bytes": "coordinator.client.key_requests:key_bytes",
    "coordinator.cli.commands.keys.kv_requests:pages": "coordinator.client.key_requests:pages",
    "coordinator.propagation.failover.succession:forced": "coordinator.propagation.failover.holders:force_holder",
    "coordinator.propagation.failover.succession:waits": "coordinator.propagation.failover.explanations:wait_reason",
    "coordinator.propagation.failover.succession:loss_warning": "coordinator.propagation.failover.explanations:loss_warning",
    "coordinator.propagation.failover.succession:lease_end": "coordinator.propagation.failover.voting:lease_end",
    "coordinator.mic.request.context:Switchover": "coordinator.mic.state.failover:PendingSwitchover",
    "coordinator.cli.catalogue:loaded": "coordinator.cli.session:_installed_catalogue",
    "coordinator.cli.passwords:asked": "coordinator.cli.password_prompt:prompt",
    "coordinator.cli.usage:told": "coordinator.cli.usage_errors:explain",
    "coordinator.domains.gate:Gate": "coordinator.domains.password_workers:PasswordWorkers",
    "coordinator.runtime.home:at": "coordinator.runtime.server_state:load",
    "coordinator.store.watch:History": "coordinator.store.history:History",
    "coordinator.tiers.desk:Desk": "coordinator.mic.request.context:RequestContext",
    "coordinator.tiers.requests_joining:Proven": "coordinator.mic.request.permissions:SignedOperation",
    "coordinator.mic.rollout.strategy:describe": f"{_FORMER_CALLS}describe",
    "coordinator.mic.restarts.outlook:next_restarts": f"{_FORMER_CALLS}next_restarts",
    "coordinator.mic.restarts.outlook:opening": f"{_FORMER_CALLS}opening",
    "coordinator.mic.restarts.outlook:urgent": f"{_FORMER_CALLS}urgent",
    "coordinator.mic.restarts.outlook:named": f"{_FORMER_CALLS}named",
    "coordinator.mic.rollout.request:check_options": f"{_FORMER_CALLS}check_options",
    "coordinator.mic.rollout.request:policy_of": f"{_FORMER_CALLS}policy_of",
    "coordinator.mic.rollout.request:policy_of_0_2": f"{_FORMER_CALLS}policy_of_0_2",
    "coordinator.mic.rollout.conditions:with_site_windows": f"{_FORMER_CALLS}with_site_windows",
    "coordinator.mic.rollout.conditions:for_undo": f"{_FORMER_CALLS}for_undo",
    "coordinator.mic.rollout.replicas:already_failing": "coordinator.mic.rollout.planning.faults:already_failing",
    "coordinator.mic.config.apply:RuledOutError": "coordinator.mic.rollout.tracks.request:RuleViolationError",
    "coordinator.mic.state.migrations:Migration": "coordinator.mic.state.records:LegacyMigration",
    "coordinator.hop.driver:Ground": "coordinator.hop.driver:DriverEnv",
    "coordinator.cli.commands.restart:Target": "coordinator.cli.fleet:Target",
    "coordinator.cli.commands.restart:describe": "coordinator.cli.fleet:describe_role",
    "coordinator.cli.commands.restart:is_pattern": "coordinator.cli.fleet:is_pattern",
    "coordinator.cli.commands.keys.kv_programs:begun": "coordinator.cli.commands.keys.user_command:spawn",
    "coordinator.mic.people.login_attempts:keep": "coordinator.mic.people.login_attempts:save",
    "coordinator.mic.people.accounts:counted": "coordinator.support.wording:count",
    "nodeagent.supervision.launcher:end_now": "coordinator.host.process_tree:kill_and_wait",
    "nodeagent.supervision.launcher:send": "coordinator.host.process_tree:send",
}
"""Maps the former `module:name` of each renamed or moved class or function to its current `module:name`, which
must accept the released calls and return what they returned.
"""

PACKAGES = {name.rpartition(".")[0] for name in MODULES}
"""The packages that used to contain the moved modules. If such a package no longer exists on disk, importing it
creates a module object in memory.
"""


class Finder(importlib.abc.MetaPathFinder, importlib.abc.Loader):
    """An import finder that resolves the former names of moved modules. It comes last in `sys.meta_path`, so it is
    consulted only for module names that have no file.
    """

    def find_spec(
        self,
        fullname: str,
        path: Sequence[str] | None,  # noqa: ARG002 the signature is importlib's
        target: types.ModuleType | None = None,  # noqa: ARG002
    ) -> importlib.machinery.ModuleSpec | None:
        if not fullname.startswith(_ROOTS) or (fullname not in MODULES and fullname not in PACKAGES):
            return None
        return importlib.machinery.ModuleSpec(fullname, self, is_package=fullname not in MODULES)

    def exec_module(self, module: types.ModuleType) -> None:
        current_name = MODULES.get(module.__name__)
        if current_name is None:
            return
        current_module = importlib.import_module(current_name)
        if module.__name__ in NAMES:
            module.__dict__.update(
                {
                    name: value
                    for name, value in vars(current_module).items()
                    if not name.startswith("_") or name == "__getattr__"
                }
            )
            for name, place in NAMES[module.__name__].items():
                setattr(module, name, _imported(place))
        else:
            sys.modules[module.__name__] = current_module
        warnings.warn(f"{module.__name__} is {current_name}", DeprecationWarning, stacklevel=2)


class _FormerMember:
    """Forwards the old name of a method or an attribute to its current name."""

    __slots__ = ("_current", "_former")

    def __init__(self, former: str, current: str) -> None:
        self._former, self._current = former, current

    def __get__(self, instance: object, owner: type) -> object:
        self._warn(owner)
        return getattr(owner if instance is None else instance, self._current)

    def __set__(self, instance: object, value: object) -> None:
        self._warn(type(instance))
        setattr(instance, self._current, value)

    def _warn(self, owner: type) -> None:
        warnings.warn(f"{owner.__name__}.{self._former} is {self._current}", DeprecationWarning, stacklevel=3)


class _AttributeLoader(importlib.machinery.SourceFileLoader):
    """Loads a module from its file, and makes its renamed or moved attributes available under their old names."""

    def exec_module(self, module: types.ModuleType) -> None:
        def former(name: str) -> object:
            in_place = {old: f"{module.__name__}:{new}" for old, new in _renamed_in(module.__name__)}
            current = _FORMER.get(module.__name__, {}).get(name) or in_place.get(name)
            if current is None:
                raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")
            warnings.warn(f"{module.__name__}:{name} is {current}", DeprecationWarning, stacklevel=2)
            return _imported(current)

        vars(module)["__getattr__"] = former
        super().exec_module(module)
        for old, new in _renamed_in(module.__name__):
            class_name, _, member = old.rpartition(".")
            if class_name:
                setattr(vars(module)[class_name], member, _FormerMember(member, new))


class _AttributeFinder(importlib.abc.MetaPathFinder):
    """An import finder that selects `_AttributeLoader` for modules with renamed or moved attributes. It comes first
    in `sys.meta_path`.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: types.ModuleType | None = None
    ) -> importlib.machinery.ModuleSpec | None:
        if fullname not in _FORMER and fullname not in former_names.BY_MODULE:
            return None
        spec = importlib.machinery.PathFinder.find_spec(fullname, path, target)
        if spec is None or not isinstance(spec.loader, importlib.machinery.SourceFileLoader):
            return None
        spec.loader = _AttributeLoader(fullname, spec.loader.path)
        return spec


def _renamed_in(module: str) -> Iterator[tuple[str, str]]:
    """Yield the old and the current name of everything that was renamed within a module."""
    for entry in former_names.BY_MODULE.get(module, "").split():
        old, _, new = entry.partition("=")
        yield old, new


def _imported(place: str) -> object:
    module, _, name = place.partition(":")
    return getattr(importlib.import_module(module), name)


def _by_module() -> dict[str, dict[str, str]]:
    """Group the entries of `ATTRIBUTES` by the module that used to define the attribute. If that module has been
    renamed too, its current name is used.
    """
    grouped: dict[str, dict[str, str]] = {}
    for former, current in ATTRIBUTES.items():
        module, _, name = former.partition(":")
        grouped.setdefault(MODULES.get(module, module), {})[name] = current
    return grouped


_FORMER = _by_module()


def install() -> None:
    """Install the import hooks that resolve former module and attribute names. The top-level packages call this
    function on import, and repeated calls have no effect.
    """
    if not any(isinstance(finder, Finder) for finder in sys.meta_path):
        sys.meta_path.insert(0, _AttributeFinder())
        sys.meta_path.append(Finder())
