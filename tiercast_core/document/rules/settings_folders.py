"""Warns about roles that cannot get their folder of settings, or that get it in a less safe way (rule S18)."""

import re

from tiercast.api import findings
from tiercast_core.document import expansion, published_keys, references
from tiercast_core.document.rules import rule_input

_KV_EXEC = re.compile(r"(?:^|\s)kv\s+exec\s")
_RESTART = "--restart"
_OTHER_VARIABLES = frozenset({"--env-prefix", "--separator", "--secrets"})  # options without a counterpart in a role


def warn_unpublished(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Warn if a role's site does not receive the whole folder in its `settings`."""
    if not expansion.has_parameter(scope.expanded, "settings"):
        return
    for placed in scope.expanded.by_type.get(references.PROCESS, ()):
        if not (isinstance(folder := placed.params.get("settings"), str) and placed.site):
            continue
        published = published_keys.prefixes_for_site(scope.document, placed.site)
        if not published_keys.absolute_key(folder).startswith(published):
            collector.warn(
                "S18",
                rule_input.source_path_of(scope, placed, "params", ("settings",)),
                f"{folder[:80]!r} is not published to the role's site as a whole",
                "correct the spelling, or add the folder to `keys.publish`; until then, the program gets no settings",
            )


def recommend_settings(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Recommend `settings` to each role that runs `kv exec --restart` and could use the parameter instead."""
    maps = {id(params) for params in expansion.parameter_maps(scope.expanded) if _could_use_settings(params)}
    for placed in scope.expanded.by_type.get(references.PROCESS, ()) if maps else ():
        if id(placed.params) in maps:
            collector.warn(
                "S18",
                rule_input.source_path_of(scope, placed, "params", ("command",)),
                "`kv exec --restart` ignores the role's `restart_when`, `stop` and `ready`, so prefer `settings`",
                "run the program itself, and name its published folder in the parameter `settings` of `tiercast/2`; "
                "`settings_json` replaces --env-json",
            )


def _could_use_settings(params: expansion.Params) -> bool:
    command = params.get("command")
    if not isinstance(command, list | tuple) or _RESTART not in (text := " ".join(map(str, command))):
        return False
    if params.get("standby") or not (start := _KV_EXEC.search(text)):  # the command may be a line for a shell
        return False
    own_words = f" {text[start.end() :]}".partition(" -- ")[0].split()
    return _RESTART in own_words and _OTHER_VARIABLES.isdisjoint(
        word.strip("'\"").partition("=")[0] for word in own_words
    )
