"""Lists the API operations, and the fields of their requests, that the scope `deploy:NAME` allows. The module is pure.

Whatever is not listed here is denied. `mic.deploy_scope` applies these rules to a request.
"""

import enum
from collections.abc import Collection, Iterator, Mapping

import msgspec

from coordinator.auth import scopes
from tiercast import errors
from tiercast.api import base

_V = base.Verb
RIGHTS = (
    "validate, plan, apply, roll back, pause, resume and abort that application with --app, manage the artifacts and "
    "secrets under its name, read the logs of its programs, restart them and run its jobs"
)


class Subject(enum.Enum):
    """The kinds of thing that a request can act on, and that must belong to the token's application."""

    NOTHING = enum.auto()
    APPLICATION = enum.auto()
    RELEASE = enum.auto()
    """An application, or a revision whose track `team_limits` checks."""
    ROLES = enum.auto()
    GROUP = enum.auto()
    NAMES = enum.auto()
    """The names of secrets or artifacts, or patterns for such names."""


class Rule(msgspec.Struct, frozen=True):
    """What a team may do with one API operation."""

    subject: Subject
    field: str
    """The field of the request that names the subject."""
    allowed: Collection[str] = ()
    """The other fields that may have any value. All remaining fields must have their defaults."""


OPTIONS = frozenset(
    {"stages", "stage_s", "stages_default", "keep", "keep_per", "by", "window", "auto_revert"}
    | {"at_once", "urgent", "replace"}  # `team_limits` keeps these three on the team's own track
)
DENIED_FIELDS: Mapping[str, str] = {
    "confirm_s": "--confirm",
    "skip_frozen": "--skip-frozen",
    "steps": "a migration",
    "strand": "--strand",
    "server": "`rollout skip`",
    "draft": "a draft",
}
"""The fields that reach other applications or override the platform, each with its name for users."""
SOURCE_FIELDS = frozenset({"files", "revision"})
ACTIONS = frozenset({"pause", "resume", "retry", "abort"})

_CHANGE = OPTIONS | {"message", "dry_run"}
_REVISION = _CHANGE | {"if_revision", "if_generation", "allow_removals"}
_APPLY = _REVISION | {"source", "if_digest", "if_base_digest", "overwrite"}

OPERATIONS: Mapping[base.Verb, Rule] = {
    _V.VALIDATE: Rule(Subject.APPLICATION, "application", {"files", "source"}),
    _V.PLAN: Rule(Subject.APPLICATION, "application", OPTIONS | {"source", "full", "rollback"}),
    _V.APPLY: Rule(Subject.APPLICATION, "application", _APPLY),
    _V.ROLLBACK: Rule(Subject.APPLICATION, "application", _REVISION - {"stages_default"} | {"to", "withdraw_staged"}),
    _V.STEER: Rule(Subject.RELEASE, "application", {"action", "revision", "any_kind", "now", "dry_run"}),
    _V.LOG: Rule(Subject.ROLES, "role", {"on", "tail", "since", "previous", "after", "follow", "wait_s"}),
    _V.RESTART: Rule(Subject.ROLES, "role"),
    _V.SWITCHOVER: Rule(Subject.GROUP, "group", {"to", "rehearse", "force"}),
    _V.JOB_START: Rule(Subject.ROLES, "roles", {"when_back_s", "parameters"}),
    _V.JOB_RESULTS: Rule(Subject.ROLES, "runs", {"wait_s"}),
    _V.JOB_CANCEL: Rule(Subject.ROLES, "roles", {"id"}),
    _V.SECRETS: Rule(Subject.NOTHING, "prefix"),  # the handlers of these two list only the team's secrets
    _V.SECRET_STATUS: Rule(Subject.NOTHING, "prefix"),
    _V.SECRET_PUT: Rule(Subject.NAMES, "name", _CHANGE | {"value"}),
    _V.SECRET_ROTATE: Rule(Subject.NAMES, "patterns", _CHANGE),
    _V.SECRET_APPLY: Rule(Subject.NAMES, "names", _CHANGE | {"folder", "values", "new_entries"}),
    _V.ARTIFACTS: Rule(Subject.NOTHING, "find_unused"),
    _V.ARTIFACT_STATUS: Rule(Subject.NOTHING, "name"),
    _V.ARTIFACT_UPLOAD: Rule(Subject.NOTHING, "pack", {"size", "offset", "data"}),
    _V.ARTIFACT_PUT: Rule(Subject.NAMES, "name", {"digest", "pack"}),
    _V.ARTIFACT_DOWNLOAD: Rule(Subject.NAMES, "name", {"offset", "length"}),
}


def subjects(rule: Rule, request: msgspec.Struct) -> tuple[str, ...]:
    """Return the names of what a request acts on."""
    value = getattr(request, rule.field)
    return (value,) if isinstance(value, str) else tuple(value)


def denied_parts(rule: Rule, request: msgspec.Struct) -> Iterator[str]:
    """Yield a description of each field and value of a request that a team may not use."""
    yield from _denied_fields(request, {rule.field, *rule.allowed})
    if isinstance(source := getattr(request, "source", None), base.Source):
        yield from _denied_fields(source, SOURCE_FIELDS)
    if (action := getattr(request, "action", None)) not in {None, *ACTIONS}:
        yield f"`rollout {action}`"


def _denied_fields(request: msgspec.Struct, allowed: Collection[str]) -> Iterator[str]:
    for field in msgspec.structs.fields(request):
        if field.name not in allowed and getattr(request, field.name) != field.default:
            yield DENIED_FIELDS.get(field.name, f"the field `{field.name}`")


def refusal(applications: Collection[str], cause: str, hint: str = "") -> errors.NotAllowedError:
    """Return the error for a request that exceeds a team's rights. By default, the hint lists those rights."""
    named = " and ".join(str(scopes.Scope(scopes.DEPLOY, name)) for name in sorted(applications))
    return errors.NotAllowedError(
        f"the scope {named} does not allow this request: {cause}",
        hint=hint or f"the token may {RIGHTS}; for anything else, ask an administrator",
    )
