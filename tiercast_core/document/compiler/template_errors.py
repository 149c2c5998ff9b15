"""Describes the exceptions of a file template in the user's terms. The module is pure."""

import re
import traceback

import jinja2

from tiercast.api import findings
from tiercast_core.document.compiler import sandbox, template_values

FAILURES = (jinja2.TemplateError, ArithmeticError, TypeError, ValueError, LookupError, AttributeError)
"""What the expressions of a template can raise."""
_UNDEFINED = re.compile(r"'(\w+)' is undefined|has no attribute '(\w+)'|attribute '(\w+)' of .* is unsafe")
_NO_FILTER = re.compile(r"No (filter|test) named '(\w+)'")


def find_line(error: Exception) -> int | None:
    """Return the number of the template's line that has caused an error, if there is such a line."""
    if isinstance(error, jinja2.TemplateSyntaxError):
        return error.lineno
    if isinstance(error, template_values.HintedError) and error.line:
        return error.line
    frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename == sandbox.FILE_NAME]
    return frames[-1].lineno if frames else None


def _message(error: Exception) -> str:
    return (error.message or "") if isinstance(error, jinja2.TemplateError) else ""


def find_undefined_name(error: Exception) -> str:
    """Return the name or attribute that the template has used although it is not defined, or an empty string."""
    match = None if isinstance(error, template_values.HintedError) else _UNDEFINED.search(_message(error))
    return (match[1] or match[2] or match[3]) if match else ""


def is_missing_field(error: Exception) -> bool:
    """Return whether the undefined name is a field that a value lacks, rather than a variable or a private name."""
    match = _UNDEFINED.search(_message(error))
    return bool(match and match[2] and not match[2].startswith("_"))


def find_unknown_filter(error: Exception) -> tuple[str, str] | None:
    """Return `filter` or `test`, and the name, if the template has used one that does not exist."""
    match = None if isinstance(error, template_values.HintedError) else _NO_FILTER.search(_message(error))
    return (match[1], match[2]) if match else None


def explain(error: Exception) -> tuple[str, str]:
    """Return the reason for an error, and a hint that may be empty."""
    reason = _message(error)
    if isinstance(error, template_values.HintedError):
        return reason, error.hint
    if unknown := find_unknown_filter(error):
        kind, name = unknown
        hint = findings.suggest(name, sandbox.FILTERS, f"the available filters are {', '.join(sandbox.FILTERS)}")
        return f"unknown {kind} {name!r}", hint if kind == "filter" else ""
    if isinstance(error, jinja2.TemplateSyntaxError) and "comment" in reason:
        return reason.rstrip("."), "to keep `{#` as text, put it between {% raw %} and {% endraw %}"
    reason = reason.rstrip(".") or (
        "an expression divides by zero"
        if isinstance(error, ZeroDivisionError)
        else "an operation or filter received a value of the wrong type"
    )
    is_from_jinja = isinstance(error, jinja2.TemplateError)
    return reason, "" if is_from_jinja else "convert values with the filters `int` and `string`"
