"""Handles references to artifacts. A role declares an artifact in its parameters, as in `artifacts: {app: shop/2}`,
and uses it through the placeholder `{artifact:app}`.

When a document is applied, the coordinator pins each reference by appending the digest, as in `shop/2@sha256:...`.
The signed document therefore determines every byte that a server runs. This module does no I/O and is cheap to
import.
"""

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final, NamedTuple

import msgspec

from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, model

PARAMETER: Final = "artifacts"
TYPES: Final = frozenset({"process", "job", "builtin:job"})
"""The role types that have an `artifacts` parameter."""
PINNED: Final = "@sha256:"
NAME_FORM: Final = (
    f"use at most {limits.ARTIFACT_NAME_CHARACTERS} letters, digits, '.', '_', '+' and '-', "
    "with '/' between the parts, as in shop/2.1"
)
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._+-]*(?:/[A-Za-z0-9][A-Za-z0-9._+-]*)*")
_KEY = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,62}")
_DIGEST = re.compile(r"[0-9a-f]{64}")

Params = Mapping[str, Any]


class Reference(NamedTuple):
    name: str
    digest: str = ""
    """The artifact's digest. The field is empty until the coordinator appends the digest to the reference."""

    def __str__(self) -> str:
        return f"{self.name}{PINNED}{self.digest}" if self.digest else self.name


ByRole = Mapping[names.RoleName, tuple[Reference, ...]]


def is_name(text: str) -> bool:
    return len(text) <= limits.ARTIFACT_NAME_CHARACTERS and _NAME.fullmatch(text) is not None


def parse(text: object) -> Reference | None:
    """Parse an artifact reference such as `shop/2` or `shop/2@sha256:...`. Return None if the value is not a valid
    reference.
    """
    if not isinstance(text, str):
        return None
    name, pinned, digest = text.partition(PINNED)
    return Reference(name, digest) if is_name(name) and (not pinned or _DIGEST.fullmatch(digest)) else None


def abbreviate(text: str) -> str:
    """Shorten the digest in a reference for a plan, as in `shop/2@3f7a09c41d2e`. Return any other text unchanged."""
    reference = parse(text) if text.endswith(PINNED, 0, -64) else None
    return text if reference is None else f"{reference.name}@{reference.digest[:12]}"


def validate_parameter(declared: Mapping[str, str]) -> None:
    """Raise `ValueError` if the value of the `artifacts` parameter is invalid."""
    if len(declared) > limits.ARTIFACTS_PER_ROLE:
        raise ValueError(f"the role has too many artifacts: {len(declared)} (limit {limits.ARTIFACTS_PER_ROLE})")
    for key, text in declared.items():
        if _KEY.fullmatch(key) is None:
            raise ValueError(
                f"invalid key {key[:80]!r} in `artifacts`: a key must start with a letter and contain only letters, "
                "digits, '_' and '-'"
            )
        if parse(text) is None:
            raise ValueError(f"invalid artifact name {text[:80]!r}: {NAME_FORM}")


def from_params(kind: str, params: Params) -> tuple[Reference, ...]:
    """Return the sorted artifact references in the parameters of a role."""
    declared = params.get(PARAMETER) if kind in TYPES else None
    if declared is None or not isinstance(declared, Mapping):  # the first test is much faster
        return ()
    return tuple(sorted({reference for text in declared.values() if (reference := parse(text))}))


def on_server(expanded: expansion.Expanded, server: names.ServerName) -> ByRole:
    """Return the artifact references of each enabled role on a server. Roles without references are omitted."""
    return {
        placed.name: references
        for placed in expanded.by_server.get(server, ())
        if placed.enabled and (references := from_params(placed.type, placed.params))
    }


def in_use(expanded: expansion.Expanded) -> Iterator[tuple[expansion.PlacedRole, Reference]]:
    """Yield every artifact reference of the roles that are enabled and placed on a server."""
    known: dict[int, tuple[Reference, ...]] = {}  # equal roles share their parameters
    for kind in TYPES:
        for placed in expanded.by_type.get(names.RoleTypeName(kind), ()):
            if id(placed.params) not in known:
                known[id(placed.params)] = from_params(kind, placed.params)
            for reference in known[id(placed.params)]:
                yield placed, reference


@model.cached_on_argument
def first_users(document: model.Document) -> Mapping[Reference, names.RoleName]:
    """Return each artifact reference that `in_use` yields, with the first role that has it."""
    result: dict[Reference, names.RoleName] = {}
    for placed, reference in in_use(expansion.expand(document)):
        result.setdefault(reference, placed.name)
    return result


def may_be_in(body: bytes) -> bool:
    """Check quickly, without decoding, whether an encoded document may use artifacts. False means that it certainly
    does not.
    """
    return b'"%s":{' % PARAMETER.encode() in body


def digests(declared: Mapping[str, str]) -> dict[str, str]:
    """Return the digests in an `artifacts` parameter by key, omitting references without a digest."""
    return {key: reference.digest for key, text in declared.items() if (reference := parse(text)) and reference.digest}


@model.cached_on_argument
def _written_digests(document: model.Document) -> Mapping[str, str]:
    """Return the digests that a document contains, even if no running role uses their artifacts."""
    roles = {id(one.params): one for one in expansion.expand(document).roles.values()}.values()
    found = [from_params(one.type, one.params) for one in document.templates.values()]
    found += [from_params(one.type, one.params) for one in roles]
    return {one.name: one.digest for references in found for one in references if one.digest}


def pin_digests(
    document: model.Document, known: Mapping[str, str], active: model.Document | None = None
) -> model.Document:
    """Return the document with a digest appended to its artifact references. `known` maps artifact names to
    digests, and references to other names stay unchanged.

    An artifact that no running role uses keeps what the `active` document has. Its upload or removal would otherwise
    become part of the next change, whichever application makes it.
    """
    if active is not None:
        used = {one.name for one in first_users(document)}
        kept = {name: digest for name, digest in _written_digests(active).items() if name not in used}
        known = kept | {name: known[name] for name in used & known.keys()}
    templates = {
        name: msgspec.structs.replace(template, params=_pin_params(template.type, template.params, known))
        for name, template in document.templates.items()
    }
    roles, done = dict(document.roles), dict[int, model.Role]()  # equal roles are one object
    for name, role in document.roles.items():
        if id(role) in done:
            roles[name] = done[id(role)]
        elif PARAMETER in role.params:
            template = templates.get(role.like or "")
            kind = role.type or ("" if template is None else template.type)
            roles[name] = done[id(role)] = msgspec.structs.replace(role, params=_pin_params(kind, role.params, known))
    return msgspec.structs.replace(document, templates=templates, roles=roles)


def _pin_params(kind: str, params: Params, known: Mapping[str, str]) -> Params:
    if not from_params(kind, params):
        return params
    declared = {
        key: str(Reference(text, known.get(text, ""))) if isinstance(text, str) else text
        for key, text in params[PARAMETER].items()
    }
    return {**params, PARAMETER: declared}
