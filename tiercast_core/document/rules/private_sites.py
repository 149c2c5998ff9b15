"""Static rules for sites with a private network: nothing outside such a site may depend on its addresses."""

from tiercast.api import findings
from tiercast_core.document import core_params, expansion, networks, public_addresses, references, standby
from tiercast_core.document.rules import rule_input

_HINT = "move the role to a site with a routed network, or remove `network: private`"


def check_reachable(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that the coordinator, every referenced role and every standby instance is reachable from where it is
    needed (rules S08 and S14).
    """
    private = networks.private_servers(scope.document)
    if not private:
        return
    _check_coordinators_reachable(scope, collector)
    for placed in (*expansion.programs(scope.expanded), *scope.expanded.seconds):
        for reference in placed.references:
            target = scope.expanded.roles[references.role_of(reference)]
            is_reachable = networks.reaches(scope.document, placed.site, target.site) or _is_public(scope, target)
            if reference.startswith("address:") and not is_reachable:
                _report_unreachable(scope, placed, target, collector)
    for standby_group in standby.groups(scope.expanded).values():
        sites = sorted({scope.places.get(instance.server, "") for instance in standby_group.instances})
        private_sites = [private[instance.server] for instance in standby_group.instances if instance.server in private]
        if len(sites) > 1 and private_sites:
            placed = scope.expanded.roles[standby_group.instances[0].role]
            field, below = ("group", ()) if standby_group.is_role_group else ("params", ("standby_on",))
            message = (
                f"the instances of {placed.name} are on several sites, but the site {private_sites[0]} "
                "has a private network"
            )
            collector.error(
                "S08",
                rule_input.source_path_of(scope, placed, field, below),
                message,
                "place all instances on the same site",
            )


def _is_public(scope: rule_input.Scope, placed: expansion.PlacedRole) -> bool:
    return (
        placed.server is not None and public_addresses.of_server(scope.document.servers.get(placed.server)) is not None
    )


def _report_unreachable(
    scope: rule_input.Scope,
    placed: expansion.PlacedRole,
    target: expansion.PlacedRole,
    collector: findings.Findings,
) -> None:
    word = f"{{address:{target.name}}}"
    below = next((path for path, text in references.referencing_strings(placed.params) if word in text), ())
    message = f"{word} cannot be reached from {placed.site}, because the site {target.site} has a private network"
    path = rule_input.source_path_of(scope, placed, "params", below)
    collector.add(findings.WordFinding("S08", "error", path, message, _HINT, word=word))


def _check_coordinators_reachable(scope: rule_input.Scope, collector: findings.Findings) -> None:
    document = scope.document
    coordinators = scope.expanded.by_type.get(core_params.MIC, ())
    for placed in coordinators:
        if placed.site is not None and networks.of_site(document, placed.site):
            message = f"the master site {placed.site} cannot have a private network, because all sites connect to it"
            collector.error(
                "S14", ("sites", placed.site, "labels", networks.LABEL), message, "remove `network: private`"
            )
            return
    addresses = {placed.address: placed.name for placed in coordinators if not _is_public(scope, placed)}
    for server in networks.private_servers(document).keys() & document.servers.keys():
        for interface, address in document.servers[server].interfaces.items():
            if address in addresses:
                message = (
                    f"{address} is also the address of the coordinator {addresses[address]}, so the servers of this "
                    "private site could not reach that coordinator"
                )
                collector.error(
                    "S14",
                    ("servers", server, "interfaces", interface),
                    message,
                    "choose another address, or give the coordinator's server a `public` address",
                )
