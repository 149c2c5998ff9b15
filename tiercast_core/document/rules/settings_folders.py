"""Reports roles that cannot get their folder of settings, or that get it in a less safe way (rule S18)."""

import re

from tiercast.api import findings
from tiercast_core.document import altered, expansion, published_keys, references
from tiercast_core.document.rules import rule_input

_KV_EXEC = re.compile(r"(?:^|\s)kv\s+exec\s")
_RESTART = "--restart"
_OTHER_VARIABLES = frozenset({"--env-prefix", "--separator", "--secrets"})  # options without a counterpart in a role
_USE_SETTINGS = (
    "run the program itself, and name its published folder in the parameter `settings` of `tiercast/2`; "
    "`settings_json` replaces --env-json, and `settings_keep_names` replaces --keep-names"
)


def check_published(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Check that a role's site receives the whole folder in its `settings`."""
    if not expansion.has_parameter(scope.expanded, "settings"):
        return
    for placed in scope.expanded.by_type.get(references.PROCESS, ()):
        if not (isinstance(folder := placed.params.get("settings"), str) and placed.site):
            continue
        if not published_keys.is_published(scope.document, placed.site, folder):
            collector.error_if_changed(
                "S18",
                rule_input.source_path_of(scope, placed, "params", ("settings",)),
                f"`settings` names {folder[:80]!r}, which is not published to the role's site as a whole",
                "correct the spelling, or add the folder to `keys.publish`",
                concerns=[("roles", placed.name), (altered.FOLDER, placed.site, folder)],
            )


def check_restarting_commands(scope: rule_input.Scope, collector: findings.Findings) -> None:
    """Reject `restart_when` in a role that runs `kv exec --restart`, and recommend `settings` to the others."""
    maps = {id(params): words for params in expansion.parameter_maps(scope.expanded) if (words := _options(params))}
    for placed in scope.expanded.by_type.get(references.PROCESS, ()) if maps else ():
        if (options := maps.get(id(placed.params))) is None:
            continue
        could_use_settings = not placed.params.get("standby") and _OTHER_VARIABLES.isdisjoint(options)
        if placed.params.get(references.RESTART_CHECK):
            collector.error_if_changed(
                "S18",
                rule_input.source_path_of(scope, placed, "params", (references.RESTART_CHECK,)),
                "`restart_when` cannot postpone the restarts of `kv exec --restart`",
                _USE_SETTINGS if could_use_settings else "remove --restart from the command, or remove `restart_when`",
            )
        elif could_use_settings:
            collector.warn(
                "S18",
                rule_input.source_path_of(scope, placed, "params", ("command",)),
                "`kv exec --restart` ignores the role's `stop` and `ready`, so prefer `settings`",
                _USE_SETTINGS,
            )


def _options(params: expansion.Params) -> frozenset[str]:
    """Return the options and arguments of `kv exec` if a role runs it with `--restart`, and otherwise nothing."""
    command = params.get("command")
    if not isinstance(command, list | tuple) or _RESTART not in (text := " ".join(map(str, command))):
        return frozenset()
    if not (start := _KV_EXEC.search(text)):  # the command may be a line for a shell
        return frozenset()
    own_words = f" {text[start.end() :]}".partition(" -- ")[0].split()
    return frozenset(word.strip("'\"").partition("=")[0] for word in own_words if _RESTART in own_words)
