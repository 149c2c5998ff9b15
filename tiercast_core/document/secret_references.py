"""Finds the secrets that roles name in their `secrets` parameter, and pins their versions. This module does no I/O.

A *pin* such as `3-9f1c...` is a version number and a salted digest of the value. The coordinator writes pins into the
document, so a rotation is an ordinary revision, and the signature of that revision also authenticates the value.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import msgspec

from tiercast_core import names, role
from tiercast_core.document import expansion, model

PARAMETER, SOURCE, PIN, GENERATE = "secrets", "from", "pin", "generate"
VALUE, IN_URL, IN_JSON = "secret_value", "secret_url", "secret_json"
INSERTED = (VALUE, IN_URL, IN_JSON)
"""The placeholders that insert a secret's value: unchanged, percent-encoded, and escaped for a JSON string."""
_PIN = re.compile(role.SECRET_PIN)


class Reference(NamedTuple):
    """A reference from a role to one version of a secret."""

    name: str
    pin: str

    @property
    def version(self) -> int:
        return int(self.pin.partition("-")[0])


def may_be_in(body: bytes) -> bool:
    """Check quickly, without decoding, whether an encoded document may refer to secrets. False means that it
    certainly does not.
    """
    return b'"secrets":{' in body


def uses_secrets(catalogue: role.Catalogue, type_name: names.RoleTypeName) -> bool:
    """Return whether roles of this type use Tiercast's secrets. A type that does not use them may still have an
    unrelated parameter called `secrets`.
    """
    return type_name in catalogue and catalogue[type_name].takes_secrets


def abbreviate(text: str) -> str:
    """Shorten a secret's version and digest for a plan, as in `version 3 (9f1c04d2)`. Return any other text
    unchanged.
    """
    number, _, digest = text.partition("-")
    return f"version {number} ({digest[:8]})" if _PIN.fullmatch(text) else text


def entries(params: Mapping[str, Any]) -> Iterator[tuple[str, str, str]]:
    """For each entry of a role's `secrets` parameter, yield the entry's key, the secret's name and the pin (the
    secret's version and digest). A missing or invalid pin is yielded as an empty string.
    """
    declared = params.get(PARAMETER)
    for key, entry in declared.items() if isinstance(declared, dict) else ():
        if isinstance(entry, dict) and isinstance(entry.get(SOURCE), str):
            pin = entry.get(PIN)
            yield key, entry[SOURCE], pin if isinstance(pin, str) and _PIN.fullmatch(pin) else ""


def of_params(params: Mapping[str, Any]) -> frozenset[Reference]:
    """Return the secret versions that are recorded in one role's parameters."""
    if PARAMETER not in params:
        return frozenset()
    return frozenset(Reference(name, pin) for _key, name, pin in entries(params) if pin)


def to_generate(roles: Iterable[expansion.PlacedRole]) -> set[str]:
    """Return the names of the secrets that these roles want to have generated if the secrets are missing."""
    return {
        name
        for placed in roles
        for key, name, _pin in entries(placed.params)
        if placed.params[PARAMETER][key].get(GENERATE)
    }


def of_server(expanded: expansion.Expanded, server: names.ServerName) -> frozenset[Reference]:
    """Return the secrets that a server needs for its enabled roles. The server is not entitled to any other
    secret.
    """
    roles = expanded.by_server.get(server, ())
    return frozenset(reference for placed in roles if placed.enabled for reference in of_params(placed.params))


def references_with_roles(expanded: expansion.Expanded) -> Iterator[tuple[Reference, expansion.PlacedRole]]:
    """Yield each secret version in the document, paired with each running role instance that uses it."""
    known: dict[int, frozenset[Reference]] = {}  # equal roles share their parameters
    for roles in expanded.by_server.values():
        for placed in roles:
            if placed.enabled and PARAMETER in placed.params:
                if id(placed.params) not in known:
                    known[id(placed.params)] = of_params(placed.params)
                for reference in known[id(placed.params)]:
                    yield reference, placed


def newest_versions(expanded: expansion.Expanded) -> dict[str, Reference]:
    """Return the version of each secret that the document uses. If roles use different versions, as they may
    during a migration, return the newest.
    """
    return {reference.name: reference for reference in _in_use(expanded.document)}


@model.cached_on_argument
def _in_use(document: model.Document) -> Sequence[Reference]:
    references = {reference for reference, _placed in references_with_roles(expansion.expand(document))}
    return sorted(references, key=lambda item: item.version)


