"""Words the reasons why a model has rejected its settings.

Invariant: a `Fault.report` quotes no value, and neither does a `Fault.message` if the settings have secrets.
"""

import re
import sys
import traceback
import types
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from tiercast import errors
from tiercast.common import key_tree, redaction

_CONSTRAINTS: Final = frozenset(
    {"gt", "ge", "lt", "le", "multiple_of", "min_length", "max_length", "pattern", "expected"}
    | {"discriminator", "class", "class_name", "expected_schemes", "max_digits", "decimal_places"}
)
"""The parts of pydantic's messages that come from the model, and not from a value."""
_MSGSPEC_KIND: Final = re.compile(
    r"Expected `[\w |]+`(, got `\w+`|( of length)? [<>]=? [-\w.]+| matching regex)?"
    r"|Object (missing required|contains unknown) field `[^`]*`"
    r"|Invalid (enum value|UUID|decimal string|ISO8601 duration|(RFC3339|base64) encoded \w+)"
)
_MSGSPEC_PLACE: Final = re.compile(r" - at (`key` in )?`\$\.?([^`]*)`$")
_SIGNATURE_ERROR: Final = re.compile(
    r"[\w.<>]+\.__init__\(\) (got an unexpected keyword|missing \d+ required) [\w ',:-]+"
)
_WORD: Final = re.compile(r"\w+")
_SOURCE_ERROR: Final = re.compile(r'error \w+ value for field "\w+" from source "\w+"')  # of pydantic-settings
_LIBRARIES: Final = sys.stdlib_module_names | {"tiercast", "msgspec", "pydantic", "pydantic_core", "pydantic_settings"}


class Fault(NamedTuple):
    place: str
    message: str
    """For the program's own error."""
    report: str
    """For the coordinator, if `message` may quote more than the readers of the folder can see."""
    is_unknown_name: bool = False
    inserted: frozenset[str] = frozenset()
    """The words of a validator's message that are not in its code."""

    def for_readers(self, texts: Mapping[str, str]) -> str:
        """Return `message` if it quotes only these keys and none of their passwords, and otherwise `report`."""
        lines = (redaction.mask_line(f"{name}: {text}") for name, text in texts.items())
        quotes_more = self.inserted and self.inserted.difference(*map(_WORD.findall, lines))
        return self.report if quotes_more else redaction.mask_urls(self.message)


def explain(error: Exception, validators: Iterable[types.CodeType], *, has_secrets: bool) -> Iterator[Fault]:
    """`validators` has the code of the functions that pydantic calls for the model."""
    if "pydantic_core" in sys.modules and isinstance(error, sys.modules["pydantic_core"].ValidationError):
        known = list(validators)
        for one in error.errors():
            fault = _explain_pydantic(one, known, has_secrets=has_secrets)
            if isinstance(inner := one.get("ctx", {}).get("error"), msgspec.ValidationError):
                (found_within,) = explain(inner, known, has_secrets=has_secrets)
                fault = found_within._replace(place=f"{fault.place}/{found_within.place}".strip("/"))
            yield fault
        return
    text = error.message if isinstance(error, errors.TiercastError) else redaction.reason(error)
    place, kind, cause = "", f"rejected with {type(error).__name__}", error.__cause__
    if isinstance(error, msgspec.ValidationError):
        found = None if cause else _MSGSPEC_KIND.match(text)
        kind = found[0] if found else "invalid value"
        if found := _MSGSPEC_PLACE.search(text):
            place, kind = found[2], f"invalid name: {kind}" if found[1] else kind
    elif isinstance(error, TypeError) and (found := _SIGNATURE_ERROR.match(str(error))):
        text = kind = f"{found[0]}; it must take the keys as keyword arguments"
    elif isinstance(error, key_tree.ShapeError):
        kind = text
    elif type(error).__name__ == "SettingsError" and (found := _SOURCE_ERROR.fullmatch(str(error))):
        text, kind, cause = found[0], found[0], None
    else:
        cause = error
    message, report = (kind + one for one in _describe_safely(cause))
    is_unknown = kind.startswith("Object contains unknown")
    is_bare = text == type(error).__name__ or not text.partition(" - at `")[0].strip()
    if has_secrets or is_bare:
        yield Fault(place, message, report, is_unknown)
    else:
        yield Fault("", text, f"{place}: {report}".removeprefix(": "), is_unknown, _words_of(cause))


def _explain_pydantic(fault: dict[str, Any], validators: Iterable[types.CodeType], *, has_secrets: bool) -> Fault:
    """The text of the whole error would quote the values."""
    context, message = fault.get("ctx", {}), fault["msg"]
    inserted = _words_of(context.get("error"))
    if "url" not in fault:  # a `PydanticCustomError`, of which pydantic keeps no traceback
        code = next((one for one in validators if fault["type"] in one.co_consts), None)
        is_literal = code and not context and message in code.co_consts and message not in str(fault["input"])
        detail = message if is_literal else f"raised by {code.co_name}" if code else ""
        safe = report = f"invalid value ({detail})" if detail else "invalid value"
        inserted = _words_outside(message, [code] if code else [])
    elif context.keys() <= _CONSTRAINTS:
        safe = report = message
    else:
        safe, report = (fault["type"].replace("_", " ") + one for one in _describe_safely(context.get("error")))
    is_unknown = fault["type"] in {"extra_forbidden", "unexpected_keyword_argument"}
    is_bare = message.endswith(", ")  # an exception without a text
    place = "/".join(map(str, fault["loc"]))
    return Fault(place, safe if has_secrets or is_bare else message, report, is_unknown, inserted)


def _words_of(error: object) -> frozenset[str]:
    frames = traceback.walk_tb(getattr(error, "__traceback__", None))
    return _words_outside(str(error) if isinstance(error, Exception) else "", (frame.f_code for frame, _ in frames))


def _words_outside(text: str, codes: Iterable[types.CodeType]) -> frozenset[str]:
    literals = (one for code in codes for one in code.co_consts if isinstance(one, str))
    return frozenset(_WORD.findall(text)).difference(*map(_WORD.findall, literals))


def _describe_safely(error: object) -> tuple[str, str]:
    """Return the additions to a message and to a report: the text of a validator's exception if it is a literal, which
    quotes no value, and otherwise the validator.
    """
    if not isinstance(error, Exception) or error.__traceback__ is None:
        return "", ""
    *_, (frame, _line) = traceback.walk_tb(error.__traceback__)
    text = error.args[0] if len(error.args) == 1 else ""
    if any(text is one for one in frame.f_code.co_consts) and text and isinstance(text, str):
        return f" ({text})", f" ({text})"
    return locate(error), locate(error, has_line=False)


def locate(error: BaseException, *, has_line: bool = True) -> str:
    """Return a remark that names the program's innermost function in an exception's traceback, if there is one."""
    for frame, line in reversed(list(traceback.walk_tb(error.__traceback__))):
        is_annotation = (frame.f_code.co_name, frame.f_code.co_filename) == ("<module>", "<string>")
        if not is_annotation and getattr(frame.f_globals.get("__spec__"), "name", "").split(".")[0] not in _LIBRARIES:
            place = f" in {frame.f_code.co_filename}, line {line}" if has_line else ""
            return f" (raised by {frame.f_code.co_name}{place})"
    return ""
