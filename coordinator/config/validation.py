"""Checks a single document against the static rules, and reports all errors together.

`config.reading` checks the syntax and shape (rule S00), and `config.changes.transition` checks the change rules.
The result depends only on the document and the catalogue of role types. Validation never raises an exception,
however invalid the document is.
"""

import functools
from collections.abc import Callable, Sequence

from coordinator import limits, role
from coordinator.config import findings, model
from coordinator.config.rules import (
    naming,
    parameters,
    placement,
    private_sites,
    role_references,
    rollouts,
    rule_input,
    server_addresses,
    site_bandwidth,
    site_heartbeats,
    standbys,
    start_order,
)

_RULES: tuple[Callable[[rule_input.Scope, findings.Findings], None], ...] = (
    naming.bounds,  # first, so that it is reported even where there are more findings than are kept
    parameters.overrides,
    naming.schema,
    naming.master_domain,
    naming.names_of_things,
    placement.one_master,
    naming.structure,
    naming.unused,
    placement.interfaces,
    parameters.types,
    parameters.aliases,
    role_references.resolve,
    parameters.nested_references,
    start_order.possible,
    standbys.second_servers,
    placement.mics,
    placement.ics,
    placement.dcs,
    placement.orders,
    naming.ids,
    placement.addresses,
    private_sites.reachable,
    server_addresses.public,
    server_addresses.automatic,
    parameters.params,
    parameters.nothing,
    parameters.token_ids,
    placement.domains,
    placement.requirements,
    rollouts.settings,
    rollouts.time_zones,
    site_bandwidth.valid,
    site_heartbeats.valid,
)


def validate(
    document: model.Document,
    catalogue: role.Catalogue,
    *,
    lost: Sequence[findings.Path] = (),
    origin: Callable[[findings.Path], findings.Path] | None = None,
) -> tuple[findings.Finding, ...]:
    """Check a document against the static rules. Return the errors and then the warnings, each sorted by rule and
    path, up to `limits.FINDINGS` in total. The document is valid if there is no error.

    `lost` holds the paths that could not be read; errors that only result from those missing values are omitted.
    For a compiled document, `origin` maps a path back to the source.
    """
    try:
        scope = rule_input.of(document, catalogue, lost)
    except (
        RecursionError,
        ValueError,
    ):  # of nesting, or of invalid Unicode; no other rule can be checked then
        message = f"the document is nested deeper than {limits.NESTING} levels or contains invalid Unicode"
        return (findings.Finding("S19", "error", (), message),)
    collector = findings.Findings(functools.partial(rule_input.located, scope, origin))
    for rule in _RULES:
        rule(scope, collector)
    return collector.result()
