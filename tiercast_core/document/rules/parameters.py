"""Static rules about types and parameters: S00 (overrides), S08, S15, S18."""

import itertools
import re
from collections.abc import Iterator, Mapping, Sequence

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import pydantic_params, role
from tiercast_core.document import expansion, model, references, shape
from tiercast_core.document.rules import change_rules, rule_input

_NESTED = re.compile(r"\{(?<![$%{]\{)(?:address|port):[\w-]*(?:\{[\w:-]+\}[\w-]*)+\}")
_TOKEN_SECRET = re.compile(r"tca_[0-9a-f]{12}_[0-9a-f]")


def check_overrides(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each override names a rule that can be overridden, and has a reason and an author (rule S00)."""
    for rule, override in judged.document.overrides.items():
        path = ("overrides", rule)
        if rule not in change_rules.RULES:
            hint = collector.suggest(rule, change_rules.RULES, f"the change rules are {', '.join(change_rules.RULES)}")
            collector.error("S00", path, f"there is no change rule named {rule!r}", hint)
        elif rule in change_rules.NOT_OVERRIDABLE:
            collector.error("S00", path, f"the rule {rule} cannot be overridden", "remove the override")
        for field in ("reason", "author"):
            if not getattr(override, field).strip():
                collector.error(
                    "S00",
                    (*path, field),
                    f"the {field} of the override is empty",
                    f"fill in the {field}, which is recorded in the revision history",
                )


def check_types(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that every referenced template exists and that every role has exactly one type (rule S08)."""
    templates = judged.document.templates
    for placed in rule_input.enabled_roles(judged):
        definition = judged.document.roles[placed.name]
        if definition.like is None:
            if not definition.type:
                hint = "set `type`, or set `like` to the name of a template"
                collector.error("S08", ("roles", placed.name), f"the role {placed.name} has no type", hint)
        elif definition.like not in templates and not judged.doubt.has_unknown_names("templates"):
            hint = collector.suggest(definition.like, templates, "define the template under `templates`")
            collector.error(
                "S08", ("roles", placed.name, "like"), f"there is no template named {definition.like!r}", hint
            )
        elif definition.like in templates and definition.type not in {None, templates[definition.like].type}:
            message = (
                f"the role has the type {definition.type}, but its template has the type "
                f"{templates[definition.like].type}"
            )
            collector.error("S08", ("roles", placed.name, "type"), message, "remove `type` from the role")


def check_aliases(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that every `alias://` reference resolves on the server where it is used (rule S08)."""
    if expansion.ALIAS_MARK.encode() not in judged.body:
        return
    for placed in rule_input.enabled_roles(judged):
        for below, text in _unresolved_aliases(placed.params, ()):
            match = expansion.ALIAS.search(text)
            known = _alias_paths(judged.document, placed)
            hint = (
                collector.suggest(match[1], known, "define the alias under `aliases.paths`")
                if match
                else "write an alias as alias://paths/NAME"
            )
            alias = match[0] if match else text[:80]
            collector.error(
                "S08",
                rule_input.source_path_of(judged, placed, "params", below),
                f"the alias {alias!r} is not defined",
                hint,
            )


def check_nested_references(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Reject a nested reference such as `{address:pg-{site}}` (rule S08). Such references are resolved only in
    a `tiercast/2` document.
    """
    if not references.may_be_in_body(judged.body) or not _NESTED.search(judged.body.decode()):
        return
    hint = f"write the full name of the role, or set `schema: {model.SOURCE_SCHEMA}`"
    for placed in expansion.programs(judged.expanded):
        for below, text in references.referencing_strings(placed.params):
            if match := _NESTED.search(text):
                message = f"{match[0]} is not resolved in {model.SCHEMA}, so the program receives it as text"
                path = rule_input.source_path_of(judged, placed, "params", below)
                collector.add(findings.WordFinding("S08", findings.IF_CHANGED, path, message, hint, word=match[0]))


def _alias_paths(document: model.Document, placed: expansion.PlacedRole) -> Mapping[str, str]:
    server = document.servers.get(placed.server) if placed.server else None
    return {**document.aliases.paths, **(server.paths if server else {})}


def _unresolved_aliases(value: object, path: findings.Path) -> Iterator[tuple[findings.Path, str]]:
    if isinstance(value, str):
        if expansion.ALIAS_MARK in value:
            yield path, value
    elif isinstance(value, Mapping | list | tuple):
        items = value.items() if isinstance(value, Mapping) else enumerate(value)
        for key, item in items:
            yield from _unresolved_aliases(item, (*path, key))


def warn_nulls(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Warn about a parameter whose value is `null` (rule S18). There is no warning if the `null` removes a value
    that the role inherits from its template.
    """
    if b"null" not in judged.body:
        return
    templates = judged.document.templates
    for name, shared in templates.items():
        _warn_of_null_values(("templates", name, "params"), shared.params, {}, collector)
    for name, definition in rule_input.definitions(judged).items():
        template = templates.get(definition.like or "")
        base = {} if template is None else template.params
        _warn_of_null_values(("roles", name, "params"), definition.params, base, collector)


def _warn_of_null_values(
    path: findings.Path, values: Mapping[str, object], base: object, collector: findings.Findings
) -> None:
    known = base if isinstance(base, Mapping) else {}
    for key, value in values.items():
        if isinstance(value, Mapping):
            _warn_of_null_values((*path, key), value, known.get(key), collector)
        elif value is None and known.get(key) is None:
            collector.warn(
                "S18",
                (*path, key),
                f"the parameter {key} has no value and is ignored",
                'remove the key, or write "" for an empty string',
            )


def check_no_token_secrets(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that `etcd_tokens` does not contain the secret of an API token (rule S18). Disabled roles and unused
    templates are checked too, because every server receives the whole document.
    """
    if b'"etcd_tokens"' not in judged.body:
        return
    for section in ("templates", "roles"):
        for name, definition in getattr(judged.document, section).items():
            value = definition.params.get("etcd_tokens")
            items = [((index,), item) for index, item in enumerate(value)] if isinstance(value, list) else [((), value)]
            for below, item in items:
                if _TOKEN_SECRET.search(str(item)):
                    collector.error(
                        "S18",
                        (section, name, "params", "etcd_tokens", *below),
                        "etcd_tokens contains the secret of an API token, which would be sent to every server",
                        "write only the token's ID, which `tiercast admin token list` shows; "
                        "if others can read this file, revoke the token",
                    )


def check_params(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that each role's parameters match its type (rule S18), and that no two roles of a server use the same
    port (rule S15).
    """
    port_owners: dict[tuple[str, int], str] = {
        (server, limits.PORT_SHELL): "the server agent" for server in judged.servers
    }
    checks: dict[tuple[str, int], _ParamsCheckResult] = judged.checks
    for placed in rule_input.enabled_roles(judged):
        role_type = judged.catalogue.get(placed.type)
        if role_type is None:
            if placed.type:
                _report_unknown_type(judged, placed, collector)
            continue
        check = checks.get((placed.type, id(placed.params)))
        if check is None:
            check = checks[placed.type, id(placed.params)] = _check_values(placed.params, role_type)
        for fault in check.faults:
            path = rule_input.source_path_of(judged, placed, "params", fault.path)
            collector.error(
                "S18",
                path,
                f"{placed.type} {findings.format_path(fault.path) or placed.name}: {fault.message}",
                fault.hint,
            )
        for warning in check.warnings:
            path = rule_input.source_path_of(judged, placed, "params", warning.path)
            report = collector.error_if_changed if warning.rejects_change else collector.warn
            report("S18", path, f"{placed.type} {placed.name}: {warning.message}", warning.hint)
        if placed.server is not None:
            _check_port_conflicts(placed, check.ports, port_owners, collector)


class _ParamsCheckResult(msgspec.Struct, frozen=True, gc=False):
    """The result of validating one set of parameters against its role type."""

    faults: Sequence[shape.Fault] = ()
    warnings: Sequence[role.Doubt] = ()
    ports: tuple[int, ...] = ()


def _report_unknown_type(scope: rule_input.Scope, placed: expansion.PlacedRole, collector: findings.Findings) -> None:
    otherwise = f"install the role type on the server that runs {placed.name}; otherwise that server rejects the role"
    hint = collector.suggest(placed.type, scope.catalogue, otherwise)
    collector.warn(
        "S18",
        rule_input.source_path_of(scope, placed, "type"),
        f"the role type {placed.type!r} is not installed here, so its parameters cannot be checked",
        hint,
    )


def _check_values(values: expansion.Params, role_type: role.RoleType) -> _ParamsCheckResult:
    try:
        parsed = role_type.read(values)
    except msgspec.ValidationError as error:
        if isinstance(error, pydantic_params.ParamsError):
            return _ParamsCheckResult(
                [shape.Fault(item.path, item.message) for item in error.faults[: limits.FINDINGS]]
            )
        return _ParamsCheckResult(
            [
                fault
                if fault.path or fault.missing
                else msgspec.structs.replace(fault, path=_guess_faulty_parameter(values, role_type, str(error)))
                for fault in itertools.islice(shape.faults(values, role_type.params), limits.FINDINGS)
            ]
        )
    return _ParamsCheckResult((), role_type.doubts(parsed), role_type.ports(parsed))


def _guess_faulty_parameter(values: expansion.Params, role_type: role.RoleType, message: str) -> findings.Path:
    """Guess which parameter caused a validation error, if the role type's error does not name one.

    Look for a parameter whose removal makes the error disappear, and prefer one that the message mentions. If there
    is none, choose a required parameter that the message mentions.
    """
    candidates = sorted(values, key=lambda key: (key not in message, message.find(key)))
    for key in candidates:
        try:
            role_type.read({name: value for name, value in values.items() if name != key})
        except msgspec.ValidationError as error:
            if str(error) == message or "missing required field" in str(error):
                continue
        return (key,)
    return tuple(key for key in candidates[:1] if key in message)


def _check_port_conflicts(
    placed: expansion.PlacedRole,
    ports: tuple[int, ...],
    port_owners: dict[tuple[str, int], str],
    collector: findings.Findings,
) -> None:
    assert placed.server is not None
    for port in ports:
        if port_owners.setdefault((placed.server, port), placed.name) != placed.name:
            path = ("roles", placed.name, "params", *_port_path(placed, port))
            message = f"the port {port} on {placed.server} is already used by {port_owners[placed.server, port]}"
            collector.error("S15", path, message, "choose another port, or move one of the roles to another server")


def _port_path(placed: expansion.PlacedRole, port: int) -> findings.Path:
    """Return the path of the parameter that sets a role's port. Return an empty path if no parameter sets it,
    because the port is a default.
    """
    ready = placed.params.get("ready")
    if placed.params.get("port") == port:
        return ("port",)
    return ("ready", "tcp") if isinstance(ready, Mapping) and ready.get("tcp") == port else ()
