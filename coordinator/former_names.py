"""The released names that were changed within their module or class. `renamed` keeps them usable.

Each key is the current name of a module. Its value lists `old=new` for a name of the module, and `Class.old=new` for a
method or an attribute, with the current name of the class. Every process loads this table, so a module's entries are
one string, which takes less memory than a mapping.
"""

BY_MODULE: dict[str, str] = {
    "coordinator.api.etcd.json_messages": "TOLD_CHARACTERS=ERROR_CHARACTERS",
    "coordinator.api.http.forwarding": "SaidNoError=CoordinatorError",
    "coordinator.cli.commands.configuration.prepared": "TOLD=MAX_LISTED",
    "coordinator.config.changes.excerpt": "Told=Rendered",
    "coordinator.config.changes.text_changes": "Shared.told=compute_diff",
    "coordinator.config.changes.transition": "AbsentServer.told=description",
    "coordinator.config.changes.undone": "told=format_path",
    "coordinator.config.migration.mic": "told=format_members",
    "coordinator.config.reading.syntax_errors": "Told=ParseError",
    "coordinator.mic.config.revision_traces": "told=format_trace_id",
    "coordinator.mic.jobs.collector": "ASKED_AT_ONCE=MAX_POLLS_PER_TICK",
    "coordinator.mic.migration.outdated": "told=describe_clients",
    "coordinator.mic.monitoring.rollout_trace": "ASKED_WITHIN_S=REQUEST_TIMEOUT_S",
    "coordinator.mic.state.holds": "told=format_hold",
    "coordinator.mic.state.machine_table": "Table.asked=record_poll",
    "coordinator.mic.state.membership": "LastAsked=TargetsCache asked=target_servers",
    "coordinator.mic.views.histories": "asked=fetch",
    "coordinator.propagation.child.prepared_body": "Told=PrepareStatus",
    "coordinator.propagation.convergence": "Asked=TargetServer Convergence.asked=targets",
    "coordinator.propagation.parent.requests": "Asked=RequestReceived",
    "coordinator.propagation.protocol.activity": "Told=InstanceReport",
    "coordinator.propagation.protocol.port_messages": "Asked=PortCheck",
    "coordinator.propagation.server_facts": "Asked=TargetServer",
    "coordinator.propagation.stopwatch": "Asked=TraceRequest",
    "coordinator.runtime.store.copies": "Said=CopyProgress",
    "coordinator.runtime.store.fleet_query": "Told=QueryResult",
    "coordinator.runtime.store.receive": "SAID=PROBLEM_FILE",
    "coordinator.store.backends.etcd.broken_connections": "told_by_tls=explain_tls_failure",
    "coordinator.store.backends.raft.catching_up": "TOLD=ALARM",
    "nodeagent.main.check_machine": "Asked=CheckOptions",
    "nodeagent.roles.programs.run_record": "SAID_LINES=OUTPUT_LINES",
    "nodeagent.servershell.events": "PeersAsked=PeersResponded",
    "nodeagent.servershell.local.view_socket": "Asked=LocalRequest",
    "nodeagent.servershell.requests.store_orders": "SAID=PROBLEM_FILE",
    "nodeagent.supervision.exits": "ASKED=REQUESTED SAID_BYTES=OUTPUT_BYTES",
    "nodeagent.supervision.log_writer": "Writer.said_bytes=output_bytes",
}
