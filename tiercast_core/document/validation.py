"""Checks a single document against the static rules, and reports all errors together.

`document.reading` checks the syntax and shape (rule S00), and `document.changes.transition` checks the change rules.
The result depends only on the document and the catalogue of role types. Validation never raises an exception,
however invalid the document is.
"""

import functools
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import role
from tiercast_core.document import model
from tiercast_core.document.rules import (
    application_boundaries,
    following_jobs,
    key_prefixes,
    naming,
    parameters,
    placement,
    private_sites,
    role_references,
    rollouts,
    rule_input,
    server_addresses,
    settings_folders,
    site_bandwidth,
    site_heartbeats,
    standbys,
    start_order,
)

_Rule = Callable[[rule_input.Scope, findings.Findings], None]
_RULES: tuple[_Rule, ...] = (
    naming.check_limits,  # first, so that it is reported even where there are more findings than are kept
    parameters.check_overrides,
    naming.check_schema,
    naming.check_master_domain,
    naming.check_names,
    placement.check_one_master,
    naming.check_structure,
    naming.warn_unused,
    placement.check_interfaces,
    parameters.check_types,
    parameters.check_aliases,
    role_references.check_resolved,
    parameters.check_nested_references,
    start_order.check,
    following_jobs.check_placement,
    standbys.check_standby_servers,
    application_boundaries.check_independent,
    placement.check_mics,
    placement.check_ics,
    placement.check_dcs,
    placement.check_orders,
    naming.check_ids,
    placement.check_addresses,
    private_sites.check_reachable,
    server_addresses.check_public,
    server_addresses.check_automatic,
    server_addresses.check_names,
    parameters.check_params,
    parameters.warn_nulls,
    parameters.check_no_token_secrets,
    placement.check_domains,
    placement.check_requirements,
    rollouts.check_settings,
    rollouts.check_stages_match,
    rollouts.warn_copies_sharing_worker,
    rollouts.check_time_zones,
    site_bandwidth.check,
    site_heartbeats.check,
    key_prefixes.check_no_overlap,
    key_prefixes.check_schemas,
    key_prefixes.warn_unmatched_prefixes,
    settings_folders.check_published,
    settings_folders.check_restarting_commands,
)
_LOCAL: frozenset[_Rule] = frozenset(
    (
        naming.check_limits,
        naming.check_names,
        placement.check_interfaces,
        parameters.check_types,
        parameters.check_aliases,
        parameters.check_params,
        parameters.warn_nulls,
    )
)
"""The rules whose result for one server and its roles does not depend on the other servers."""


class _Validated(msgspec.Struct, frozen=True):
    document: model.Document | None = None
    catalogue: role.Catalogue = {}
    passed: frozenset[_Rule] = frozenset()
    """The local rules that found nothing in the document, not even a reason for a warning."""
    checks: Mapping[tuple[str, int], Any] = {}
    """See `rule_input.Scope.checks`. The document keeps the maps alive, so their identities stay unique."""


class Memo:
    """Remembers the last valid document, so that the next validation can skip the unchanged servers and their roles.
    The memo never changes the result.
    """

    def __init__(self) -> None:
        self.last = _Validated()


def validate(
    document: model.Document,
    catalogue: role.Catalogue,
    *,
    lost: Sequence[findings.Path] = (),
    origin: Callable[[findings.Path], findings.Path] | None = None,
    memo: Memo | None = None,
) -> tuple[findings.Finding, ...]:
    """Check a document against the static rules. Return the errors and then the warnings, each sorted by rule and
    path, up to `limits.FINDINGS` in total. The document is valid if there is no error.

    `lost` holds the paths that could not be read; errors that only result from those missing values are omitted.
    For a compiled document, `origin` maps a path back to the source.
    """
    memo = memo or Memo()
    last = memo.last
    earlier, passed_earlier = last.document, last.passed if last.catalogue == catalogue else frozenset()
    try:
        scope = rule_input.build(document, catalogue, lost, earlier)
    except (
        RecursionError,
        ValueError,
    ):  # of nesting, or of invalid Unicode; no other rule can be checked then
        message = f"the document is nested deeper than {limits.NESTING} levels or contains invalid Unicode"
        return (findings.Finding("S19", "error", (), message),)
    if last.checks and last.catalogue == catalogue:
        in_use = {id(placed.params) for placed in scope.roles.values()}
        scope.checks.update((key, check) for key, check in last.checks.items() if key[1] in in_use)
    collector = findings.Findings(functools.partial(rule_input.locate, scope, origin))
    # A fault in `structure`, such as a server on two sites, makes it unclear where a role belongs.
    is_divisible = not lost and _lists_defined_servers_once(scope)
    changed = rule_input.narrow_to_changed_servers(scope, earlier) if earlier and is_divisible else scope
    passed = set()
    for rule in _RULES:
        reports = collector.reports
        rule(changed if rule in passed_earlier else scope, collector)
        if rule in _LOCAL and collector.reports == reports:
            passed.add(rule)
    result = collector.result()
    if is_divisible and not findings.has_errors(result):
        memo.last = _Validated(scope.document, catalogue, frozenset(passed), scope.checks)
    return result


def _lists_defined_servers_once(scope: rule_input.Scope) -> bool:
    """Return whether `structure` lists only defined servers, and each of them once."""
    return sum(map(len, scope.document.structure.values())) == len(scope.places)
