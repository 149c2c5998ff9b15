"""Lists the features that an older version of Tiercast cannot follow, with the protocol version that introduced each
feature and the components that must support it.

`config.rules.versions` applies one rule (D13) to the whole table. Anything that the table does not list exists since
protocol 1. To register a feature, add one line to the section of its topic. The module is pure.
"""

import enum
import functools
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

RELEASES: Final = {
    1: "0.1.0",
    2: "0.2.0",
    3: "0.2.0",
    4: "0.3.0",
    5: "0.4.0",
    6: "0.5.0",
    7: "0.6.0",
    8: "0.7.0",
    9: "0.8.0",
    10: "0.9.0",
    11: "0.10.0",
    12: "0.11.0",
    13: "0.12.0",
    14: "0.13.0",
}
"""The first release that supports each protocol version."""


def release(protocol: int) -> str:
    """Return the first release that supports a protocol version, which a peer may have reported."""
    return RELEASES[max(1, min(protocol, len(RELEASES)))]


class AffectedComponents(enum.Flag):
    """The components that must support a feature."""

    AGENT = enum.auto()
    """The server agent of each server that uses the feature."""
    WORKER = enum.auto()
    """The worker processes of the roles that use the feature. A new parameter does not need this flag; the rule
    adds it unless the change restarts all roles of the worker process anyway.
    """
    RELAY = enum.auto()
    """The relays of each site that uses the feature."""
    COORDINATOR = enum.auto()
    """Every coordinator, because any of them can become the leader."""
    EVERY = enum.auto()
    """Every agent and every worker process of the system."""


class Feature(NamedTuple):
    """One row of the table."""

    since: int
    kind: Literal["key", "parameter", "behaviour"]
    name: str
    readers: AffectedComponents
    matching: str = ""
    """If set, a key or parameter uses the feature only if this regular expression is found in its value as JSON."""

    def is_used_by(self, value: object) -> bool:
        """Return whether this value of the key or parameter uses the feature."""
        return not self.matching or re.search(self.matching, json.dumps(value, default=str)) is not None


def keys(since: int, *paths: str, matching: str = "") -> Iterator[Feature]:
    """Describe keys of the document that servers receive, as `Struct.field` of `config.model`."""
    return (Feature(since, "key", path, AffectedComponents.EVERY, matching) for path in paths)


def parameters(
    since: int,
    role_type: str,
    *paths: str,
    readers: AffectedComponents = AffectedComponents.AGENT,
    matching: str = "",
) -> Iterator[Feature]:
    """Describe parameters of a role type by their dotted paths, in which `*` stands for any key."""
    return (Feature(since, "parameter", f"{role_type}.{path}", readers, matching) for path in paths)


def behaviour(since: int, description: str, readers: AffectedComponents = AffectedComponents.AGENT) -> Feature:
    """Describe a feature that the document does not show. The code that is about to use the feature checks it with
    `mic.config.known_versions`.
    """
    return Feature(since, "behaviour", description, readers)


AUTO_SINCE: Final = 5
"""The protocol version that introduced the address `auto`."""
_SERVED = AffectedComponents.AGENT | AffectedComponents.COORDINATOR
_RUN = AffectedComponents.AGENT | AffectedComponents.WORKER
_ENCODED_SECRET = r"(?<![$%])\{secret_(url|json):"  # noqa: S105 a pattern for placeholders
_HOOKS = ("check", "applied", "pre_start", "post_stop", "standby", "synced", "promote", "position")
_LITERAL_WORD = r"(?<![{$%])\{(?!(files|state|server|address|role|site|active)\})[a-z_]{2,20}\}(?!\})"
_DNS_NAME = r'"(?!auto")([\w-]+\.)*[A-Za-z][\w-]*"[],}]'
_RANGE_TO_SUNDAY = r"(?i)(MON|TUE|WED|THU|FRI|SAT|[1-6])-(SUN|0)\b"

