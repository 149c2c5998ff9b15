"""Defines grants, which say what an application may contain, and compares role parameters with a grant.

Everything that the tables of this module do not list is denied. The module is pure, and `compiler.grant_checks` applies
it to a document. Grants exist only in the source, so servers never see them.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Annotated, Any, NamedTuple

import msgspec

from tiercast.api import findings
from tiercast.common import limits, wording
from tiercast_core.document import artifact_references, expansion, model, upward_keys
from tiercast_core.document.model import describe

RULE = "S20"
SHARE = 10
"""A granted application may use this fraction of each limit of the document, so that it leaves room for the others."""
FILE_TEMPLATES, FILE_TEMPLATE_CHARACTERS = (
    100,
    4 * limits.STRING_BYTES,
)  # the steps do not count their translation

_IN_ARTIFACT = re.compile(r"\{artifact:[^{}]+\}(/[^{}]*)?")
_IN_STATE = re.compile(r"\{state\}(/([^{}]|\{(role|server|site)\})*)?")

_User = Annotated[
    str, msgspec.Meta(pattern=r"^[A-Za-z0-9_][A-Za-z0-9._-]{0,63}$(?!\n)", examples=["signs", "www-data"])
]
_Prefix = Annotated[
    str,
    msgspec.Meta(
        max_length=200,
        pattern=r"^(?:/kv//?(?!/)|(?!/))(?:(?:[^{}/\n]+|\{site\}|\{server\})/)+$(?!\n)",
        examples=["signs/", "sites/{site}/signs/"],
    ),
]


class Grant(model.Struct, frozen=True):
    """What an application may contain. The names of its secrets and artifacts must begin with its own name
    and a slash.
    """

    users: Annotated[
        tuple[_User, ...],
        msgspec.Meta(min_length=1),
        describe("The names of the Unix users that the application's programs may run as."),
    ]
    keys: Annotated[
        tuple[_Prefix, ...],
        describe(
            "The key prefixes that the programs may list in `keys` or `settings`. Each ends with a slash, and "
            "`{site}/` and `{server}/` stand for the program's own site and server."
        ),
    ] = ()


Grants = Mapping[str, Grant]


def owns_name(application: str, name: str) -> bool:
    """Return whether the name of a secret or of an artifact belongs to an application that has a grant."""
    return name.startswith(f"{application}/") and ".." not in name.split("/")


class Holder(NamedTuple):
    """A role or template of an application that has a grant."""

    application: str
    grant: Grant
    site: str = "{site}"
    server: str = "{server}"


class Violation(NamedTuple):
    """A value that a grant does not allow. The path is relative to the parameters."""

    path: findings.Path
    value: object
    hint: str


_Check = Callable[[Holder, Any], str]
"""Returns how to correct a value, or an empty string if the value is allowed."""


def _allow(_holder: Holder, _value: object) -> str:
    return ""


class _Denied(NamedTuple):
    """The check for a parameter that is denied whatever its value is."""

    hint: str

    def __call__(self, _holder: Holder, _value: object) -> str:
        return self.hint


def _allow_all(names: str) -> dict[str, _Check]:
    return dict.fromkeys(names.split(), _allow)


def user_hint(holder: Holder) -> str:
    """Return the advice for a program that does not run as a user of its grant."""
    return f"set `user` to a user of the grant: {wording.listing(holder.grant.users)}"


def _check_user(holder: Holder, value: object) -> str:
    return "" if value in holder.grant.users else user_hint(holder)


def _is_below(pattern: re.Pattern[str], value: object) -> bool:
    return isinstance(value, str) and pattern.fullmatch(value) is not None and ".." not in value.split("/")


def _check_directory(_holder: Holder, value: object) -> str:
    if value == "" or _is_below(_IN_ARTIFACT, value):
        return ""
    return "name a folder in an artifact, such as {artifact:app}, without `..`; or remove `directory` to run in {state}"


def _check_data_directory(_holder: Holder, value: object) -> str:
    return "" if _is_below(_IN_STATE, value) else "name a folder in {state}, such as {state}/data, without `..`"


def _check_name(holder: Holder, value: object) -> str:
    is_own = isinstance(value, str) and owns_name(holder.application, value)
    return "" if is_own else f"use a name that begins with {holder.application}/"


def _check_key_prefix(holder: Holder, value: object) -> str:
    granted = tuple(
        upward_keys.absolute(prefix).replace("{site}", holder.site).replace("{server}", holder.server)
        for prefix in holder.grant.keys
    )
    if isinstance(value, str) and upward_keys.absolute(value).startswith(granted):
        return ""
    if not granted:
        return "remove it, because the grant lists no key prefix"
    return f"begin the prefix with a prefix of the grant: {wording.listing(holder.grant.keys)}"


def _check_nice(_holder: Holder, value: object) -> str:
    return "" if isinstance(value, int) and value >= 0 else "use a number from 0 to 19"


def _check_io_priority(_holder: Holder, value: object) -> str:
    return "" if value in ("idle", "low", "normal") else "use idle, low or normal"


def _check_no_new_privileges(_holder: Holder, value: object) -> str:
    is_on = value is True or value == "1"
    return "" if is_on else "remove it, because an application with a grant always has `no_new_privileges`"


ANY_NAME = "*"
PLATFORM_PARAMETERS = (expansion.IDENTITY, expansion.GROUP_IDENTITY)
"""The denied parameters that a role may still set in its own definition, which lies outside the application."""
_PLACEMENT = _Denied("remove it, because it chooses servers; for a standby, give several roles one `group`")
_PROBE = {
    **_allow_all("tcp exec after notify done address interval timeout failures restart_after"),
    "http": _allow_all("port path host status"),
}
PARAMETERS: Mapping[str, Any] = {
    **_allow_all("command check applied pre_start post_stop reload restart start_timeout start_after"),
    **_allow_all("stateful standby synced promote position lease umask drift"),
    **_allow_all("schedule spread timeout catch_up retries retry_delay follows"),
    "parameters": {ANY_NAME: _allow_all("default environment")},
    "ready": _PROBE,
    "health": _PROBE,
    "metrics": _allow_all("port path address"),
    "stop": _allow_all("signal timeout scope delay"),
    "restart_when": _allow_all("exec give_up references"),
    "limits": _allow_all("open_files memory cpu"),
    "sandbox": {**_allow_all("private_tmp read_only_system"), "no_new_privileges": _check_no_new_privileges},
    "environment": {ANY_NAME: _allow, model.NO_NEW_PRIVILEGES_VARIABLE: _check_no_new_privileges},
    "user": _check_user,
    "group": _Denied("remove it; the program has the groups of its user"),
    "directory": _check_directory,
    "data_directory": _check_data_directory,
    "files": {
        ANY_NAME: {
            **_allow_all("text template mode placeholders"),
            "owner": _Denied("remove it; the file belongs to the program's user"),
        }
    },
    "secrets": {ANY_NAME: {**_allow_all("pin generate environment"), "from": _check_name}},
    artifact_references.PARAMETER: {ANY_NAME: _check_name},
    "keys": _check_key_prefix,
    "settings": _check_key_prefix,
    **_allow_all("settings_json settings_keep_names settings_turns"),
    "nice": _check_nice,
    "io_priority": _check_io_priority,
    "standby_on": _PLACEMENT,
    "voters": _PLACEMENT,
    **dict.fromkeys(
        PLATFORM_PARAMETERS,
        _Denied("remove it; an administrator can set it in the role's own `params`, without variables"),
    ),
}
"""The check for each parameter of `process` and `job`, or the table for the keys of the parameter."""

TEMPLATE_KEYS: Mapping[str, bool] = {
    **dict.fromkeys(("type", "like", "runs_with", "params", "group", "enabled", "separate", "node"), True),
    "interface": False,
}
"""Whether a template may have each key. The type and the parameters have further checks."""
SECTION_KEYS: Mapping[str, Any] = {
    **_allow_all("variables window templates"),
    "sites": {ANY_NAME: _allow_all("variables")},
    "rollout": _allow_all("stages stage_time keep by keep_per window auto_revert replace"),
}
"""The table for the keys of an application's section."""