@model.cached_on_argument
def _written_pins(document: model.Document) -> Mapping[str, str]:
    """Return the pins that a document contains, even if no running role uses their secrets."""
    result = {name: pin for one in document.templates.values() for _, name, pin in entries(one.params) if pin}
    for name, placed in expansion.expand(document).roles.items():
        if own := document.roles[name].params.get(PARAMETER):
            found = entries(placed.params)
            result |= {secret: pin for key, secret, pin in found if pin and PIN in (own.get(key) or ())}
    return result


def pin_versions(
    expanded: expansion.Expanded,
    pins: Mapping[str, str],
    catalogue: role.Catalogue,
    active: model.Document | None = None,
) -> model.Document:
    """Return the document with each reference to a secret pinned to a version. `pins` maps each secret's name to
    its pin, which is the version and the digest of the value. Existing pins are replaced.

    A pin is written next to the name of its secret, so the roles of a template share one pin. The key `generate`
    is removed from each template whose roles have all their pins. Servers therefore never receive the key, and a
    missing secret of one template does not make the others look changed.

    A secret that no running role uses keeps what the `active` document has. A new version of that secret would
    otherwise become part of the next change, whichever application makes it.
    """
    document = expanded.document
    running = {
        id(one.params): one for one in expanded.roles.values() if one.running and uses_secrets(catalogue, one.type)
    }.values()
    lacking = {id(one.params) for one in running if not to_generate((one,)) <= pins.keys()}
    incomplete = {document.roles[name].like for name, one in expanded.roles.items() if id(one.params) in lacking}
    if active is not None:
        used = {name for one in running for _, name, _ in entries(one.params)}
        kept = {name: pin for name, pin in _written_pins(active).items() if name not in used}
        pins = kept | {name: pins[name] for name in used & pins.keys()}

    def dropped(template: str | None) -> set[str]:
        return {PIN} if template in incomplete else {PIN, GENERATE}

    templates = {
        name: msgspec.structs.replace(template, params=_with_pins(template.params, pins, dropped(name)))
        for name, template in document.templates.items()
        if PARAMETER in template.params and uses_secrets(catalogue, template.type)
    }
    roles, known = {}, dict[tuple[int, int], model.Role]()  # equal roles are one object
    for name, placed in expanded.roles.items():
        if PARAMETER in placed.params and uses_secrets(catalogue, placed.type):
            written = document.roles[name]
            key = (id(written), id(placed.params))
            if key not in known:
                template = templates.get(written.like or "") or document.templates.get(written.like or "")
                known[key] = _pinned_role(written, placed.params, template, pins, dropped(written.like))
            roles[name] = known[key]
    return msgspec.structs.replace(
        document, templates={**document.templates, **templates}, roles={**document.roles, **roles}
    )


def _pinned_role(
    written: model.Role,
    final: Mapping[str, Any],
    template: model.Template | None,
    pins: Mapping[str, str],
    dropped: Collection[str],
) -> model.Role:
    """Return a role with the pins that its template lacks. `final` holds the role's merged parameters."""
    inherited = {key: pin for key, _name, pin in entries(template.params)} if template else {}
    params = _with_pins(written.params, {}, dropped)
    for key, secret, _pin in entries(final):
        if pins.get(secret, "") not in {"", inherited.get(key)}:
            declared = params.get(PARAMETER, {})
            params = {**params, PARAMETER: {**declared, key: {**declared.get(key, {}), PIN: pins[secret]}}}
    return written if params is written.params else msgspec.structs.replace(written, params=params)


def _with_pins(params: Mapping[str, Any], pins: Mapping[str, str], dropped: Collection[str]) -> Mapping[str, Any]:
    """Return the parameters of one role or template with the pins (version and digest) of its secrets set from
    `pins`. A secret that is not in `pins` loses its pin. The fields in `dropped` are removed first.
    """
    declared = params.get(PARAMETER)
    if not isinstance(declared, dict):
        return params
    result = {}
    for key, entry in declared.items():
        result[key] = entry
        if isinstance(entry, dict):
            pin = pins.get(str(entry.get(SOURCE)))
            result[key] = {field: value for field, value in entry.items() if field not in dropped} | (
                {PIN: pin} if pin else {}
            )
    return {**params, PARAMETER: result}
