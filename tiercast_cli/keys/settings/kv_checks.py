"""Has the coordinator check values against their schemas before a command asks for confirmation or writes anything."""

import contextlib
import re
from collections.abc import Mapping, Sequence
from typing import Final, NamedTuple

import msgspec

from tiercast import errors
from tiercast.api import base, kv, secrets, site_values
from tiercast.common import wording
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import session
from tiercast_cli.keys import kv_requests
from tiercast_cli.keys.settings import kv_schemas
from tiercast_core.document.key_schemas import checking, discriminators, library

NAMED: Final = 50  # problems in one error
_UNUSABLE_IN_0_13: Final = re.compile(r"for the roles? .*?, (no change of .* can reach the program: .*)")


class SchemaError(errors.TiercastError):
    """Keys would break their schema."""

    code = "invalid"


class SelectorError(SchemaError):
    """A new selector matches no site."""


class NewSections(NamedTuple):
    """The sections that a command gives a folder."""

    change: site_values.SectionsChange
    places: Mapping[str, str] = {}
    """Where a user has written each selector. Only such a selector can be a typo."""

    @classmethod
    def from_stored(cls, stored: site_values.FolderSections) -> NewSections:
        return cls(msgspec.convert(msgspec.to_builtins(stored), site_values.SectionsChange))


def list_unusable(checked: kv.Checked) -> Sequence[kv.Unusable]:
    """Return the faults that keep a role from taking the keys. A coordinator of 0.13.0 has them only as texts."""
    if checked.unusable is not msgspec.UNSET:
        return checked.unusable
    matches = filter(None, map(_UNUSABLE_IN_0_13.search, checked.warnings or ()))
    return [kv.Unusable(code=re.sub("[0-9]+ bytes", "", one[1]), prefix="", message=one[0]) for one in matches]


def check_folder(
    console: session.Session,
    usage: kv.Usage,
    schemas: kv_schemas.Schemas,
    prefix: str,
    values: Mapping[bytes, bytes | None],
    sections: NewSections | None = None,
) -> tuple[list[site_values.Effect], list[kv.Checked]]:
    """Raise `SchemaError` unless a prefix may have exactly these keys, of which those with None are being deleted. This
    includes rules such as `required`. Return what would change at the sites of each folder with sections, and
    the responses, which have the findings about roles.
    """
    start, problems = prefix.encode(), list[kv.SchemaProblem]()
    changed = schemas.change.prefix.encode() if schemas.change else b""
    by_site, effects = sections.change.prefix.encode() if sections else b"", list[site_values.Effect]()
    responses: list[kv.Checked] = []
    prefixes = [*map(str.encode, usage.schema_prefixes), *filter(None, (changed, by_site))]
    folders = {max(one, start) for one in prefixes if one.startswith(start[: len(one)])}
    for folder in sorted(one for one in folders if one.endswith(b"/")):
        inside = {key: data for key, data in values.items() if key.startswith(folder) and data is not None}
        is_emptied = schemas.own_text(folder.decode()) and any(key.startswith(folder) for key in values)
        if inside or is_emptied or folder in {start, changed, by_site}:
            change: dict[str, object] = {"schema": schemas.change} if folder == changed else {}
            change |= {"sections": sections.change} if sections and folder == by_site else {}
            checked = request(console, folder, dict(sorted(inside.items())), partial=False, **change)
            problems += checked.problems
            responses.append(checked)
            effects += [checked.sites] if checked.sites else []
    _check_selectors(effects, sections.places if sections else {})
    _raise_for(problems, _advise_on_passwords(console, problems))
    _check_tags(console, schemas, prefix, {key: data for key, data in values.items() if data is not None})
    if start not in folders:
        responses.append(check_roles(console, schemas, prefix, values))
    return effects, responses


def check_roles(
    console: session.Session, schemas: kv_schemas.Schemas, prefix: str, values: Mapping[bytes, bytes | None]
) -> kv.Checked:
    """Return the findings about the roles that would get these keys, for a folder that has no schema to check."""
    if not (schemas.has_roles and prefix.endswith("/")):
        return kv.Checked()
    kept = {key: data for key, data in values.items() if data is not None}
    try:
        return request(console, prefix.encode(), kept, partial=False)
    except errors.TiercastError as error:
        if api_client.code_of(error) != errors.TooLargeError.code:
            raise
        warning = f"it is not known whether the roles with these `settings` can take the keys: {error.message}"
        return kv.Checked(warnings=(warning,), unusable=())


