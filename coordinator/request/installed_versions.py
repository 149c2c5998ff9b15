"""Collects the last known version of every component. An offline server counts with the versions that it last
reported.
"""

from coordinator.request import context
from tiercast_core import names
from tiercast_core.document import topology
from tiercast_core.document.rules import versions
from tiercast_core.propagation.protocol import messages


def outdated_servers(ctx: context.RequestContext) -> dict[names.ServerName, versions.InstalledVersions]:
    """Return the servers on which an agent or a worker process uses an older protocol."""
    view, workers = ctx.convergence, _connected_workers(ctx)
    result = {}
    for server, item in view.targets.items():
        facts = view.facts[server]
        agent = messages.PROTOCOL if facts.ack is None else facts.ack.max_protocol
        behind = {name: protocol for name, protocol in workers.get(item.name, {}).items() if protocol < agent}
        behind |= {
            worker.node: worker.max_protocol
            for worker in (facts.ack.workers if facts.ack else ())
            if worker.max_protocol < agent
        }
        if behind or agent < messages.PROTOCOL:
            is_connected = bool(facts.links) or item.name in workers
            result[item.name] = versions.InstalledVersions(agent, behind, is_connected)
    return result


def _connected_workers(ctx: context.RequestContext) -> dict[names.ServerName, dict[names.NodeName, int]]:
    """Return the older worker processes whose relay, web role or domain centre is connected to this coordinator."""
    result: dict[names.ServerName, dict[names.NodeName, int]] = {}
    for child in ctx.master.publisher.children.values():
        hello, server = child.hello, child.admit.server
        if hello.max_protocol < messages.PROTOCOL and hello.name and server in ctx.state.expanded.by_server:
            for node in topology.nodes(ctx.state.expanded, server):
                if any(placed.name == hello.name for placed in node.roles):
                    result.setdefault(server, {})[node.name] = hello.max_protocol
    return result
