"""Merges a role's parameters with those that it inherits, and finds the values that contain placeholders and may
therefore differ from role to role.

This work is done once for each role definition, however many roles the definition generates.
"""

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast_core.document import expansion, references
from tiercast_core.document.compiler import placeholders

PROGRAM_TYPES = frozenset(references.PROGRAMS)
"""The role types for which the server fills in the placeholders in commands, environment values and files."""
ROLE_NAMES, ROLE_NAME, SERVER_NAME = "start_after", "follows", "standby_on"
"""The parameters of a program that may refer to roles or a server by short name. The compiler replaces each short
name with the full name.
"""

Params = Mapping[str, Any]
Keys = tuple[str, ...]


class FileTemplate(str):
    """The text of a file in Jinja syntax."""

    __slots__ = ()


class PerRoleValue(msgspec.Struct, frozen=True, gc=False):
    """A parameter value (a string or list) that must be evaluated separately for each generated role. The value
    contains placeholders, is a file template, or may contain the short names of roles or servers.
    """

    keys: Keys
    value: Any
    filler: placeholders.FillingComponent
    inherited: bool
    """Whether the value comes from the role template."""


def with_file_templates(params: Params) -> Params:
    """Rename the `template` key of each file to `text`, and mark its value as a `FileTemplate`. Return the role's
    updated parameters.

    Plain files and Jinja files then use the same key. A role's `text` can therefore override an inherited
    `template`, and the reverse.
    """
    files = params.get("files")
    if not isinstance(files, dict) or not any(map(_is_template, files.values())):
        return params
    return {
        **params,
        "files": {name: _mark_template(file) if _is_template(file) else file for name, file in files.items()},
    }


def _is_template(file: object) -> bool:
    return isinstance(file, dict) and isinstance(file.get("template"), str) and "text" not in file


def _mark_template(file: Params) -> object:
    others = {key: value for key, value in file.items() if key != "template"}
    return {**others, "text": FileTemplate(file["template"])} if others else FileTemplate(file["template"])


def overlay(base: Params, over: Params) -> Params:
    """Merge the parameters `over` into `base`. Unlike `expansion.merge_params`, keep `None` values, because they are
    needed later to remove keys that the role inherits from its role template.
    """
    result = dict(base)
    for key, value in over.items():
        below = result.get(key)
        result[key] = overlay(below, value) if isinstance(value, dict) and isinstance(below, dict) else value
    return result


def walk(params: Params, keys: Keys = ()) -> Iterator[tuple[Keys, Any]]:
    """Yield the key path and the value of every parameter that is not a map, including those in nested maps. A list
    is yielded as one value, because a merge replaces a list as a whole.
    """
    for key, value in params.items():
        if isinstance(value, dict):
            yield from walk(value, (*keys, key))
        else:
            yield (*keys, key), value


def matching_depth(value: object, path: findings.Path) -> int:
    """Return how many leading components of `path` exist in the nested maps of `value`."""
    for depth, step in enumerate(path):
        if not isinstance(value, dict) or step not in value:
            return depth
        value = value[step]
    return len(path)


def with_value(params: Params, keys: Keys, value: object) -> dict[str, Any]:
    """Return a copy of the parameters with a value set, or removed if the value is `msgspec.UNSET`."""
    result = dict(params)
    if len(keys) > 1:
        below = result.get(keys[0])
        result[keys[0]] = with_value(below if isinstance(below, dict) else {}, keys[1:], value)
    elif value is msgspec.UNSET:
        result.pop(keys[0], None)
    else:
        result[keys[0]] = value
    return result


def fillable_values(kind: str, params: Params) -> Iterator[tuple[Keys, Any, placeholders.FillingComponent]]:
    """Yield the path and the value of each role parameter that may contain placeholders, together with its
    `FillingComponent`, which says whether the server or the compiler replaces `{site}`, `{server}` and `{role}` in
    that value.
    """
    program = kind in PROGRAM_TYPES
    on_server = (
        {
            tuple(step for step in path if isinstance(step, str))
            for path, _text in references.referencing_strings(params)
        }
        | {("data_directory",)}
        if program
        else set()
    )
    for keys, value in walk(params):
        if program and keys == (references.RESTART_CHECK, "exec"):
            yield keys, value, placeholders.FillingComponent.RESTART_CHECK
        elif keys in on_server:
            yield keys, value, placeholders.FillingComponent.SERVER
        elif not (program and keys[0] == "files" and keys[2:] == ("text",)) or isinstance(value, FileTemplate):
            yield keys, value, placeholders.FillingComponent.COMPILER


class PlaceholderScanner:
    """Finds the parameter values that contain placeholders for the compiler. The parsed form of each distinct
    string is cached.
    """

    def __init__(self) -> None:
        self._texts: dict[placeholders.FillingComponent, dict[str, placeholders.Text]] = {
            filler: {} for filler in placeholders.FillingComponent
        }

    def text(self, text: str, filler: placeholders.FillingComponent) -> placeholders.Text:
        """Split a string into plain text and placeholders, and cache the result."""
        known = self._texts[filler]
        parsed = known.get(text)
        if parsed is None:
            parsed = known[text] = placeholders.parse(text, filler)
        return parsed

    def per_role_values(self, kind: str, template: Params, own: Params) -> tuple[PerRoleValue, ...]:
        """Return the parameter values that must be evaluated separately for each generated role. The role's own
        parameters (`own`) are merged with those of its template first. The result contains:

        - values with placeholders
        - file templates
        - a program's `start_after`, `follows` and `standby_on`
        """
        return tuple(
            PerRoleValue(keys, value, filler, inherited=matching_depth(own, keys) < len(keys))
            for keys, value, filler in fillable_values(kind, expansion.merge_params(template, own))
            if self.has_placeholders(value, filler)
            or (kind in PROGRAM_TYPES and keys in {(ROLE_NAMES,), (ROLE_NAME,), (SERVER_NAME,)})
        )

    def has_placeholders(self, value: object, filler: placeholders.FillingComponent) -> bool:
        """Return whether a value contains anything for the compiler to fill in."""
        if isinstance(value, str):
            return isinstance(value, FileTemplate) or ("{" in value and bool(self.text(value, filler).slots))
        if isinstance(value, list | dict):
            return any(
                self.has_placeholders(item, filler) for item in (value.values() if isinstance(value, dict) else value)
            )
        return False
