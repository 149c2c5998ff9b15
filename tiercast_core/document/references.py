"""Finds and replaces references to other roles, such as `{address:redis1}` and `{port:redis1}`, in the commands,
environment and files of a program. The module does no I/O.

Only references with a known value are replaced, and inserted text is not searched again. `{{port:redis1}}`,
`${port:redis1}`, `%{port:redis1}` and files with `placeholders: false` are left unchanged. This behaviour must
never change for `tiercast/1` documents.
"""

import functools
import re
from collections.abc import Container, Iterator, Mapping
from typing import Any

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import core_params

PROCESS = names.RoleTypeName("process")
JOB = names.RoleTypeName("job")
BUILTIN_JOB = names.RoleTypeName("builtin:job")
"""The name of the built-in type `job` if the user's own package has a type of that name."""
JOBS = (JOB, BUILTIN_JOB)
PROGRAMS = (PROCESS, *JOBS)
"""The role types that run a program with the parameters of `process`."""
COMMANDS = (
    *("command", "check", "applied", "pre_start", "post_stop"),
    *("standby", "synced", "promote", "position"),
)
PROBES = ("ready", "health")
RESTART_CHECK = "restart_when"
"""Its command has references only if the compiler has set its key `references`. In a revision without that key, text
such as `{port:db}` is literal.
"""
_REFERENCE = re.compile(r"\{((?:address|port):[A-Za-z][A-Za-z0-9_-]*)\}")
_CORE_PORTS = {
    core_params.MIC: limits.PORT_MIC,
    core_params.IC: limits.PORT_IC,
    core_params.WS: limits.PORT_WS,
}
_OF_PROGRAMS = re.compile(
    r"[a-zA-Z]|addr|address|any|hostname|host|int|integer|num|number|port|str|string|text|undefined|unknown"
)
"""Matches the words that often follow `{port:` or `{address:` in a program's own syntax. For example, `{port:d}`
is a Python format and `{port:number}` is a type. Such a word causes no warning if there is no role of that name.
"""
_encode = msgspec.json.Encoder().encode

Path = tuple[str | int, ...]
Params = Mapping[str, Any]


def may_be_in_body(body: bytes) -> bool:
    """Check quickly, without decoding, whether an encoded document may contain `{address:...}` or `{port:...}`
    references. False means that it certainly does not.
    """
    return b"{address:" in body or b"{port:" in body


def in_text(text: str) -> Iterator[str]:
    """Return the references in a text, such as `address:redis1`."""
    return iter(_scan_text(text))


@functools.lru_cache(256)  # the roles of a template share their files
def _scan_text(text: str) -> tuple[str, ...]:
    return tuple(dict.fromkeys(match[1] for match in _REFERENCE.finditer(text) if _is_standalone(match)))


def role_of(reference: str) -> names.RoleName:
    """Return the role that a reference refers to."""
    return names.RoleName(reference.partition(":")[2])


def with_role(reference: str, role: names.RoleName) -> str:
    """Return the same kind of reference to another role."""
    return f"{reference.partition(':')[0]}:{role}"


def is_likely_literal(reference: str) -> bool:
    """Return whether an apparent reference to an unknown role is probably just the program's own syntax. An example
    is the Python format field `{port:d}`.
    """
    return _OF_PROGRAMS.fullmatch(role_of(reference)) is not None


def in_params(params: Params) -> frozenset[str]:
    """Return all references in the parameters of a program."""
    try:
        if not may_be_in_body(_encode(params)):  # ten times faster than searching each text
            return frozenset()
    except ValueError, OverflowError:  # these parameters cannot be encoded; S19 reports why
        return frozenset()
    return frozenset(reference for _path, text in referencing_strings(params) for reference in in_text(text))


def referencing_strings(params: Params) -> Iterator[tuple[Path, str]]:
    """Yield the path and value of each string in a program's parameters that may contain references: command
    arguments, environment values and file contents.
    """
    for name in COMMANDS:
        if name in params:
            yield from _string_items((name,), params[name])
    for name in (*PROBES, RESTART_CHECK):
        probe = params.get(name)
        if probe is not None and isinstance(probe, Mapping) and (name != RESTART_CHECK or probe.get("references")):
            yield from _string_items((name, "exec"), probe.get("exec"))
    for section in ("environment", "files"):
        below = params.get(section)
        for name, value in below.items() if isinstance(below, Mapping) else ():
            if isinstance(value, str):
                yield (section, name), value
            elif isinstance(value, Mapping) and value.get("placeholders", True) is True:
                text = value.get("text")
                if isinstance(text, str):
                    yield (section, name, "text"), text


def fill(params: Params, values: Mapping[str, str]) -> Params:
    """Return a copy of the parameters with references replaced. `values` gives the replacement for each reference."""
    result: Any = params
    for path, text in referencing_strings(params) if values else ():
        if "{" not in text:
            continue
        changed = _REFERENCE.sub(
            lambda match: values.get(match[1], match[0]) if _is_standalone(match) else match[0], text
        )
        if changed != text:
            result = _with_text(result, path, changed)
    return result  # type: ignore[no-any-return]  # a map, as `params`


def port(kind: names.RoleTypeName, params: Params) -> int | None:
    """Return the port on which a role listens, or None if it has no port. The port is looked up in this order:

    - the role's `port` parameter
    - the port of one of the role's probes
    - the default port of a core role type
    """
    candidates = [params.get("port")]
    for name in PROBES:
        probe = params.get(name)
        if isinstance(probe, Mapping):
            http = probe.get("http")
            candidates += [probe.get("tcp"), http.get("port") if isinstance(http, Mapping) else None]
    known = (value for value in candidates if isinstance(value, int) and not isinstance(value, bool))
    return next(known, _CORE_PORTS.get(kind))


def _string_items(path: Path, words: object) -> Iterator[tuple[Path, str]]:
    if isinstance(words, list | tuple):
        yield from (((*path, index), word) for index, word in enumerate(words) if isinstance(word, str))


def _is_standalone(match: re.Match[str]) -> bool:
    """Return whether a matched `{...}` is a real reference, rather than part of `${...}`, `%{...}` or `{{...}}`."""
    start, end = match.span()
    before, after = match.string[start - 1 : start] if start else "", match.string[end : end + 1]
    return before not in {"$", "%"} and (before, after) != ("{", "}")


def _with_text(value: Any, path: Path, text: str) -> Any:  # noqa: ANN401 plain data of any shape
    """Return a copy of `value` with `text` at `path`."""
    if not path:
        return text
    key, *below = path
    if isinstance(value, Mapping):
        return {**value, key: _with_text(value[key], tuple(below), text)}
    return [_with_text(item, tuple(below), text) if index == key else item for index, item in enumerate(value)]


def builtin_job_type_name(catalogue: Container[names.RoleTypeName]) -> names.RoleTypeName:
    """Return the name under which the installed role types include the built-in type `job`."""
    return BUILTIN_JOB if BUILTIN_JOB in catalogue else JOB
