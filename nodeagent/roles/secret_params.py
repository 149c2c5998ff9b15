"""The `secrets` parameter of a program, and the checks that depend only on the parameters. This module is cheap
to import.
"""

import json
import re
import urllib.parse
from collections.abc import Iterable, Mapping
from typing import Annotated

import msgspec

from nodeagent.roles import placeholders
from tiercast.common import limits
from tiercast_core import role
from tiercast_core.document import secret_references

PATH, VALUE = "secret", secret_references.VALUE
"""The two placeholders for a secret: `{secret:db}` is the path of its file, and `{secret_value:db}` is its value."""
_KEY = re.compile(r"[A-Za-z0-9_][A-Za-z0-9_-]{0,99}")
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]*")


class Secret(role.Secret, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A secret that a program uses. The program always receives the secret's value as a file."""

    environment: Annotated[
        str | None,
        msgspec.Meta(description="The name of an environment variable that also receives the secret's value."),
    ] = None


def inserted_keys(text: str) -> frozenset[str]:
    """Return the keys of the secrets whose values a text inserts, in any encoding."""
    if "{secret" not in text:
        return frozenset()
    return frozenset(key for kind in secret_references.INSERTED for key in placeholders.names_of_kind(text, kind))


def placeholder_values(value: bytes) -> dict[str, str]:
    """Return the text that each placeholder inserts for a secret's value, by the kind of placeholder."""
    text = value.decode(errors="surrogateescape")
    return {
        VALUE: text,
        secret_references.IN_URL: urllib.parse.quote(value, safe=""),
        secret_references.IN_JSON: json.dumps(text, ensure_ascii=False)[1:-1],
    }


def check(secrets: Mapping[str, Secret], environment: Mapping[str, str], commands: Iterable[tuple[str, ...]]) -> None:
    """Validate a program's `secrets` parameter. Raises `ValueError` if an entry is invalid, or if the value of a
    secret would appear in a command's arguments.
    """
    if len(secrets) > limits.SECRETS_PER_ROLE:
        raise ValueError(f"too many secrets: {len(secrets)} (limit {limits.SECRETS_PER_ROLE})")
    variables = set(environment)
    for key, secret in secrets.items():
        if _KEY.fullmatch(key) is None:
            raise ValueError(f"invalid key {key[:80]!r} in secrets: use at most 100 letters, digits, '_' and '-'")
        if secret.environment is None:
            continue
        if _VARIABLE.fullmatch(secret.environment) is None:
            raise ValueError(f"secrets.{key}.environment must be the name of a variable, such as DB_PASSWORD")
        if secret.environment in variables:
            raise ValueError(f"the environment variable {secret.environment} is set twice")
        variables.add(secret.environment)
    for key in (key for command in commands for word in command for key in inserted_keys(word)):
        raise ValueError(
            f"a command must not contain {{{VALUE}:{key}}}, because every user of the server can see the command's "
            f"arguments; pass the path of the secret's file with {{{PATH}:{key}}}, or use an environment variable"
        )


def differ_in_files_only(old: Mapping[str, Secret], new: Mapping[str, Secret], environment: Mapping[str, str]) -> bool:
    """Return whether a change of a program's secrets affects only files, so that the program can reload them
    without a restart. Changing a secret that is passed in an environment variable always needs a restart.
    """
    inserted = {key for text in environment.values() for key in inserted_keys(text)}
    return old.keys() == new.keys() and all(
        old[key] == new[key] or not (key in inserted or old[key].environment or new[key].environment) for key in new
    )
