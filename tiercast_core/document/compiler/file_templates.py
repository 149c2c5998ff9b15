"""Renders the files of a role that are written as Jinja templates.

The address of a role is rendered as a reference such as `{address:b001-pg}`, not as an IP address. The server
resolves the reference later. The file therefore stays correct when the role moves, or when another instance of a
standby group becomes active.
"""

import contextvars
import functools
import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import jinja2
import msgspec

from tiercast.api import findings
from tiercast_core import names
from tiercast_core.document import references
from tiercast_core.document.compiler import (
    late_values,
    layout,
    parameters,
    placeholders,
    role_templates,
    sandbox,
    source,
    template_dialect,
    template_errors,
    template_samples,
    template_values,
    template_warnings,
    values,
)
from tiercast_core.support import dns_names

_VARIABLE = re.compile(r"\{var:([^\s{}]+)\}")


class _Site(template_values.TemplateObject):
    def __init__(self, context: values.PlaceholderFiller, site: layout.Site) -> None:
        self._context, self._site = context, site
        self.name, self.labels = site.name, dict(sorted(site.labels.items()))

    @property
    def servers(self) -> list[_ServerView]:
        servers = sorted(self._site.servers.values(), key=lambda server: server.name)
        sandbox.METER.get().spend(len(servers))
        return [_ServerView(self._context, server) for server in servers]

    @property
    def roles(self) -> list[_RoleView]:
        return _running_roles(self._context, (role for server in self._site.servers.values() for role in server.roles))

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _Site) and other.name == self.name

    def __hash__(self) -> int:
        return hash(self.name)


class _ServerView(template_values.TemplateObject):
    def __init__(self, context: values.PlaceholderFiller, server: layout.Server) -> None:
        self._context, self._server = context, server
        self.name = server.name

    @property
    def labels(self) -> Mapping[str, str]:
        return dict(sorted(self._server.settings.labels.items()))

    @property
    def roles(self) -> list[_RoleView]:
        return _running_roles(self._context, self._server.roles)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _ServerView) and other.name == self.name

    def __hash__(self) -> int:
        return hash(self.name)


class _RoleView(template_values.TemplateObject):
    def __init__(self, context: values.PlaceholderFiller, role: layout.Role) -> None:
        self._context, self._role = context, role
        self.name, self.short_name = role.name, role.definition.key

    @property
    def like(self) -> str | None:
        like: str | None = self._role.definition.field("like")
        return like

    @property
    def type(self) -> str | None:
        return _field_or_inherited(self._context, self._role, "type")  # type: ignore[return-value]  # the type of this field

    @property
    def address(self) -> str:
        is_own = self._role is self._context.role and late_values.FILE.get().has_placeholders
        return "{address}" if is_own else f"{{address:{self.name}}}"

    @property
    def port(self) -> str | int | None:
        if self._role is not self._context.role:
            return f"{{port:{self.name}}}"
        probes = {key: self._context.params.get(key) for key in references.PROBES}
        declared = {
            key: {k: v for k, v in probe.items() if k != "exec"}
            for key, probe in probes.items()
            if isinstance(probe, dict)
        }
        return references.port(
            names.RoleTypeName(self.type or ""),
            self._context.value(declared, placeholders.FillingComponent.COMPILER, typed=True),
        )

    @property
    def server(self) -> _ServerView | None:
        return None if self._role.server is None else _ServerView(self._context, self._role.server)

    @property
    def site(self) -> _Site | None:
        return None if self._role.site is None else _Site(self._context, self._role.site)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, _RoleView) and other.name == self.name

    def __hash__(self) -> int:
        return hash(self.name)


class _Variables(template_values.TemplateObject):
    def __init__(self, context: values.PlaceholderFiller) -> None:
        self._context = context

    def __getitem__(self, name: str) -> object:
        value = self._context.variable(name, placeholders.FillingComponent.SERVER)
        if value is msgspec.UNSET or value is None:
            raise KeyError(name)
        return _template_value(value, self._context.used[name], self._context.shared.numbers)

    def __contains__(self, name: str) -> bool:
        return self._context.variable(name, placeholders.FillingComponent.SERVER) not in (msgspec.UNSET, None)

    def __repr__(self) -> str:
        return "vars"

    __iter__ = None


def _template_value(value: object, path: findings.Path, numbers: source.Numbers) -> object:
    """Convert the value of the variable at `path` for a template. A number with its own spelling becomes a number
    again. The keys of all maps are sorted, so that the output does not depend on their order in the document.
    """
    sandbox.METER.get().spend(1)
    if isinstance(value, dict):
        return {key: _template_value(value[key], (*path, key), numbers) for key in sorted(value)}
    if isinstance(value, list):
        return [_template_value(item, (*path, index), numbers) for index, item in enumerate(value)]
    return template_values.variable_for_template(value, numbers.get(path), path)


def _field_or_inherited(context: values.PlaceholderFiller, role: layout.Role, name: str) -> object:
    """Return a field of a role. If the role does not set the field, return the value from the role's template."""
    value = role.definition.field(name)
    template = context.shared.document.templates.get(role.definition.field("like") or "")
    return getattr(template, name, None) if value is None else value


