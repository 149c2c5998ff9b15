"""Static rules for a server's `public` address, for the address `auto` and for DNS names (rule S14)."""

from collections.abc import Iterator

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import (
    admin_access,
    core_params,
    expansion,
    model,
    networks,
    public_addresses,
    references,
    replica_sets,
    topology,
)
from tiercast_core.document.rules import rule_input
from tiercast_core.support import dns_names


def check_public(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each public address is valid, and that no two coordinators have the same one."""
    for name, server in scope.document.servers.items():
        text = server.labels.get(public_addresses.LABEL)
        if text is not None and public_addresses.parse(text) is None:
            collector.error(
                "S14",
                ("servers", name, "labels", public_addresses.LABEL),
                f"{text[:80]!r} is not a valid public address",
                "write a DNS name in ASCII or an IP address, such as hq.acme.example or 203.0.113.7:17401",
            )
    owners: dict[tuple[str, int | None], names.RoleName] = {}
    for placed in scope.expanded.by_type.get(core_params.MIC, ()):
        if placed.server is not None and public_addresses.of_server(scope.document.servers.get(placed.server)):
            host, port = endpoint = expansion.endpoint(scope.document, placed, None)
            if owners.setdefault(endpoint, placed.name) != placed.name:
                collector.error(
                    "S14",
                    ("servers", placed.server, "labels", public_addresses.LABEL),
                    f"the coordinators {owners[endpoint]} and {placed.name} both have the public "
                    f"address {host} with port {port}",
                    "forward a separate outside port to each coordinator, and write it as HOST:PORT",
                )


def check_names(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check the `cluster_address`, and that no instance of a standby group has a DNS name as its address."""
    for name, site in scope.document.sites.items():
        if site.cluster_address:
            problem = dns_names.find_problem(site.cluster_address)
            if site.type == "communication":
                problem = f"only the master site can have a `cluster_address`, and {name} is not the master site"
            if problem:
                collector.error("S14", ("sites", name, "cluster_address"), problem)
    for placed in (*expansion.programs(scope.expanded), *scope.expanded.seconds):
        if placed.lease and placed.server is not None and dns_names.is_name(placed.address):
            message = (
                f"{placed.server} cannot have the DNS name {placed.address} here, because the instances of "
                f"{placed.name} connect to each other without a certificate, so an outdated DNS answer could make "
                "one follow the wrong server"
            )
            hint = f"give {placed.name} an interface with an IP address"
            collector.error("S14", ("servers", placed.server, "interfaces", placed.interface), message, hint)


def check_automatic(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that only servers of private sites have the address `auto`, and that no other server needs to reach it. The
    only server of a system may always have that address.
    """
    interfaces = [
        (name, interface)
        for name, server in scope.document.servers.items()
        for interface, address in server.interfaces.items()
        if address == model.AUTO
    ]
    if not interfaces or len(scope.document.servers) == 1:
        return
    private, reasons = networks.private_servers(scope.document), dict(_externally_reached_interfaces(scope))
    for name, interface in interfaces:
        reason, hint = reasons.get((name, interface)), "give the server a fixed address"
        if any(placed.server == name for placed in scope.expanded.by_type.get(core_params.MIC, ())):
            reason, hint = "other servers connect to its coordinator", f"{hint} before you add other servers"
        elif name not in private:
            reason, hint = "it is not on a private site", f"{hint}, or set `network: private` on its site"
        if reason is not None:
            message = f"{name} cannot have the address `auto`, because {reason}"
            collector.error("S14", ("servers", name, "interfaces", interface), message, hint)


def _externally_reached_interfaces(
    scope: rule_input.Scope,
) -> Iterator[tuple[tuple[names.ServerName | None, str], str]]:
    """Yield each interface to which another machine connects, with the reason."""
    document, expanded = scope.document, scope.expanded
    for placed in (*expansion.programs(expanded), *expanded.seconds):
        for reference in placed.references:
            target = expanded.roles[references.role_of(reference)]
            if reference.startswith("address:") and placed.running and target.server != placed.server:
                reason = f"{placed.name} on {placed.server} connects to its role {target.name}"
                yield (target.server, target.interface), reason
        if placed.lease and placed.server is not None and placed.server in document.servers:
            reason = f"the other instances of {placed.name} connect to it"
            yield (placed.server, placed.interface), reason
            yield (placed.server, expansion.control_interface(document.servers[placed.server])), reason
        if (
            placed.params.get("settings_turns")
            and placed.enabled
            and placed.server
            and placed.server in document.servers
        ):
            others = replica_sets.others_at_site(expanded, placed.server, replica_sets.name_of(expanded, placed))
            if (replica := next(others, None)) is not None:
                reason = f"{replica[0]} connects to it, so that {replica[1]} can take turns with {placed.name}"
                yield (placed.server, expansion.control_interface(document.servers[placed.server])), reason
    for endpoint in admin_access.endpoints(expanded):
        yield (
            (endpoint.server, expanded.roles[endpoint.role].interface),
            f"administrators connect to its web role {endpoint.role}",
        )
    for relay in expanded.by_type.get(core_params.IC, ()):
        servers = () if relay.site is None else topology.servers_of(document, relay.site)
        if other := next((server for server in servers if server != relay.server), None):
            yield (relay.server, relay.interface), f"{other} connects to its site relay {relay.name}"
