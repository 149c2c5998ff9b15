"""Renders the template of `kv render` in the sandbox of file templates. The module is pure.

Invariants:

- The text of a key is only data. It is neither rendered again nor searched for placeholders.
- An error or a warning is one line, whatever the names and values of the keys contain.
- An error or a warning is shown only if it would be the same without the values of secrets.
"""

import contextvars
import functools
from collections.abc import Mapping

import jinja2
import msgspec

from tiercast import errors
from tiercast.common import redaction, wording
from tiercast_cli.keys.render import functions, own_names, snapshot
from tiercast_core.document.compiler import late_values, sandbox, template_dialect, template_errors, template_warnings

SIZE_CHARACTERS = 4 * 1024 * 1024  # the largest value of a key fits, with room for the text around it
_WARNINGS_SHOWN = 10  # a loop can cause one for each key


class TemplateError(errors.TiercastError):
    """The template cannot be rendered with the current keys."""

    code = "invalid"

    def __init__(self, message: str, *, hint: str = "", place: str = "") -> None:
        super().__init__(message, hint=hint)
        self.place = place
        """The template and its line."""


class Rendered(msgspec.Struct, frozen=True):
    text: str
    warnings: tuple[str, ...]
    empty_prefixes: tuple[str, ...] = ()
    has_secrets: bool = False


def render(
    name: str,
    text: str,
    reader: functions.Reader,
    environment: Mapping[str, str] | None = None,
    key_prefix: str = snapshot.USER_KEYS,
) -> Rendered:
    """Render the template `text` from the file `name`. The absolute `key_prefix` precedes relative names. Raises
    `TemplateError`.
    """
    create_data = functools.partial(functions.Functions, reader, environment or {}, key_prefix)
    result = _attempt(name, text, data := create_data())
    if data.has_secrets and (isinstance(result, TemplateError) or result.warnings or result.empty_prefixes):
        result = _hide_secrets(name, result, _attempt(name, text, create_data(hides_secrets=True)))
    if isinstance(result, TemplateError):
        raise result
    return result


def _hide_secrets(
    name: str, real: Rendered | TemplateError, hidden: Rendered | TemplateError
) -> Rendered | TemplateError:
    """Keep only the messages that a rendering with placeholders has too, because a filter can disguise a secret."""
    if isinstance(real, TemplateError):
        if isinstance(hidden, TemplateError) and (hidden.message, hidden.hint) == (real.message, real.hint):
            return real
        return TemplateError(f"{real.place}: the template has an error that is not shown, as it could quote a secret")
    safe = set() if isinstance(hidden, TemplateError) else {*hidden.warnings, *hidden.empty_prefixes}
    other = wording.escape_line_breaks(f"{name} has a warning that is not shown, as it could quote a secret")
    return msgspec.structs.replace(
        real,
        warnings=tuple(one if one in safe else other for one in real.warnings),
        empty_prefixes=tuple(one for one in real.empty_prefixes if one in safe),
    )


def _attempt(name: str, text: str, data: functions.Functions) -> Rendered | TemplateError:
    rendering = template_warnings.Rendering(rejects_wrong_numbers=True)
    try:
        result = contextvars.copy_context().run(_render, name, text, data.names(), rendering)
    except (*template_errors.FAILURES, sandbox.LimitExceededError) as error:
        reason, hint = _explain(error)
        if isinstance(error, TypeError):
            reason += rendering.cause_of_none
        line = template_errors.find_line(error)
        place = wording.escape_line_breaks(f"{name}{f', line {line}' if line else ''}")
        return TemplateError(f"{place}: {wording.escape_line_breaks(reason)}", hint=hint, place=place)
    return msgspec.structs.replace(result, empty_prefixes=tuple(data.empty_prefixes), has_secrets=data.has_secrets)


def _explain(error: Exception) -> tuple[str, str]:
    if isinstance(error, sandbox.LimitExceededError):
        return redaction.reason(error), "simplify the template"
    if undefined := template_errors.find_undefined_name(error):
        if template_errors.is_missing_field(error):
            return f"a value has no field {undefined!r}", "for an optional field, use the filter `default`"
        if undefined in own_names.NAMES:
            hint = "the template assigns this name, which is therefore its own; set it in every case, or rename it"
            return f"{undefined!r} is not defined", hint
        provided = (*functions.USAGE, "server", "site")
        hint = f"a template has {', '.join(provided)}; for an optional value, use the filter `default`"
        return f"{undefined!r} is not defined", hint
    return template_errors.explain(error)


@functools.lru_cache(64)
def _compile(text: str) -> tuple[jinja2.Template, tuple[int, ...], frozenset[str]]:
    return sandbox.compile_template(text), sandbox.suspicious_comment_lines(text), own_names.find(sandbox.parse(text))


def _render(name: str, text: str, names: Mapping[str, object], rendering: template_warnings.Rendering) -> Rendered:
    template_warnings.CURRENT.set(rendering)
    late_values.FILE.set(late_values.RenderedFileInfo({}, has_placeholders=False, has_references=False))
    meter = sandbox.StepCounter(SIZE_CHARACTERS)
    sandbox.METER.set(meter)
    template, comments, own = _compile(text)
    provided = {word: value for word, value in names.items() if word not in own}
    result = sandbox.render(template, {**provided, template_dialect.HIDDEN: {}}, meter)
    if not result.isascii() and any("\ud800" <= character <= "\udfff" for character in result):
        raise jinja2.TemplateRuntimeError("the result contains a surrogate, which UTF-8 cannot encode")
    warnings = [
        *(f"{name}, line {line}: `{{#` starts a comment, which ends at the next `#}}`" for line in comments),
        *(f"{name}, line {warning.line} {warning.message}; {warning.hint}" for warning in rendering.warnings),
    ]
    if (omitted := len(warnings) - _WARNINGS_SHOWN) > 0:
        warnings[_WARNINGS_SHOWN:] = [f"{name} has {wording.count(omitted, 'more warning')}"]
    return Rendered(result, tuple(map(wording.escape_line_breaks, warnings)))