def _running_roles(context: values.PlaceholderFiller, roles: Iterable[layout.Role]) -> list[_RoleView]:
    ordered = sorted(roles, key=lambda role: role.name)
    sandbox.METER.get().spend(len(ordered))
    return [
        _RoleView(context, role)
        for role in ordered
        if role.server and _field_or_inherited(context, role, "enabled") is not False
    ]


def _query_roles(
    context: values.PlaceholderFiller,
    like: str | None = None,
    **criteria: Any,  # noqa: ANN401 values of a template
) -> list[_RoleView]:
    """Implement the template function `roles(like=..., type=..., site=...)`, which returns the enabled, placed
    roles that match all given criteria. `site` defaults to the site of the role whose file is being rendered, and
    `*` selects all sites.
    """
    shared, own_site = context.shared, context.role.site
    if unknown := criteria.keys() - {"type", "site"}:
        raise jinja2.TemplateRuntimeError(
            f"roles() has no argument named {min(unknown)}; it accepts only like, type and site"
        )
    if like is not None and like not in shared.document.templates:
        hint = findings.suggest(str(like), shared.document.templates)
        raise jinja2.TemplateRuntimeError(f"there is no template named {like!r}{hint and f'; {hint}'}")
    site_name = str(criteria.get("site", own_site.name if own_site else "*"))
    candidates: Iterable[layout.Role] = shared.layout.roles.values()
    shared.record_site_dependency(None if site_name == "*" else shared.layout.sites.get(site_name))
    if site_name != "*":
        if site_name not in shared.layout.sites:
            raise jinja2.TemplateRuntimeError(f"there is no site named {site_name!r}")
        candidates = [role for server in shared.layout.sites[site_name].servers.values() for role in server.roles]
    kind = criteria.get("type")
    return [
        role
        for role in _running_roles(context, candidates)
        if like in {None, *role_templates.inheritance_chain(shared.document.templates, role.like)}
        and kind in {None, role.type}
    ]


class _Compiled(msgspec.Struct, frozen=True):
    template: jinja2.Template
    names: frozenset[str]
    """The names that the template reads directly. Only the variables with these names are evaluated in advance."""
    variables: frozenset[str]
    """The names of all variables that the template may read, even in a branch that no role takes."""
    doubtful_comments: tuple[int, ...]


@functools.lru_cache(256)
def _compile_template(text: str) -> _Compiled:
    template, words = sandbox.compile_template(text), sandbox.referenced_names(text)
    return _Compiled(
        template,
        frozenset(word for word in words if "." not in word),
        frozenset(word.removeprefix("vars.") for word in words),
        sandbox.suspicious_comment_lines(text),
    )


def render_file(context: values.PlaceholderFiller, leaf: parameters.PerRoleValue) -> str:
    """Render a file for one role and fill in its placeholders. Raises `LimitError` if the document grows too
    large.
    """
    text, shared, meter = str(leaf.value), context.shared, sandbox.StepCounter()
    if context.role.server is None or context.quiet:
        context.mentioned.update(re.findall(r"[\w-]+", text))
        return text
    try:
        result = contextvars.copy_context().run(_render_and_report, context, leaf, meter)
    except sandbox.LimitExceededError as error:
        raise layout.LimitError(context.path(), str(error), "simplify the template") from None
    shared.template_steps += meter.steps
    shared.account.template_steps += meter.steps
    if shared.template_steps > sandbox.STEPS_PER_DOCUMENT:
        message = (
            "the document's file templates together need too many evaluation steps (limit "
            f"{sandbox.STEPS_PER_DOCUMENT:,} steps)"
        )
        raise layout.LimitError(context.path(), message, "simplify the templates that many roles use")
    result = shared.intern(result, context.path)
    if leaf.filler is placeholders.FillingComponent.SERVER:
        return values.as_text(context.text(result, leaf.filler))
    if next(references.in_text(result), None):
        context.error("", "a file with `placeholders: false` cannot contain the address or port of a role")
    return result


def _render_and_report(
    context: values.PlaceholderFiller, leaf: parameters.PerRoleValue, meter: sandbox.StepCounter
) -> str:
    """Render a template, and report its errors and warnings. The function sets context variables and does not reset
    them.
    """
    text, rendering = str(leaf.value), template_warnings.Rendering()
    template_warnings.CURRENT.set(rendering)
    try:
        compiled = _compile_template(text)
        result = _render(context, leaf, compiled, meter)
    except template_errors.FAILURES as error:
        last = next(reversed(rendering.warnings), None)
        if (
            last is not None
            and last.rejection
            and last.line == (template_errors.find_line(error) or 1)
            and isinstance(error, TypeError)
        ):
            _report_unevaluable_line(context, text, last)
        else:
            _report_template_error(context, text, error)
        return ""
    warnings = rendering.warnings
    late = next((warning for warning in warnings if warning.rejection), None)
    if late and not any(_matches_sample_rendering(context, leaf, compiled, result, n) for n in template_samples.SETS):
        _report_unevaluable_line(context, text, late)
        return ""
    for number in compiled.doubtful_comments:
        message = (
            f"the `{{#` on line {number} of the file template starts a comment, which removes all text "
            "up to the next `#}`"
        )
        hint = "to keep the text, put it between {% raw %} and {% endraw %}"
        context.error(_line_text(text, number), message, hint, severity="warning")
    for warning in warnings:
        message = f"line {warning.line} of the file template {warning.message}"
        severity = findings.IF_CHANGED if warning.is_mistake else "warning"
        context.error(_line_text(text, warning.line), message, warning.hint, severity=severity)
    return result


