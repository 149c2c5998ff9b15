"""Gives each entry of a list a key of its own, which is how Spring reads a list from separate variables.

Spring would split a JSON text at its commas, and ignores the entries if the list has a variable too.
"""

import re
from collections.abc import Container, Iterable, Iterator, Mapping
from typing import Final

import msgspec

from tiercast.common import key_secrets, key_tree, key_types, wording

_SPRING_KEY: Final = re.compile(
    r"spring[./](?:activemq|ai|aop|application|autoconfigure|banner|batch|boot|cache|cloud|config|data|datasource"
    r"|devtools|docker|elasticsearch|flyway|freemarker|graphql|h2|http|jackson|jdbc|jms|jmx|jpa|kafka|lifecycle"
    r"|liquibase|mail|main|messages|mongodb|mvc|output|profiles|quartz|r2dbc|rabbitmq|redis|security|servlet|session"
    r"|sql|ssl|task|threads|thymeleaf|web|webflux)[./]"
)
_INDEX: Final = re.compile(r"\[([0-9]+)\]")


def is_for_spring(names: Iterable[str]) -> bool:
    """Return whether a folder has one of Spring Boot's own properties."""
    return any(map(_SPRING_KEY.match, names))


def describe_mappings(texts: Mapping[str, str]) -> list[str]:
    """Return a warning if Spring would get a mapping that is one key, and whose names no variable can spell."""
    if not is_for_spring(texts):
        return []
    types, filled = key_types.Types(texts), sorted((key, text) for key, text in texts.items() if text != "{}")
    listed = wording.listing(key for key, text in filled if types.type_of(key, text) == key_types.OBJECT)
    advice = "pass the folder as the JSON variable SPRING_APPLICATION_JSON"
    return [f"Spring cannot read these mappings from separate variables: {listed}; {advice}"] if listed else []


def expand(
    texts: Mapping[str, str], secret_names: Container[str], *, keeps_names: bool
) -> Iterator[tuple[str, str, str]]:
    """Yield each key with the name and the text of each of its entries. A key that is no list is its only entry."""
    types, from_files = key_types.Types(texts), key_secrets.list_secrets(texts)
    for key, text in sorted(key_tree.drop_placeholders(texts).items()):
        is_dotted = keeps_names and "." in key
        name = key if is_dotted else _INDEX.sub(r"/\1", key)
        if (key in secret_names and key not in from_files) or types.type_of(key, text) != key_types.ARRAY:
            yield key, name, text
        else:
            yield from ((key, *entry) for entry in _flatten(name, text.strip(), is_dotted=is_dotted))


def _flatten(name: str, text: str, *, is_dotted: bool) -> Iterator[tuple[str, str]]:
    """As in Spring's reading of YAML, a null and an empty list are the empty text."""
    if text.startswith("["):
        items = enumerate(msgspec.json.decode(text, type=list[msgspec.Raw]))
        entries = {f"{name}[{index}]" if is_dotted else f"{name}/{index}": raw for index, raw in items}
    elif text.startswith("{"):
        fields = msgspec.json.decode(text, type=dict[str, msgspec.Raw]).items()
        entries = {f"{name}{'.' if is_dotted else '/'}{own.replace('/', key_tree.SLASH)}": raw for own, raw in fields}
    else:
        yield name, msgspec.json.decode(text) if text.startswith('"') else "" if text == "null" else text
        return
    if not entries:
        yield name, ""
    for own, raw in entries.items():
        yield from _flatten(own, bytes(raw).decode(), is_dotted=is_dotted)