# fmt: off
IN_DOCUMENTS: Final = (
    # Programs
    *parameters(2, "process", "applied", "check", "drift", "group", "health", "io_priority", "limits", "nice"),
    *parameters(2, "process", "post_stop", "pre_start", "restart", "start_after", "start_timeout", "umask", "user"),
    *parameters(2, "process", "files.*.mode", "files.*.owner", "files.*.placeholders", "files.*.text"),
    *parameters(2, "process", "ready.failures", "ready.http", "ready.interval", "ready.notify"),
    *parameters(2, "process", "ready.restart_after", "ready.timeout"),
    *parameters(4, "process", "ready.done"),
    *parameters(7, "process", "stop.scope", "ready.address", "health.address"),
    *parameters(7, "job", "stop.scope", "ready.address", "health.address"),
    *parameters(8, "process", "sandbox"),
    *parameters(8, "job", "sandbox"),
    *parameters(9, "process", "stop.delay"),
    *parameters(9, "job", "stop.delay"),
    *parameters(9, "process", *_HOOKS, readers=_SERVED, matching=_LITERAL_WORD),
    *parameters(9, "job", *_HOOKS, readers=_SERVED, matching=_LITERAL_WORD),
    *parameters(4, "job", "command", readers=_SERVED),
    *parameters(5, "job", "schedule", readers=_SERVED, matching=_RANGE_TO_SUNDAY),
    *parameters(5, "job", "parameters", "follows", readers=_SERVED),
    *parameters(5, "job", "retries", "retry_delay"),

    # Standby groups
    *parameters(2, "process", "lease", "promote", "standby", "standby_on", "synced"),
    *parameters(4, "process", "position"),
    *parameters(5, "process", "voters", readers=_SERVED),
    *parameters(5, "job", "voters"),
    *parameters(6, "process", "data_directory"),
    *parameters(6, "job", "data_directory"),
    *parameters(6, "process", "identity", "group_identity", readers=_SERVED),
    *parameters(6, "job", "identity", "group_identity", readers=_SERVED),

    # Rollouts. No server receives the keys of protocol 4: `rollout_settings.for_older_servers` moves them into labels.
    *keys(2, "Document.rollout", "Rollout.stages", "Rollout.stage_time", "Rollout.keep"),
    *keys(4, "Site.timezone", "Site.bandwidth"),
    *keys(4, "Rollout.by", "Rollout.keep_per", "Rollout.window", "Rollout.auto_revert"),
    *keys(8, "Rollout.replace"),  # no server receives it either; see `IN_SOURCES`
    *parameters(5, "process", "restart_when", readers=_SERVED),
    *parameters(5, "job", "restart_when"),
    *parameters(9, "process", "restart_when.references", readers=_SERVED | AffectedComponents.RELAY),
    *parameters(9, "job", "restart_when.references"),
    *keys(7, "Document.applications", "Application.templates", "Application.rollout", "Application.window"),

    # Secrets and artifacts
    *parameters(4, "process", "secrets", readers=_SERVED | AffectedComponents.RELAY),
    *parameters(4, "job", "secrets", readers=_SERVED | AffectedComponents.RELAY),
    # No server receives `generate`, because `secret_references.pin_versions` removes it.
    *parameters(5, "process", "secrets.*.generate", readers=AffectedComponents.COORDINATOR),
    *parameters(5, "job", "secrets.*.generate", readers=AffectedComponents.COORDINATOR),
    *parameters(4, "process", "artifacts", readers=_SERVED),
    *parameters(5, "process", "files", "environment", readers=_RUN, matching=_ENCODED_SECRET),
    *parameters(5, "job", "files", "environment", readers=_RUN, matching=_ENCODED_SECRET),

    # Keys and the etcd API
    *keys(4, "Document.keys", "Keys.publish"),
    *keys(6, "Keys.report", "Keys.outbox"),
    *keys(9, "Keys.history"),
    *keys(10, "Keys.schemas"),
    *parameters(4, "process", "keys"),
    *parameters(12, "process", "settings", readers=_SERVED),
    *parameters(12, "job", "settings"),
    *parameters(13, "process", "settings_json", "settings_turns", readers=_SERVED),
    *parameters(13, "job", "settings_json", "settings_turns"),
    *parameters(2, "mic", "etcd_certificates"),
    *parameters(10, "mic", "etcd_plain_port", "certificate", "certificate_key"),
    *parameters(4, "ic", "etcd_port", "etcd_tokens"),
    *parameters(5, "ic", "etcd_scopes", readers=_SERVED),

    # Web roles and addresses
    *parameters(2, "ws", "certificate", "certificate_key"),
    *keys(5, "Server.labels", matching=r'"tiercast\.public":'),
    *keys(AUTO_SINCE, "Server.interfaces", matching=r': "auto"'),
    *keys(10, "Server.interfaces", "Server.former", matching=_DNS_NAME),
    *keys(10, "Site.cluster_address"),
)
# fmt: on

_COMPILED = AffectedComponents.COORDINATOR
_NEW_COUNT = r'^(0$|")'
_DECODING_FILTER = r"\|\s*(fromjson|b64encode|b64decode)\b"
_WITH_FILES = ("roles", "templates", "sites.*.roles", "site_templates.*.roles", "applications.*.templates")
IN_SOURCES: Final = (
    *(Feature(9, "key", f"{path}.*.params.files.*.template", _COMPILED, _DECODING_FILTER) for path in _WITH_FILES),
    Feature(8, "key", "grants", _COMPILED),
    Feature(8, "key", "applications.*.templates.*.runs_with", _COMPILED),
    Feature(8, "key", "templates.*.runs_with", _COMPILED),
    Feature(8, "key", "rollout.replace", _COMPILED),
    Feature(8, "key", "applications.*.rollout.replace", _COMPILED),
    Feature(8, "key", "notify.*.insecure_skip_verify", _COMPILED, "^false$"),  # see also `UNVERIFIED_MAIL`
    Feature(8, "key", "roles.*.count", _COMPILED, _NEW_COUNT),
    Feature(8, "key", "sites.*.roles.*.count", _COMPILED, _NEW_COUNT),
    Feature(8, "key", "site_templates.*.roles.*.count", _COMPILED, _NEW_COUNT),
)
"""The keys of a source document that the compiler removes, by their dotted paths. Only a coordinator reads them."""

