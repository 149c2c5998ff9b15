"""Renders the template of `kv render` in the sandbox of file templates. The module is pure.

Invariants:

- The text of a key is only data. It is neither rendered again nor searched for placeholders.
- An error or a warning is one line, whatever the names and values of the keys contain.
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


class Rendered(msgspec.Struct, frozen=True):
    text: str
    warnings: tuple[str, ...]
    empty_prefixes: tuple[str, ...] = ()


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
    data = functions.Functions(reader, environment or {}, key_prefix)
    rendering = template_warnings.Rendering(rejects_wrong_numbers=True)
    try:
        result = contextvars.copy_context().run(_render, name, text, data.names(), rendering)
    except (*template_errors.FAILURES, sandbox.LimitExceededError) as error:
        reason, hint = _explain(error)
        if isinstance(error, TypeError):
            reason += rendering.cause_of_none
        line = template_errors.find_line(error)
        message = f"{name}{f', line {line}' if line else ''}: {reason}"
        raise TemplateError(wording.escape_line_breaks(message), hint=hint) from None
    return msgspec.structs.replace(result, empty_prefixes=tuple(data.empty_prefixes))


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
