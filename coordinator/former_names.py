"""The released names that were changed within their module or class. `renamed` keeps them usable.

Each key is the current name of a module. Its value lists `old=new` for a name of the module, and `Class.old=new` for a
method or an attribute, with the current name of the class. Every process loads this table, so a module's entries are
one string, which takes less memory than a mapping.
"""

BY_MODULE: dict[str, str] = {
    "coordinator.mic.jobs.collector": "ASKED_AT_ONCE=MAX_POLLS_PER_TICK",
    "coordinator.mic.monitoring.rollout_trace": "ASKED_WITHIN_S=REQUEST_TIMEOUT_S",
    "coordinator.mic.state.machine_table": "Table.asked=record_poll",
    "coordinator.mic.state.membership": "LastAsked=TargetsCache asked=target_servers",
    "coordinator.mic.views.histories": "asked=fetch",
    "coordinator.propagation.convergence": "Asked=TargetServer Convergence.asked=targets",
    "coordinator.propagation.parent.requests": "Asked=RequestReceived",
    "coordinator.propagation.protocol.port_messages": "Asked=PortCheck",
    "coordinator.propagation.server_facts": "Asked=TargetServer",
    "coordinator.propagation.stopwatch": "Asked=TraceRequest",
    "nodeagent.main.check_machine": "Asked=CheckOptions",
    "nodeagent.servershell.events": "PeersAsked=PeersResponded",
    "nodeagent.servershell.local.view_socket": "Asked=LocalRequest",
    "nodeagent.supervision.exits": "ASKED=REQUESTED",
}
