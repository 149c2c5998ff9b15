"""Which removals and changes of a program's surface break its callers. Both surfaces are as `surface` writes them."""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from tests.released import upgrade_notes

IMPLEMENTED = {"Role"}
"""Classes of the contract that callers implement: a new method is missing there."""
CONSTRUCTED = {
    "Report", "AppliedHot", "RestartNeeded", "Refused", "RoleRefusedError", "RoleType", "Params", "Command",
}  # fmt: skip
"""Classes that callers construct: the order of fields stays, and new fields have a default."""
ON_PURPOSE: set[str] = set()
"""The differences from the previous release for which CHANGELOG.md has an upgrade step."""
_REMOVED_FIELD = re.compile(rf"(the field |\.)({'|'.join(upgrade_notes.REMOVED_FIELDS)})(\[\])? is removed$")
Surface = Mapping[str, Any]


def differences(old: Surface, new: Surface) -> Iterator[str]:
    """One sentence for each change that breaks a caller of `old`, unless the change is intended."""
    return (line for line in _differences(old, new) if line not in ON_PURPOSE and not _REMOVED_FIELD.search(line))


def _differences(old: Surface, new: Surface) -> Iterator[str]:
    yield from _commands(old["commands"], new["commands"], "tiercast")
    yield from _Schemas(old["openapi"], new["openapi"]).paths()
    yield from _Schemas(old["document"], new["document"]).definitions()
    for what in ("codes", "of_errors"):
        yield from _table(old["exits"][what], new["exits"][what], f"exit {what}")
    yield from _table(old["http"], new["http"], "HTTP status of")
    contract = new["contract"]
    for module, members in old["contract"].items():
        for name, one in members.items():
            yield from _contract(name, one, contract.get(module, {}).get(name), f"{module}.{name}")
    for group, names in old["entry_points"].items():
        yield from _removed(names, new["entry_points"].get(group, ()), f"entry point of {group}")
    yield from _removed(old["environment"], new["environment"], "environment variable")
    yield from _table(old["metrics"], new["metrics"], "labels of the metric")
    yield from _keys(old["view"], new["view"], "TIERCAST_SOCKET")
    for line, one in old["answers"].items():
        other = new["answers"].get(line, {"exit": None, "keys": {}})
        if one["exit"] != other["exit"]:
            yield f"`{line}` exits with {other['exit']} (was {one['exit']})"
        yield from _keys(one["keys"], other["keys"], f"`{line}` -o json")


def _removed(old: Iterable[str], new: Iterable[str], what: str) -> Iterator[str]:
    yield from (f"{what} {name} is removed" for name in old if name not in new)


def _table(old: Mapping[str, Any], new: Mapping[str, Any], what: str) -> Iterator[str]:
    for key, value in old.items():
        if new.get(key) != value:
            yield f"{what} {key}: {new.get(key, 'removed')} (was {value})"


def _keys(old: Mapping[str, list[str]], new: Mapping[str, list[str]], where: str) -> Iterator[str]:
    for path, kinds in old.items():
        if path not in new:
            if not _unknown(path, new):
                yield f"{where}: {path or 'the JSON value'} is removed"
        elif not set(new[path]) & set(kinds) and "null" not in (*new[path], *kinds):
            yield f"{where}: {path} is {'/'.join(new[path])} (was {'/'.join(kinds)})"


def _unknown(path: str, new: Mapping[str, list[str]]) -> bool:
    """Whether a list around it was empty this time."""
    while "[]" in path:
        path = path.rpartition("[]")[0]
        if path in new and f"{path}[]" not in new:
            return True
    return False


# --- the command line -------------------------------------------------------------------------------------------------


def _commands(old: Surface, new: Surface, where: str) -> Iterator[str]:
    known = {name for one in old["parameters"] for name in one["names"]}
    for one in old["parameters"]:
        if one["kind"] != "argument":
            yield from _option(one, new["parameters"], where)
    for one in new["parameters"]:
        if one["kind"] != "argument" and one["required"] and not known & set(one["names"]):
            yield f"{where}: {'/'.join(one['names'])} is new and required"
    before, now = (
        sum(one["kind"] == "argument" and one["required"] for one in side["parameters"]) for side in (old, new)
    )
    if now > before:  # a caller never sees the name of an argument
        yield f"{where}: requires {now} arguments (was {before})"
    before, now = (sum(one["kind"] == "argument" for one in side["parameters"]) for side in (old, new))
    if now < before:
        yield f"{where}: takes {now} arguments (was {before})"
    for name, inner in old.get("commands", {}).items():
        if name in new.get("commands", {}):
            yield from _commands(inner, new["commands"][name], f"{where} {name}")
        else:
            yield f"{where} {name}: the command is removed"