REFERENCES: Final = behaviour(2, "a reference to another role")
STAGES: Final = behaviour(2, "a staged rollout")
CONFIRMATION: Final = behaviour(2, "the automatic revert of an unconfirmed revision")
SITE_FAILOVER: Final = behaviour(4, "a failover without the coordinator")
SITE_LIMITS: Final = behaviour(4, "an account that is limited to sites", AffectedComponents.COORDINATOR)
WINDOW: Final = behaviour(4, "a maintenance window")
WEEKLY_WINDOW: Final = behaviour(5, "a maintenance window with days, with several periods or for one site")
URGENT_CHANGE: Final = behaviour(5, "an urgent change")
SKIPPED_FREEZE: Final = behaviour(5, "a change that skips a frozen site")
UPGRADE: Final = behaviour(5, "an upgrade through the tree", AffectedComponents.COORDINATOR)
NOTIFICATIONS: Final = behaviour(6, "a receiver of notifications", AffectedComponents.COORDINATOR)
RECEIVER_SETTINGS: Final = behaviour(7, "a receiver with a new format or setting", AffectedComponents.COORDINATOR)
UNVERIFIED_MAIL: Final = behaviour(8, "a receiver with `insecure_skip_verify`", AffectedComponents.COORDINATOR)
UPLINK: Final = behaviour(6, "a limit for the uplink of the master site", AffectedComponents.COORDINATOR)
PENDING_RESTARTS: Final = behaviour(5, "a restart with its own conditions for each server")
COPY_TURNS: Final = behaviour(8, "turns among the copies of a role on one server")
FOLLOWED_CALLS: Final = behaviour(8, "following another application to a new address or port")
EARLIER_REVISIONS: Final = behaviour(
    8, "an earlier revision that a server chooses itself", _RUN | AffectedComponents.RELAY
)
LONG_STOP: Final = behaviour(7, "a stop timeout above 40 s")
GRANTS: Final = behaviour(8, "a grant", _RUN | AffectedComponents.COORDINATOR)
ETCD_RELOAD: Final = behaviour(10, "a change of the etcd port without a restart", AffectedComponents.WORKER)
REPLACEMENT: Final = behaviour(10, "the replacement of a coordinator's machine", _SERVED)
OWNED_FOLDERS: Final = behaviour(11, "a folder with a schema of its own", AffectedComponents.COORDINATOR)
SITE_VALUES: Final = behaviour(12, "a folder with values by site", AffectedComponents.COORDINATOR)
STAGED_SETTINGS: Final = behaviour(12, "a staged change of settings", AffectedComponents.COORDINATOR)
JSON_COMMENTS: Final = behaviour(12, "comments in a JSON file", AffectedComponents.COORDINATOR)
HANDOVER: Final = behaviour(6, "a handover before the active instance is removed")


@functools.lru_cache(maxsize=256)
def newer_features(kind: str, owner: str, protocol: int) -> tuple[tuple[str, Feature], ...]:
    """Return the keys of a struct, or the parameters of a role type, that are newer than `protocol`. Each feature is
    preceded by its path within `owner`.
    """
    return tuple(
        (feature.name.partition(".")[2], feature)
        for feature in IN_DOCUMENTS
        if feature.kind == kind and feature.since > protocol and feature.name.partition(".")[0] == owner
    )


def newer_parameters(role_type: str, params: Mapping[str, Any], protocol: int) -> Iterator[tuple[str, Feature]]:
    """Yield the path and the feature of each parameter in `params` that is newer than `protocol`."""
    for path, feature in newer_features("parameter", role_type, protocol):
        if any(map(feature.is_used_by, _values_at_path(params, path.split(".")))):
            yield path, feature


def newer_source_keys(source: Mapping[str, Any], protocol: int) -> Iterator[Feature]:
    """Yield the keys in the plain data of a source document that are newer than `protocol`."""
    for feature in IN_SOURCES:
        if feature.since > protocol and any(map(feature.is_used_by, _values_at_path(source, feature.name.split(".")))):
            yield feature


def _values_at_path(value: object, path: list[str]) -> Iterator[object]:
    if not path:
        yield value
    elif isinstance(value, Mapping):
        for key in value if path[0] == "*" else value.keys() & path[:1]:
            yield from _values_at_path(value[key], path[1:])
