"""Renders the template of `kv render` in the sandbox of file templates. The module is pure.

Invariant: the text of a key is only data. It is neither rendered again nor searched for placeholders.
"""

import contextvars
import functools
from collections.abc import Callable, Iterable
from typing import Any, Protocol

import jinja2
import msgspec

from coordinator import errors
from coordinator.apitypes import services
from coordinator.cli.commands.keys.render import snapshot
from coordinator.config.compiler import (
    late_values,
    sandbox,
    template_dialect,
    template_errors,
    template_values,
    template_warnings,
)
from coordinator.support import redaction

SIZE_CHARACTERS = 4 * 1024 * 1024  # the largest value of a key fits, with room for the text around it
_ACKS = "/acks/"
_REQUIRED = object()


class Reader(Protocol):
    """Gives a template its data. Errors pass through `render` unchanged."""

    def read_keys(self, selection: snapshot.Selection) -> snapshot.Values: ...

    def read_services(self, site: str) -> services.ServiceList: ...


class TemplateError(errors.TiercastError):
    """The template cannot be rendered with the current keys."""

    code = "invalid"


class Rendered(msgspec.Struct, frozen=True):
    text: str
    warnings: tuple[str, ...]


def render(name: str, text: str, reader: Reader) -> Rendered:
    """Render the template `text` from the file `name`. Raises `TemplateError`."""
    try:
        return contextvars.copy_context().run(_render, name, text, reader)
    except (*template_errors.FAILURES, sandbox.LimitExceededError) as error:
        reason, hint = _explain(error)
        line = template_errors.find_line(error)
        raise TemplateError(f"{name}{f', line {line}' if line else ''}: {reason}", hint=hint) from None


def _explain(error: Exception) -> tuple[str, str]:
    if isinstance(error, sandbox.LimitExceededError):
        return redaction.reason(error), "simplify the template"
    if undefined := template_errors.find_undefined_name(error):
        hint = "a template has key(), keys() and services(); for an optional value, use the filter `default`"
        return f"{undefined!r} is not defined", hint
    return template_errors.explain(error)


@functools.lru_cache(1)
def _compile(text: str) -> tuple[jinja2.Template, tuple[int, ...]]:
    return sandbox.compile_template(text), sandbox.suspicious_comment_lines(text)


def _render(name: str, text: str, reader: Reader) -> Rendered:
    rendering = template_warnings.Rendering(False, lambda: None)
    template_warnings.CURRENT.set(rendering)
    late_values.FILE.set(late_values.RenderedFileInfo({}, has_placeholders=False, has_references=False))
    meter = sandbox.StepCounter(SIZE_CHARACTERS)
    sandbox.METER.set(meter)
    template, comments = _compile(text)
    functions = {
        "key": _bind(_key, reader, "key(NAME) or key(NAME, DEFAULT)"),
        "keys": _bind(_keys, reader, "keys(PREFIX)"),
        "services": _bind(_services, reader, "services(TEMPLATE) or services(TEMPLATE, site=SITE)"),
    }
    result = sandbox.render(template, {**functions, template_dialect.HIDDEN: {}}, meter)
    if not result.isascii() and any("\ud800" <= character <= "\udfff" for character in result):
        raise jinja2.TemplateRuntimeError("the result contains a surrogate, which UTF-8 cannot encode")
    warnings = (
        *(f"{name}, line {line}: `{{#` starts a comment, which ends at the next `#}}`" for line in comments),
        *(f"{name}, line {warning.line} {warning.message}; {warning.hint}" for warning in rendering.warnings),
    )
    return Rendered(result, warnings)


def _bind(function: Callable[..., object], reader: Reader, usage: str) -> sandbox.Function:
    def call(*args: object, **kwargs: object) -> object:
        try:
            return function(reader, *args, **kwargs)
        except TypeError:
            raise template_values.HintedError("a function has the wrong arguments", f"write {usage}") from None

    return sandbox.Function(call)


def _select(name: object, *, prefix: bool) -> snapshot.Selection:
    text = _as_text(name)
    absolute = text if text.startswith("/") else snapshot.USER_KEYS + text
    if absolute == snapshot.USER_KEYS and not prefix:
        raise jinja2.TemplateRuntimeError("the name of a key must not be empty")
    if absolute.startswith(_ACKS):
        raise jinja2.TemplateRuntimeError(f"the keys under {_ACKS} belong to no snapshot of the store")
    return snapshot.Selection(absolute, prefix)


def _as_text(name: object) -> str:
    if not isinstance(name, str | int | jinja2.Undefined):
        raise TypeError
    return str(name).encode().decode()  # an undefined value and a surrogate raise their errors here


def _decode(data: bytes, key: str) -> str:
    try:
        return data.decode()
    except UnicodeDecodeError:
        raise template_values.HintedError(
            f"the key {key} is not UTF-8 text",
            "to keep a binary file up to date, use `tiercast kv watch --initial`",
        ) from None


def _key(reader: Reader, name: object, default: object = _REQUIRED) -> object:
    selection = _select(name, prefix=False)
    for key, value in reader.read_keys(selection).items():
        return _decode(value, key)
    if default is _REQUIRED:
        raise template_values.HintedError(
            f"the key {selection.name} does not exist",
            "write the key, or give a default, as in key(NAME, DEFAULT)",
        )
    return default


def _keys(reader: Reader, prefix: object) -> dict[str, str]:
    selection = _select(prefix, prefix=True)
    return {
        key.removeprefix(selection.name): _decode(value, key)
        for key, value in sorted(reader.read_keys(selection).items())
    }


def _services(reader: Reader, template: object = "", *, site: object = "") -> list[dict[str, Any]]:
    instances: Iterable[services.Service] = reader.read_services(_as_text(site)).like(_as_text(template)).ready
    return [msgspec.structs.asdict(instance) for instance in instances]