def _option(one: Surface, others: list[Surface], where: str) -> Iterator[str]:
    for name in one["names"]:
        other = next((held for held in others if name in held["names"]), None)
        if other is None:
            yield f"{where}: {name} is removed"
            continue
        for key in ("flag", "nargs"):
            if other.get(key) != one.get(key):
                yield f"{where}: {name} has another {key} (got {other.get(key)}, was {one.get(key)})"
        if one["multiple"] and not other["multiple"]:
            yield f"{where}: {name} can be given only once"
        if other["required"] and not one["required"]:
            yield f"{where}: {name} is required"
        if one.get("default") is not None and other.get("default") != one["default"]:
            yield f"{where}: the default of {name} is {other.get('default')!r} (was {one['default']!r})"
        if "choices" in other:
            yield from _removed(one.get("choices", ()), other["choices"], f"{where}: {name}")


# --- schemas ----------------------------------------------------------------------------------------------------------

REQUEST, ANSWER, STORED = "request", "answer", "stored"
"""Who writes a value and who reads it. A caller writes a request, so it may not need more than before; it reads an
answer, so nothing may be missing there; a stored value is read years later, so that defaults stay as well.
"""


class _Schemas:
    """Two OpenAPI documents or two JSON schemas."""

    def __init__(self, old: Surface, new: Surface) -> None:
        self._old, self._new = old, new
        self._compared: set[tuple[str, str, str]] = set()

    def definitions(self) -> Iterator[str]:
        """Of the configuration document."""
        for name, one in self._old["$defs"].items():
            if name in self._new["$defs"]:
                yield from self._schema(one, self._new["$defs"][name], f"document {name}", STORED)
            else:
                yield f"document: {name} is removed"

    def paths(self) -> Iterator[str]:
        """Of the HTTP API."""
        for path, operations in self._old["paths"].items():
            for method, one in operations.items():
                other = self._new["paths"].get(path, {}).get(method)
                where = f"{method.upper()} {path}"
                if other is None:
                    yield f"{where} is removed"
                else:
                    yield from self._operation(one, other, where)

    def _operation(self, one: Surface, other: Surface, where: str) -> Iterator[str]:
        before, now = (
            {(given["name"], given["in"]): given.get("required", False) for given in side.get("parameters", ())}
            for side in (one, other)
        )
        yield from (f"{where}: the parameter {name} is removed" for name, place in before if (name, place) not in now)
        yield from (
            f"{where}: the parameter {key[0]} is new and required"
            for key, required in now.items()
            if required and key not in before and key[1] != "path"  # an unchanged path always had its parameters
        )
        good = (status for status in one["responses"] if status.startswith("2"))
        yield from _removed(good, other["responses"], f"{where}: the status")
        taken = other.get("requestBody", {}).get("content", {})
        for kind, content in one.get("requestBody", {}).get("content", {}).items():
            if kind in taken:
                yield from self._schema(content["schema"], taken[kind]["schema"], f"{where} request", REQUEST)
            else:
                yield f"{where}: the media type {kind} is not accepted"
        for status, answer in one["responses"].items():
            given = other["responses"].get(status, {}).get("content", {})
            for kind, content in answer.get("content", {}).items():
                if kind in given:
                    yield from self._schema(content["schema"], given[kind]["schema"], f"{where} {status}", ANSWER)

    def _schema(self, one: Surface, other: Surface, where: str, use: str) -> Iterator[str]:
        """A change of a named schema is reported only at the first place that uses the schema in this way."""
        if self._is_repeated(one, other, use):
            return
        one, other = _followed(self._old, one), _followed(self._new, other)
        if use != ANSWER and "anyOf" in other and "anyOf" not in one:  # more is accepted than before
            if {"type": "null"} in other["anyOf"] and use == REQUEST:
                yield f"{where}: has become nullable, which changes its type in a generated client"
            members = [_followed(self._new, member) for member in other["anyOf"]]
            default = {"default": other["default"]} if "default" in other else {}  # it belongs to the union
            other = next(({**member, **default} for member in members if _type(member) == _type(one)), other)
        if _type(one) != _type(other):
            yield f"{where}: is {_type(other)} (was {_type(one)})"
            return
        yield from _fields(one, other, where, use)
        for name, inner in one.get("properties", {}).items():
            if name in other.get("properties", {}):
                yield from self._schema(inner, other["properties"][name], f"{where}.{name}", use)
        for key, mark in (("additionalProperties", ".*"), ("items", "[]")):
            if isinstance(one.get(key), dict) and isinstance(other.get(key), dict):
                yield from self._schema(one[key], other[key], f"{where}{mark}", use)
        for number, alternatives in enumerate(self._paired_alternatives(one, other, use)):
            yield from self._schema(*alternatives, f"{where}|{number}", use)

    def _is_repeated(self, one: Surface, other: Surface, use: str) -> bool:
        """Note the comparison of a named schema, and return whether it has already begun."""
        if "$ref" not in one:
            return False
        key = (one["$ref"], repr(other), use)
        is_repeated = key in self._compared
        self._compared.add(key)
        return is_repeated

    def _paired_alternatives(self, one: Surface, other: Surface, use: str) -> Iterator[tuple[Surface, Surface]]:
        """An alternative of a new type accepts more than before, wherever it is listed. In a response, it
        is a change.
        """
        old, new = one.get("anyOf", ()), other.get("anyOf", ())
        kinds = {_type(_followed(self._old, member)) for member in old}
        kept = [member for member in new if _type(_followed(self._new, member)) in kinds]
        return zip(old, kept if use != ANSWER and len(kept) >= len(old) else new, strict=False)


