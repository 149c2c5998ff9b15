"""References of programs to other roles: `{address:redis1}` and `{port:redis1}` in the commands, the environment and the
files of roles of type `process`. Pure.

Laws: a text without a known reference is returned unchanged; inserted text is not searched again; `{{port:redis1}}`,
`${port:redis1}`, `%{port:redis1}` and files with `placeholders: false` stay unchanged.
"""

import functools
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

import msgspec

from coordinator import limits, names
from coordinator.config import core_params

PROCESS = names.RoleTypeName("process")
PROTOCOL: Final = 2
"""Programs with an older protocol leave references unchanged (rule D13)."""
COMMANDS = ("command", "check", "applied", "pre_start", "post_stop", "standby", "synced", "promote")
PROBES = ("ready", "health")
_REFERENCE = re.compile(r"\{((?:address|port):[A-Za-z][A-Za-z0-9_-]*)\}")
_CORE_PORTS = {
    core_params.MIC: limits.PORT_MIC,
    core_params.IC: limits.PORT_IC,
    core_params.WS: limits.PORT_WS,
}
_OF_PROGRAMS = re.compile(
    r"[a-zA-Z]|addr|address|any|hostname|host|int|integer|num|number|port|str|string|text|undefined|unknown"
)
"""What stands in such braces in programs: `{port:d}` is a format of Python, `{port:number}` a type, `{port:port}` an
object. Where no role has that name, it is no reference."""
_encode = msgspec.json.Encoder().encode

Path = tuple[str | int, ...]
Params = Mapping[str, Any]


def in_body(body: bytes) -> bool:
    """Whether a document with these canonical bytes may have references."""
    return b"{address:" in body or b"{port:" in body


def found(text: str) -> Iterator[str]:
    """The references of a text, such as `address:redis1`."""
    return iter(_found(text))


@functools.lru_cache(256)  # the roles of a template share their files
def _found(text: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(match[1] for match in _REFERENCE.finditer(text) if _alone(match)))


def role_of(reference: str) -> names.RoleName:
    """The role that a reference names."""
    return names.RoleName(reference.partition(":")[2])


def is_text(reference: str) -> bool:
    """Whether a reference to an unknown role is a text of the program itself."""
    return _OF_PROGRAMS.fullmatch(role_of(reference)) is not None


def of(params: Params) -> frozenset[str]:
    """All references in the parameters of a program."""
    try:
        if not in_body(_encode(params)):  # ten times faster than a look at each text
            return frozenset()
    except (ValueError, OverflowError):  # no document with these can be carried; S19 names the cause
        return frozenset()
    return frozenset(reference for _path, text in texts(params) for reference in found(text))


def texts(params: Params) -> Iterator[tuple[Path, str]]:
    """The texts in which references are replaced, each with its path."""
    for name in COMMANDS:
        if name in params:
            yield from _words((name,), params[name])
    for name in PROBES:
        probe = params.get(name)
        if probe is not None and isinstance(probe, Mapping):
            yield from _words((name, "exec"), probe.get("exec"))
    for section in ("environment", "files"):
        below = params.get(section)
        for name, value in below.items() if isinstance(below, Mapping) else ():
            if isinstance(value, str):
                yield (section, name), value
            elif isinstance(value, Mapping) and value.get("placeholders", True) is True:
                text = value.get("text")
                if isinstance(text, str):
                    yield (section, name, "text"), text


def filled(params: Params, values: Mapping[str, str]) -> Params:
    """The parameters with the references in `values` replaced."""
    result: Any = params
    for path, text in texts(params) if values else ():
        changed = _REFERENCE.sub(
            lambda match: values.get(match[1], match[0]) if _alone(match) else match[0], text
        )
        if changed != text:
            result = _with(result, path, changed)
    return result  # type: ignore[no-any-return]  # a map, as `params`


def port(kind: names.RoleTypeName, params: Params) -> int | None:
    """The port of a role as its document has it: `port`, or that of a probe; of a core type also its default."""
    given = [params.get("port")]
    for name in PROBES:
        probe = params.get(name)
        if isinstance(probe, Mapping):
            http = probe.get("http")
            given += [probe.get("tcp"), http.get("port") if isinstance(http, Mapping) else None]
    known = (value for value in given if isinstance(value, int) and not isinstance(value, bool))
    return next(known, _CORE_PORTS.get(kind))


def _words(path: Path, words: object) -> Iterator[tuple[Path, str]]:
    if isinstance(words, list | tuple):
        yield from (((*path, index), word) for index, word in enumerate(words) if isinstance(word, str))


def _alone(match: re.Match[str]) -> bool:
    """As for the other placeholders: neither `${...}`, `%{...}` nor `{{...}}`."""
    before, after = match.string[: match.start()][-1:], match.string[match.end() :][:1]
    return before not in {"$", "%"} and (before, after) != ("{", "}")


def _with(value: Any, path: Path, text: str) -> Any:  # noqa: ANN401 plain data of any shape
    """A copy of `value` with `text` at `path`."""
    if not path:
        return text
    key, *below = path
    if isinstance(value, Mapping):
        return {**value, key: _with(value[key], tuple(below), text)}
    return [_with(item, tuple(below), text) if index == key else item for index, item in enumerate(value)]
