"""Reports each `{address:ROLE}` and `{port:ROLE}` reference that does not resolve (rule S08). Such a reference
stays in the parameters as plain text.

A reference to an unknown role is only a warning, because `tiercast/1` accepts any text in braces.
"""

from tiercast.api import findings
from tiercast_core.document import altered, expansion, references
from tiercast_core.document.rules import rule_input

_OWN_BRACES = "if the braces are part of the file's own syntax, set `placeholders: false` on the file"


def check_resolved(judged: rule_input.Scope, collector: findings.Findings) -> None:
    """Report every reference to a role that does not resolve (rule S08)."""
    if not references.may_be_in_body(judged.body) or judged.doubt.has_unknown_names("roles"):
        return
    for placed in expansion.unresolved_programs(judged.document):
        if not placed.enabled:
            continue
        for below, text in references.referencing_strings(placed.params):
            for reference in references.in_text(text):
                if reference not in placed.references:
                    _report_unresolved(judged, placed, below, reference, collector)


def _report_unresolved(
    scope: rule_input.Scope,
    placed: expansion.PlacedRole,
    below: findings.Path,
    reference: str,
    collector: findings.Findings,
) -> None:
    name = references.role_of(reference)
    target = scope.expanded.roles.get(name)
    if target is None:
        if references.is_likely_literal(reference):
            return
        cause = f"there is no role {name!r}"
        hint = collector.suggest(name, scope.expanded.roles, _OWN_BRACES if below[0] == "files" else "")
    elif name == placed.name:
        cause = "it refers to the role itself"
        hint = "write {address}" if reference.startswith("address:") else "write the port number"
    elif target.server is None and not scope.doubt.misnamed:
        cause = f"the role {name} is not placed on a server"
        hint = "place the role on a server in `structure`"
    elif target.address:
        cause, hint = f"the document defines no port for {name}", f"set `port` in the params of {name}"
        if target.type == references.PROCESS:
            hint = f"give {name} a probe with its port: `ready: {{tcp: 6379}}`"
    else:
        return  # S07 or S05 reports the cause
    path = rule_input.source_path_of(scope, placed, "params", below)
    message = f"{{{reference}}} stays as text, because {cause}"
    if target is None:
        collector.warn("S08", path, message, hint)
    else:
        concerns = [("roles", placed.name), (altered.REFERENCE, placed.name, reference)]
        collector.error_if_changed("S08", path, message, hint, concerns=concerns)