def _type(schema: Surface) -> str:
    """An enumeration of strings may stand without a type."""
    return str(schema.get("type", "string" if "enum" in schema else "of no type"))


def _fields(one: Surface, other: Surface, where: str, use: str) -> Iterator[str]:
    now = other.get("properties", {})
    yield from _removed(one.get("properties", {}), now, f"{where}: the field")
    needed, needed_now = set(one.get("required", ())), set(other.get("required", ()))
    if use == ANSWER:
        yield from (f"{where}.{name} may be missing" for name in sorted(needed - needed_now) if name in now)
    else:
        yield from (f"{where}.{name} is required" for name in sorted(needed_now - needed))
        yield from _removed(map(str, one.get("enum", ())), map(str, other.get("enum", one.get("enum", ()))), where)
    if use == STORED and "default" in one and one["default"] != other.get("default"):
        yield f"{where}: the default is {other.get('default')!r} (was {one['default']!r})"


def _followed(whole: Surface, schema: Surface) -> Surface:
    name = schema.get("$ref", "").rpartition("/")[2]
    found: Surface = (whole.get("$defs") or whole["components"]["schemas"])[name] if name else schema
    return found


# --- the contract of roles --------------------------------------------------------------------------------------------


def _contract(name: str, one: Surface, other: Surface | None, where: str) -> Iterator[str]:
    if other is None:
        yield f"{where} is removed"
        return
    for kind in ("enumeration", "methods"):
        yield from _table(one.get(kind, {}), other.get(kind, {}), where)
    if name in IMPLEMENTED:
        new = [act for act in other.get("methods", {}) if act not in one["methods"]]
        yield from (f"{where}.{act} is new, and existing roles do not have it" for act in new)
    before, now = ({field[0]: field for field in side.get("fields", ())} for side in (one, other))
    yield from _removed(before, now, f"{where}: the field")
    for field in before.keys() & now.keys():
        if before[field][1] != now[field][1]:
            yield f"{where}.{field} is {now[field][1]} (was {before[field][1]})"
    if name in CONSTRUCTED:
        if list(now)[: len(before)] != list(before):
            yield f"{where}: the order of its fields is another"
        yield from (f"{where}.{field} is new and required" for field in now if now[field][2] and field not in before)
    if one.get("value") != other.get("value"):
        yield f"{where} is {other.get('value')} (was {one.get('value')})"