def violations(holder: Holder, value: object, table: Any, path: findings.Path = ()) -> Iterator[Violation]:  # noqa: ANN401 a table or a check
    """Yield the values that a table such as `PARAMETERS` does not allow. A value of the wrong shape is left to the
    rules that check the types.
    """
    if isinstance(table, Mapping):
        for key, item in value.items() if isinstance(value, Mapping) else ():
            rule = table.get(key, table.get(ANY_NAME))
            if rule is None:
                yield Violation((*path, key), item, findings.suggest(key[:80], table, "remove it"))
            else:
                yield from violations(holder, item, rule, (*path, key))
    elif table is _check_key_prefix and isinstance(value, list):
        for index, item in enumerate(value):
            if hint := table(holder, item):
                yield Violation((*path, index), item, hint)
    elif hint := table(holder, value):
        yield Violation(path, value, hint)


def depends_on_value(path: findings.Path) -> bool:
    """Return whether a grant allows some values of the parameter at this path, and not others."""
    rule: Any = PARAMETERS
    for key in (step for step in path if isinstance(step, str)):
        rule = rule.get(key, rule.get(ANY_NAME)) if isinstance(rule, Mapping) else None
    return rule is not None and not isinstance(rule, _Denied)


def is_granted_role(placed: expansion.PlacedRole) -> bool:
    """Return whether a role of a flat document has the variable that the compiler gives to every granted role."""
    environment = placed.params.get("environment")
    return isinstance(environment, Mapping) and model.NO_NEW_PRIVILEGES_VARIABLE in environment
