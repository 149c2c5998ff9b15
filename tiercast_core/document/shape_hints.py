"""Hints for values of the wrong shape, and for keys that users know from other systems."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

from tiercast.api import findings
from tiercast_core.formats import notation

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
    "protectsystem": "read_only_system",
    "kind": "type",
    "tags": "labels",
}
"""Maps the keys of Compose, Kubernetes, Nomad and systemd, in lower case without dashes, to their Tiercast
equivalents.
"""
_COPIES = "in tiercast/2, set `count` on the role rather than on its template; `count` may be a variable"
_INSTEAD = {
    "args": ("command", "put the arguments in `command`: [PROGRAM, ARGUMENT]"),
    "image": ("command", "a role runs a program that is installed on the server; put its path in `command`"),
    "ports": ("ready", "put the program's port in the readiness probe: `ready: {tcp: 8080}`"),
    "port": ("ready", "put the program's port in the readiness probe: `ready: {tcp: 8080}`"),
    "replicas": ("like", _COPIES),
    "count": ("like", _COPIES),
    "nonewprivileges": ("sandbox", "write `sandbox: {no_new_privileges: true}`"),
    "privatetmp": ("sandbox", "write `sandbox: {private_tmp: true}`"),
    "protectsystem": ("sandbox", "write `sandbox: {read_only_system: true}`"),
    "roles": ("interfaces", "list the roles of a server in the top-level `structure` section"),
    "server": ("like", "place the role on a server in the `structure` section"),
    "site": ("like", "place the role on a server in the `structure` section"),
    "servers": ("domains", "list the servers of a site in the `structure` section"),
}
"""Hints for keys that users often write but Tiercast does not know. Each value is a pair of a valid key and the
hint. The valid key identifies the context: the hint is shown only in a section that allows that key.
"""
_MISSING = {
    "schema": "write `schema: tiercast/2`",
    "general": "write general: {master_domain: NAME}, with a name from `domains`",
    "interfaces": "write interfaces: {lan: ADDRESS}",
    "command": "write command: [PROGRAM, ARGUMENT]",
    "fqdn": "write fqdn: acme.example",
}
_SETTING = re.compile(r"(\w+)=(.*)", re.DOTALL)
_SHOWN = 3  # items of a list that a hint repeats


def equivalent_key(key: str, known: Collection[str]) -> str:
    """If `key` is the name of a setting in another tool, such as Compose or Kubernetes, return the equivalent
    Tiercast key from `known`. Otherwise, return an empty string.
    """
    equivalent = _SAME.get(_normalize_key(key), "")
    return equivalent if equivalent in known else ""


def unknown_key_hint(key: str, known: Collection[str]) -> str:
    """Return the hint for a key that resembles no known key."""
    valid_key, hint = _INSTEAD.get(_normalize_key(key), ("", ""))
    if valid_key in known:
        return hint
    params_hint = "; put the parameters of the role type under `params`" if "params" in known else ""
    return f"the valid keys here are {', '.join(sorted(known))}{params_hint}" if known else ""


def missing_key_hint(name: str, words: Sequence[str]) -> str:
    """Return the hint for a missing key. `words` are the values that the key may have."""
    return f"{name} must be one of {', '.join(words)}" if words else _MISSING.get(name, "")


def map_hint(value: object, path: findings.Path) -> str:
    """Return a hint that shows how to write a map. The hint is for a document that has a list or scalar in place of
    a map.
    """
    if path[:1] == ("structure",):
        return "list each site, its servers and their roles: {central: {c1: [mic1]}}"
    if isinstance(value, list | tuple):
        return _list_as_map_hint(value)
    if path[-1:] == ("interfaces",) and isinstance(value, str):
        return f"write it as {{lan: {notation.flow_item(value)}}}"
    return ""


def _list_as_map_hint(items: Sequence[Any]) -> str:
    settings = [_SETTING.fullmatch(item) for item in items[:_SHOWN] if isinstance(item, str)]
    if settings and all(settings):
        written = ", ".join(f"{match[1]}: {_text(match[2])}" for match in settings if match)
        return f"write it as {{{written}{', ...' if len(items) > _SHOWN else ''}}}"
    first = items[0] if items else None
    if isinstance(first, Mapping) and isinstance(first.get("name"), str):
        return f"write the name as the key, without a dash: {notation.flow_item(first['name'])}: ..."
    if items:
        return "write a map instead of a list: KEY: VALUE on each line, without a dash"
    return "write an empty map as {}"


def _text(value: str) -> str:
    return notation.flow_item(value) if value else '""'


def misparsed_placeholder(value: object) -> str:
    """If YAML has parsed an unquoted placeholder as a map, as in `[--bind, {address}]`, return the placeholder's
    text. Otherwise, return an empty string.
    """
    if not isinstance(value, Mapping) or len(value) != 1:
        return ""
    ((word, below),) = value.items()
    return f"{{{word}}}" if below is None else ""


def _normalize_key(key: str) -> str:
    return key.lower().replace("_", "").replace("-", "")
