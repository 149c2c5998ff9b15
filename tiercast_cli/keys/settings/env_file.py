"""Reads `.env` files. Does no I/O.

Invariants: nothing depends on the environment of the command. An entry has no `dispute` only if python-dotenv and
Compose give it the same value, and if an earlier entry has each name to which it refers.
"""

import functools
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from tiercast_cli.keys.settings import env_values, line_formats, settings_keys
from tiercast_core.formats import yaml_text

_STATEMENT: Final = re.compile(
    r"""\s*+(?P<start>)(?:\#[^\n]*+|\Z|
    (?:export[^\S\n]++)?+(?P<name>\w[\w.:-]*+)[^\S\n]*+
    (?:=(?P<written>[^\S\n]*+(?:'(?:[^'\\]++|\\.)*+'|"(?:[^"\\]++|\\.)*+"|(?!['"])[^\n]*+)))?+
    [^\S\n]*+(?:\#[^\n]*+)?+(?=\n|\Z)|
    (?P<invalid>[^\n]++))""",
    re.VERBOSE | re.DOTALL,
)
"""Nothing backtracks. The parser of python-dotenv is not used, because it needs 140 bytes for each quoted character."""
_BARE_VARIABLE: Final = re.compile(r"[A-Z][A-Z0-9_]*")
"""A name that can stand without a value. Any other word is more probably a stray part of a value."""
_FIRST_ENTRY: Final = re.compile(r"(?:\s++|#.*+)*+(?:export +|[A-Z_][A-Z0-9_]*+ *=|\w++=)")
_FALSE_QUOTES: Final = re.compile("[`\u2018\u201a\u201c\u201e].*[`\u2018\u2019\u201c\u201d]", re.DOTALL)
_DOTTED_ENTRY: Final = re.compile(r"^[ \t]*+[\w-]++\.[\w.\[\]-]*+[ \t]*+=", re.MULTILINE)
_SPELLED_CHARACTERS: Final = 200  # a message shows only the special characters of a longer value
_SPELLED_PARTS: Final = 1000
_DISAGREE: Final = "python-dotenv and Compose read this line differently"


def is_recognized(text: str) -> bool:
    """Return whether a text without a name begins like a `.env` file, and has no dotted name as a property does."""
    return bool(_FIRST_ENTRY.match(text)) and not _DOTTED_ENTRY.search(text)


def read(file: str, text: str, earlier: Mapping[str, settings_keys.Node]) -> line_formats.Entries:
    """`${NAME}` stands for an entry above it, or for one in `earlier`. Raises `InvalidError`."""
    entries = line_formats.Entries(file)
    characters, dollars = yaml_text.ALIAS_CHARACTERS, yaml_text.ALIAS_VALUES

    def find(name: str) -> settings_keys.Node | None:
        return entries.current.get(name) or earlier.get(name)

    def look_up(name: str, reader: int) -> str | None:
        node = find(name)
        return None if node is None or node.value is None else node.dispute.texts[reader] if node.dispute else node.text

    lookups = functools.partial(look_up, reader=0), functools.partial(look_up, reader=1)
    for line, name, written in _read_statements(text, entries):
        if (dollars := dollars - written.count("$")) < 0:
            message = f"the file has too many dollar signs (limit {yaml_text.ALIAS_VALUES})"
            entries.reject(line, message, "use fewer references")
            break
        python = env_values.read_as_python(written, lookups[0])
        compose = env_values.read_as_compose(written, lookups[1])
        characters -= max(sum(len(part.text) for part in one if part.origin) for one in (python, compose or ()))
        if characters < 0:
            message = f"the references expand to too much (limit {yaml_text.ALIAS_CHARACTERS} characters)"
            entries.reject(line, message, "repeat fewer values")
            break
        value = env_values.join(python)
        if _FALSE_QUOTES.fullmatch(value) and not written.lstrip().startswith(("'", '"')):
            entries.warn(line, "the value keeps its typographic quotes or backticks; only ' and \" are removed")
        includes = frozenset(part.origin for part in (*python, *(compose or ())) if part.origin)
        disputed = [one for one in sorted(includes) if (node := find(one)) and node.dispute]
        entries.add(line, name, value, includes, _find_dispute(name, python, compose, disputed))
    return entries.check()


def _read_statements(text: str, entries: line_formats.Entries) -> Iterator[tuple[int, str, str]]:
    """Yield the line, the name and the written value of each assignment. Everything else goes to `entries`."""
    line, counted = 1, 0
    for match in _STATEMENT.finditer(text):
        name, written, invalid = match.group("name", "written", "invalid")
        if not (name or invalid):
            continue
        line, counted = line + text.count("\n", counted, match.start("start")), match.start("start")
        if invalid or (written is None and not _BARE_VARIABLE.fullmatch(name)):
            hint = "write NAME=VALUE, close each quote with nothing but a comment after it, and begin a comment with #"
            entries.reject(line, "this line is not an entry of a .env file", hint)
        elif written is None:
            entries.warn(line, "this name has no `=`, so it is null and sets no variable")
            entries.add(line, name, None)
        elif entries.check_size(line, written):
            yield line, name, written


def _find_dispute(
    name: str, python: Sequence[env_values.Part], compose: Sequence[env_values.Part] | None, disputed: Sequence[str]
) -> settings_keys.Dispute | None:
    """`disputed` has the entries with a dispute to which this entry refers."""
    texts = env_values.join(python), env_values.join(python if compose is None else compose)
    lacks = [one is None or any(part.is_unknown for part in one) for one in (python, compose)]
    if ":" in name:
        hint = "write another character, such as _, for the colon"
        return settings_keys.Dispute(texts, f"{_DISAGREE}, because Compose ends a name at a colon", lambda _: hint)
    if all(lacks):
        return settings_keys.Dispute(
            texts,
            "this value has a reference that is invalid, or for which no earlier entry has a value",
            lambda hides: (
                "define the name above this line or in an earlier file, because the environment is never read; if the "
                f"text itself is meant, write {_spell(name, python, hides_text=hides)}"
            ),
        )
    if not any(lacks) and texts[0] == texts[1] and not disputed:
        return None
    if disputed:
        message = f"this value refers to {disputed[0]}, whose own value is ambiguous"
        return settings_keys.Dispute(texts, message, lambda _: f"correct {disputed[0]} first")

    def advise(hides: bool) -> str:
        return "; ".join(
            f"{reader} finds a reference that it cannot resolve"
            if parts is None or is_lacking
            else f"for the meaning of {reader}, write {_spell(name, parts, hides_text=hides)}"
            for reader, parts, is_lacking in zip(("python-dotenv", "Compose"), (python, compose), lacks, strict=True)
        )

    return settings_keys.Dispute(texts, _DISAGREE, advise)


def _spell(name: str, parts: Sequence[env_values.Part], *, hides_text: bool) -> str:
    is_long = sum(len(part.text) for part in parts if not part.origin) > _SPELLED_CHARACTERS
    spelling = env_values.spell(parts, hides_text=hides_text or is_long) if len(parts) < _SPELLED_PARTS else None
    if spelling is None or len(spelling) > 2 * _SPELLED_CHARACTERS:
        return "the value into a YAML file, and give that as a further FILE"
    return f"{name}={spelling}" + (" with your text for the dots" if hides_text or is_long else "")
