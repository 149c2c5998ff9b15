"""Decides which entries of a settings file become secrets, and which need the user's answer. Does no I/O.

Invariants:

- An entry becomes a secret only through an answer, or because it contains the value of a secret.
- A new or changed entry that looks like a password becomes a key only through an answer.
"""

import dataclasses
import shlex
from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from tiercast import errors
from tiercast.common import key_secrets, key_tree, key_types, wording
from tiercast_cli.keys.settings import kv_file, settings_keys
from tiercast_cli.secrets import password_entries

NAMED = 50  # entries in one message


class PasswordError(errors.TiercastError):
    """The files have a password that cannot be stored as they ask. The message quotes no value."""

    code = "invalid"


@dataclasses.dataclass
class Answer:
    """What the options or the terminal have chosen."""

    has_secrets_option: bool = False
    plain: set[str] = dataclasses.field(default_factory=set)
    secrets: set[str] = dataclasses.field(default_factory=set)


class Folder(NamedTuple):
    """What is stored. The names are relative."""

    texts: Mapping[str, str]
    answers: key_types.Entries
    schemas: Mapping[str, settings_keys.Schema]


class Division(NamedTuple):
    secrets: set[str]
    undecided: list[str]
    dependents: list[str]
    """The other entries that would become secrets together with the undecided ones."""


def divide(root: settings_keys.Node, texts: Mapping[str, str], folder: Folder, answer: Answer) -> Division:
    """Divide the keys of some files. Raises `PasswordError` if an entry cannot have what it refers to."""
    nodes = {name: _find_node(root, name) for name in texts}
    plain = answer.plain | {name for name, codes in folder.answers.items() if codes.endswith(key_secrets.PLAIN)}
    kept = {name for name, text in texts.items() if text == key_secrets.PLACEHOLDER and name not in answer.plain}
    filled = {name for name, text in texts.items() if not password_entries.is_blank(text)}
    known = {name for name in filled - plain if name in folder.answers or name in answer.secrets}
    fields = {name: field for name in filled if (field := _find_write_only(name, folder.schemas))}
    parts = {name for name, field in fields.items() if name != field}  # the schema rejects them without their names
    suspects = (_find_suspects(nodes) | fields.keys()) & (filled - plain - parts)
    referrers = _list_referrers(nodes)
    secrets = _with_referrers(kept | known | (suspects if answer.has_secrets_option else set()), referrers) & filled
    if exposing := secrets & answer.plain:
        raise PasswordError(
            f"nothing was written, because --plain would expose the secrets to which these entries refer: "
            f"{list_names(exposing)}",
            hint="omit --plain for them, or also give it for the passwords",
        )
    if incomplete := _with_referrers(kept, referrers) - kept:
        raise PasswordError(
            f"nothing was written, because these entries refer to a value that is not given: {list_names(incomplete)}",
            hint=f"write the password instead of {key_secrets.PLACEHOLDER}, or {key_secrets.PLACEHOLDER} for them too",
        )
    undecided = {name for name in suspects - secrets if not _is_stored(folder.texts.get(name), texts[name])}
    dependents = (_with_referrers(undecided, referrers) & filled) - undecided - secrets
    return Division(secrets, sorted(undecided), sorted(dependents))


def _find_write_only(name: str, schemas: Mapping[str, settings_keys.Schema]) -> str:
    """Return the `writeOnly` field that an entry is, or of which it is a part, or else an empty text."""
    for start, (shape, _) in schemas.items():
        if shape.holds_secret and (not start or name.startswith(f"{start}/")):
            path = name.removeprefix(start and f"{start}/").split("/")
            if depth := next((depth for depth in range(1, len(path) + 1) if shape.at(path[:depth]).is_secret), 0):
                return "/".join(filter(None, (start, *path[:depth])))
    return ""


def _is_stored(stored: str | None, text: str) -> bool:
    return stored is not None and (stored == text or kv_file.is_same_json(stored, text))


def _find_node(root: settings_keys.Node, name: str) -> settings_keys.Node:
    for part in name.split("/"):
        root = root.value.get(part) or root.value[key_tree.unescape(part)]
    return root


def _find_suspects(nodes: Mapping[str, settings_keys.Node]) -> set[str]:
    """Return the entries that look like passwords, and those from which they take their passwords."""
    found, origins = set[str](), _list_origins(nodes)
    for name, node in nodes.items():
        scalars = password_entries.list_scalars(name, node)
        if passwords := {one for own, leaf in scalars for one in password_entries.find_passwords(own, leaf.text)}:
            found |= {name, *(one for one in origins[name] if nodes[one].text in passwords)}
    return found


def _list_origins(nodes: Mapping[str, settings_keys.Node]) -> dict[str, set[str]]:
    """Return for each entry those whose whole value it contains, through a reference or an alias of YAML."""

    def locate(node: settings_keys.Node) -> object:
        return node.file, node.mark.line, node.mark.column, node.text

    firsts: dict[object, str] = {}
    for name, node in nodes.items():
        if not isinstance(node.value, dict | list) and node.mark.line:
            firsts.setdefault(locate(node), name)
    found = {}
    for name, node in nodes.items():
        aliased = (firsts.get(locate(leaf), name) for _, leaf in password_entries.list_scalars(name, node))
        found[name] = {*aliased, *node.includes.intersection(nodes)} - {name}
    return found


def _list_referrers(nodes: Mapping[str, settings_keys.Node]) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {}
    for name, origins in _list_origins(nodes).items():
        for origin in origins:
            found.setdefault(origin, []).append(name)
    return found


def _with_referrers(names: Collection[str], referrers: Mapping[str, list[str]]) -> set[str]:
    found, pending = set(names), list(names)
    while pending:
        pending += (new := set(referrers.get(pending.pop(), ())) - found)
        found |= new
    return found


def check_sections(
    sections: Mapping[str, Mapping[str, str]],
    stored: Mapping[str, Mapping[str, str]],
    secrets: Collection[str],
    plain: Collection[str],
) -> None:
    """Raise `PasswordError` if the values by site, given by selector, have a password. A secret has only one value."""
    if overriding := {name for values in sections.values() for name in values if name in secrets}:
        raise PasswordError(
            f"nothing was written, because a secret cannot have values by site: {list_names(overriding)}",
            hint="remove the entries from the sections, and give each site's role a secret such as db/{site}",
        )
    if found := {
        name
        for selector, values in sections.items()
        for name, text in values.items()
        if name not in plain and stored.get(selector, {}).get(name) != text
        if password_entries.has_password_in_text(name, text)
    }:
        raise PasswordError(
            f"nothing was written, because these values by site look like passwords: {list_names(found)}",
            hint=f"give each site's role a secret such as db/{{site}} instead; or add {_spell_plain(found)} to store "
            "them as keys, which every viewer can read",
        )


def describe_question(division: Division) -> str:
    dependents = f"; these refer to them: {list_names(division.dependents)}" * bool(division.dependents)
    return f"these entries look like passwords: {list_names(division.undecided)}{dependents}"


def unanswered_error(division: Division) -> PasswordError:
    return PasswordError(
        f"nothing was written, because {describe_question(division)}",
        hint=f"add --secrets to store them as the folder's secrets, or {_spell_plain(division.undecided)} to store "
        "them as keys, which every viewer can read; the folder remembers the answer",
    )


def _spell_plain(names: Iterable[str]) -> str:
    return wording.escape_line_breaks(" ".join(f"--plain {shlex.quote(name)}" for name in sorted(names)[:NAMED]))


def list_names(names: Iterable[str]) -> str:
    return wording.escape_line_breaks(wording.listing(sorted(names), NAMED))
