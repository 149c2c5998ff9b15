"""How the probable meaning of a value of another shape is written, and what other systems' keys are called here. Pure."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from coordinator.config import findings, notation

UPGRADE = "set `schema: tiercast/2`, or convert the document with `tiercast fmt --upgrade`"
_SAME = {
    **dict.fromkeys(("env", "envs", "envvars", "variables"), "environment"),
    **dict.fromkeys(("cwd", "workdir", "workingdir", "workingdirectory", "chdir"), "directory"),
    **dict.fromkeys(("cmd", "exec", "entrypoint", "program", "run"), "command"),
    **dict.fromkeys(("dependson", "requires", "after"), "start_after"),
    **dict.fromkeys(("healthcheck", "liveness", "livenessprobe"), "health"),
    **dict.fromkeys(("readiness", "readinessprobe"), "ready"),
    **dict.fromkeys(("resources", "ulimits"), "limits"),
    **dict.fromkeys(("template", "extends"), "like"),
    **dict.fromkeys(("address", "addresses", "ip", "host"), "interfaces"),
    "restartpolicy": "restart",
    "kind": "type",
    "tags": "labels",
}
"""Keys of compose files, Kubernetes, Nomad and systemd, without dashes and capitals, and the key that means the same."""
_INSTEAD = {
    "args": ("command", "arguments stand in `command`: [PROGRAM, ARGUMENT]"),
    "image": ("command", "it runs a program of the machine: name that in `command`"),
    "ports": ("ready", "the port on which it listens stands in `ready`: {tcp: 8080}"),
    "port": ("ready", "the port on which it listens stands in `ready`: {tcp: 8080}"),
    "replicas": ("like", "each instance is a role of its own, and `like` names what they share"),
    "count": ("like", "each instance is a role of its own, and `like` names what they share"),
    "roles": ("interfaces", "which roles a server runs stands in `structure`"),
    "server": ("like", "where a role runs stands in `structure`"),
    "site": ("like", "where a role runs stands in `structure`"),
    "servers": ("domains", "which servers a site has stands in `structure`"),
}
"""By key: another key of the same map, which tells what the map is, and how that is said here."""
_MISSING = {
    "schema": "write schema: tiercast/1",
    "general": "write general: {master_domain: NAME}, with a name of `domains`",
    "interfaces": "write interfaces: {lan: ADDRESS}",
    "command": "write command: [PROGRAM, ARGUMENT]",
    "fqdn": "write fqdn: acme.example",
}
_SETTING = re.compile(r"(\w+)=(.*)", re.DOTALL)
_SHOWN = 3  # items of a list that a hint repeats


def same_key(key: str, known: Collection[str]) -> str:
    """The known key that means what `key` means elsewhere, or nothing."""
    found = _SAME.get(_plain(key), "")
    return found if found in known else ""


def unknown_key(key: str, known: Collection[str]) -> str:
    """What to do with a key that no known one resembles."""
    beside, hint = _INSTEAD.get(_plain(key), ("", ""))
    if beside in known:
        return hint
    below = "; parameters of its type stand below `params`" if "params" in known else ""
    return f"known here: {', '.join(sorted(known))}{below}" if known else ""


def missing_key(name: str, words: Sequence[str]) -> str:
    """How to write a key that is missing; `words` are the values that it may have."""
    return f"{name} is one of {', '.join(words)}" if words else _MISSING.get(name, "")


def a_map(value: object, path: findings.Path) -> str:
    """How to write, as a map, what stands there as a list or a scalar."""
    if path[:1] == ("structure",):
        return "write the site, below it each server, and the list of its roles: {central: {c1: [mic1]}}"
    if isinstance(value, list | tuple):
        return _without_dashes(value)
    if path[-1:] == ("interfaces",) and isinstance(value, str):
        return f"write it as {{lan: {notation.flow(value)}}}"
    return ""


def _without_dashes(items: Sequence[Any]) -> str:
    settings = [_SETTING.fullmatch(item) for item in items[:_SHOWN] if isinstance(item, str)]
    if settings and all(settings):
        written = ", ".join(f"{found[1]}: {_text(found[2])}" for found in settings if found)
        return f"write it as {{{written}{', ...' if len(items) > _SHOWN else ''}}}"
    first = items[0] if items else None
    if isinstance(first, Mapping) and isinstance(first.get("name"), str):
        return f"write the name as the key, without a dash: {notation.flow(first['name'])}: ..."
    return "write KEY: VALUE in each line, without a dash" if items else "an empty map is written {}"


def _text(value: str) -> str:
    return notation.flow(value) if value else '""'


def braces(value: object) -> str:
    """The text that a map is where a placeholder stands without quotes, as in `[--bind, {address}]`; else nothing."""
    if not isinstance(value, Mapping) or len(value) != 1:
        return ""
    ((word, below),) = value.items()
    return f"{{{word}}}" if below is None else ""


def _plain(key: str) -> str:
    return key.lower().replace("_", "").replace("-", "")
