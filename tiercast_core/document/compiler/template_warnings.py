"""Collects the expressions of a file template that may not do what their author meant. The module is pure."""

import contextvars
import inspect

import msgspec


class TemplateWarning(msgspec.Struct, frozen=True):
    """The cause of a warning about one line of a template."""

    line: int
    message: str
    """What the template does, as the rest of a sentence."""
    hint: str
    rejection: str = ""
    """For an operation on a placeholder, the error to report if the file turns out to be wrong."""
    is_mistake: bool = False
    """Whether the line is certainly wrong, so that a document must not add or alter a role with this file."""


class Rendering(msgspec.Struct):
    """The state of one rendering of one file."""

    doubts: dict[TemplateWarning, None] = {}
    rejects_wrong_numbers: bool = False
    """Whether the 0 that `int` and `float` make of text that is not a number must not reach the file. A stored
    document with such a 0 must still compile.
    """
    is_none_a_default: bool = False
    """Whether the latest `none` that the template has received was its own default."""
    cause_of_none: str = ""
    """Otherwise, where that `none` came from, if that is known. The text continues a message."""
    has_failed_conversion: bool = False
    """Whether the template has a 0 that must not reach the file; see `failed_conversions`."""

    def note_none(self, cause: str = "", *, is_default: bool = False) -> None:
        self.cause_of_none, self.is_none_a_default = cause and f" ({cause})", is_default

    @property
    def warnings(self) -> list[TemplateWarning]:
        return list(self.doubts)


CURRENT: contextvars.ContextVar[Rendering] = contextvars.ContextVar("rendering")


def record(message: str, hint: str, rejection: str = "", *, is_mistake: bool = False) -> None:
    """Record a warning about the line of the template that is being evaluated."""
    CURRENT.get().doubts[TemplateWarning(current_line(), message, hint, rejection, is_mistake)] = None


def current_line() -> int:
    """Return the number of the template's line that is being evaluated."""
    frame = inspect.currentframe()
    while frame is not None and "__jinja_template__" not in frame.f_globals:
        frame = frame.f_back
    return int(frame.f_globals["__jinja_template__"].get_corresponding_lineno(frame.f_lineno)) if frame else 1
