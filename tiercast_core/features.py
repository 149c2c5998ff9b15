"""Lists the features that an older version of Tiercast cannot follow, with the protocol version that introduced each
feature and the components that must support it.

`document.rules.versions` applies one rule (D13) to the whole table. Anything that the table does not list exists in
every supported protocol. To register a feature, add one row to a table. The module is pure.
"""

import enum
import functools
import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, Literal, NamedTuple

RELEASES: Final = {14: "0.13.0", 15: "0.14.0"}
"""The first release that supports each protocol version."""


def release(protocol: int) -> str:
    """Return the first release that supports a protocol version, which a peer may have reported."""
    return RELEASES.get(min(protocol, max(RELEASES)), f"before {RELEASES[min(RELEASES)]}")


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
    """Describe keys of the document that servers receive, as `Struct.field` of `document.model`."""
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
    `releases.revisions.known_versions`.
    """
    return Feature(since, "behaviour", description, readers)


FOLDER_SECRETS: Final = behaviour(15, "a secret in the settings of a role", AffectedComponents.WORKER)

IN_DOCUMENTS: Final[tuple[Feature, ...]] = (
    *parameters(15, "process", "metrics"),
    *parameters(15, "job", "metrics"),  # a job rejects it, but its type inherits the field
)
"""The rows of `keys` and `parameters`."""

IN_SOURCES: Final[tuple[Feature, ...]] = ()
"""The keys of a source document that the compiler removes, by their dotted paths. Only a coordinator reads them."""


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