def _advise_on_passwords(console: session.Session, problems: Sequence[kv.SchemaProblem]) -> str:
    """Return a hint if a missing field may be a secret, whose value must not be added to the file."""
    if not (missing := [one for one in problems if library.MISSING in one.message]):
        return ""
    subject = "if a missing field is a password"
    with contextlib.suppress(errors.TiercastError):
        client = console.client()
        listed = client.call(api_client.Ask(path=f"{api_client.ADMIN}/secrets")).as_(secrets.Listing).secrets
        if names := [row.name for row in listed if any(_would_fill(row.name, one) for one in missing)]:
            subject = f"if a missing field gets its value from a secret ({wording.listing(names)})"
        elif not client.call(api_client.Ask(path=f"{api_client.ADMIN}/whoami")).as_(base.Who).scopes:
            return ""  # no secret is hidden from this token
    return (
        f"{subject}, keep it out of the keys: give the field `writeOnly: true` in the schema, or the type "
        "`pydantic.SecretStr` in the model; otherwise, "
    )


def _would_fill(secret: str, problem: kv.SchemaProblem) -> bool:
    """The folder of secrets can have any name, and the missing field can be the mapping that contains the password."""
    fields = secret.rpartition("/")[2], secret.removeprefix(problem.key).partition("/")[0]
    return any(library.describe_missing(name) in problem.message for name in fields)


def _check_selectors(effects: Sequence[site_values.Effect], places: Mapping[str, str]) -> None:
    if typos := [one for effect in effects for one in effect.newly_unmatched if one in places]:
        lines = (wording.escape_line_breaks(f"{places[one]}: {one}") for one in typos)
        listed = wording.listing(lines, NAMED, separator="\n  ")
        raise SelectorError(
            f"nothing was written, because these selectors match no site that gets the folder:\n  {listed}",
            hint="compare them with the names and labels under `sites` in the document; for a site that does not exist "
            "yet, add `$optional: true` to the section",
        )


def _check_tags(
    console: session.Session, schemas: kv_schemas.Schemas, prefix: str, values: Mapping[bytes, bytes]
) -> None:
    """Raise `SchemaError` if a union would lose its tag, and warn of those that already lack it."""
    for one in (one for one in schemas.resulting.stored if one.owned and checking.DISCRIMINATOR.decode() in one.text):
        old, new = (
            checking.Checker(one.prefix.encode(), msgspec.json.decode(text or "{}"), owned=True)
            for text in (schemas.own_text(one.prefix), one.text)
        )
        if discriminators.missing(new, values):
            found = key_requests.read_all_blocking(console.client(), {"key": max(prefix, one.prefix), "prefix": True})
            stored = {key_requests.key_bytes(item): item.data for item in found.items}
            introduced, kept = discriminators.compare(old, stored, new, values)
            _raise_for([kv.SchemaProblem(key=key, message=message) for key, message in introduced])
            if kept:
                listed = wording.escape_line_breaks(wording.listing(map(str, kept), separator="; "))
                console.message(f"warning: a program may be unable to start with the stored keys: {listed}")


def check_each(console: session.Session, usage: kv.Usage, values: Mapping[bytes, bytes]) -> None:
    """Raise `SchemaError` unless each value may be written."""
    problems: list[kv.SchemaProblem] = []
    for prefix in map(str.encode, usage.schema_prefixes):
        inside = (key for key in values if key.startswith(prefix))
        for keys in kv_requests.batches(inside, values, usage.txn_conditions):
            folder = kv_requests.common_prefix(keys).rpartition(b"/")[0] + b"/"  # the token may have no wider scope
            problems += request(console, folder, {key: values[key] for key in keys}, partial=True).problems
    _raise_for(problems)


def request(console: session.Session, folder: bytes, values: Mapping[bytes, bytes], **fields: object) -> kv.Checked:
    texts = {key[len(folder) :].decode(errors="replace"): data.decode(errors="replace") for key, data in values.items()}
    body = {"prefix": folder.decode(errors="replace"), "values": texts, **fields}
    return kv_requests.post(console, "check", body).as_(kv.Checked)


def _raise_for(problems: Sequence[kv.SchemaProblem], advice: str = "") -> None:
    if problems:
        lines = (wording.escape_line_breaks(f"{one.key}: {one.message}") for one in dict.fromkeys(problems))
        listed = wording.listing(lines, NAMED, separator="\n  ")
        raise SchemaError(
            f"nothing was written, because the keys would break their schema:\n  {listed}",
            hint=f"{advice}correct the keys, or change the schema: with `tiercast kv apply --schema` if the folder "
            "owns it, and otherwise under `keys.schemas` in the document",
        )