def _render(
    context: values.PlaceholderFiller,
    leaf: parameters.PerRoleValue,
    compiled: _Compiled,
    meter: sandbox.StepCounter,
    sample: Callable[[re.Match[str]], str] | None = None,
) -> str:
    text, role, variables = str(leaf.value), _RoleView(context, context.role), _Variables(context)
    place = {"site": role.site, "server": role.server, "role": role}
    place_names = {word: owner.name for word, owner in place.items() if owner is not None}
    has_placeholders = leaf.filler is placeholders.FillingComponent.SERVER
    has_dns_name = functools.partial(_has_dns_name, context)
    late_values.FILE.set(late_values.RenderedFileInfo(place_names, has_placeholders, sample, has_dns_name=has_dns_name))
    sandbox.METER.set(meter)
    context.mentioned |= compiled.variables
    context.mentioned.update(_VARIABLE.findall(text) if "{var:" in text else ())
    provided = {
        **place,
        "vars": variables,
        "roles": sandbox.Function(functools.partial(_query_roles, context)),
    }
    own = {**compiled.template.globals, **provided}
    direct = {name: variables[name] for name in sorted(compiled.names) if name in variables}
    hidden = {name: own[name] for name in own.keys() & direct.keys()}
    return sandbox.render(compiled.template, {**own, **direct, template_dialect.HIDDEN: hidden}, meter)


def _has_dns_name(context: values.PlaceholderFiller, name: str) -> bool:
    role = context.find_role(context.text(name, placeholders.FillingComponent.COMPILER))
    if role is None or role.server is None:
        return False
    server = values.server_context(context.shared, role.server)
    server.quiet = True  # the errors in the addresses are reported for the server itself
    addresses = server.value(role.server.settings.interfaces, placeholders.FillingComponent.COMPILER)
    return any(map(dns_names.is_name, addresses.values()))


def _matches_sample_rendering(
    context: values.PlaceholderFiller,
    leaf: parameters.PerRoleValue,
    compiled: _Compiled,
    result: str,
    sample_set: int,
) -> bool:
    """Return whether `result` is the file that the template gives if it knows one set of sample values."""

    def sample(match: re.Match[str]) -> str:
        if match["kind"] != placeholders.VARIABLE:
            return template_samples.value(match, sample_set)
        value = context.variable(match["argument"], placeholders.FillingComponent.SERVER)
        return match[0] if value is msgspec.UNSET else values.as_text(value)

    meter = sandbox.StepCounter()
    try:
        wanted = _render(context, leaf, compiled, meter, sample)
    except (*template_errors.FAILURES, sandbox.LimitExceededError):
        return True  # the samples do not suit this template
    finally:
        context.shared.sample_steps += meter.steps
    filled = late_values.fill_placement
    return filled(filled(wanted)) == filled(filled(result))  # the value of a variable may have placeholders too


def _report_unevaluable_line(
    context: values.PlaceholderFiller, text: str, warning: template_warnings.TemplateWarning
) -> None:
    message = f"line {warning.line} of the file template cannot be evaluated: {warning.rejection}"
    context.error(_line_text(text, warning.line), message, warning.hint)


def _line_text(text: str, number: int) -> str:
    lines = text.split("\n")
    return lines[min(number, len(lines)) - 1].strip()


def _report_template_error(context: values.PlaceholderFiller, text: str, error: Exception) -> None:
    """Report an exception from a file template as a validation error that points to the responsible word or line of
    the template.
    """
    number = template_errors.find_line(error) or 1
    line = _line_text(text, number)
    reason, hint = template_errors.explain(error)
    if undefined := template_errors.find_undefined_name(error):
        _report_undefined(context, line, undefined)
    elif unknown := template_errors.find_unknown_filter(error):
        context.error(unknown[1], f"the file template uses the {reason}", hint)
    elif isinstance(error, jinja2.TemplateSyntaxError):
        context.error(line, f"line {number} of the file template has a syntax error: {reason}", hint)
    else:
        context.error(line, f"line {number} of the file template cannot be evaluated: {reason}", hint)


def _report_undefined(context: values.PlaceholderFiller, line: str, name: str) -> None:
    attributes = ("name", "address", "port", "labels", "servers", "like", "type")
    known = (*template_dialect.OWN_NAMES, *context.variable_names(), *attributes)
    hint = context.shared.collector.suggest(
        name, [other for other in known if other != name], "define the variable under `variables`"
    )
    context.error(line[max(line.find(name), 0) :], f"the file template uses {name!r}, which is not defined", hint)
