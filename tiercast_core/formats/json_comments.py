"""Removes the comments that editors allow in JSON files. The module is pure.

Invariant: everything else keeps its line and column.
"""

import re
from typing import Final

_STRING: Final = r'"(?:[^"\\\n]|\\.)*+"?'
_TOKEN: Final = re.compile(rf"{_STRING}|#[^\n]*|(//[^\n]*|/\*(?s:.)*?\*/)|/\*(?s:.)*")
"""The group is a comment. The other alternatives pass over strings, YAML's comments and a comment without an end."""
_JSON_TOKENS: Final = re.compile(rf"(?:{_STRING}|[-+.,:\[\]{{}}0-9eE\s]|true|false|null)*+")
_VISIBLE: Final = re.compile(r"[^\n]")


def is_json_name(file: str) -> bool:
    return file.lower().endswith((".json", ".jsonc"))


def remove(text: str) -> str:
    """Return a JSON text with spaces in place of each `//` and `/* */` comment."""
    if "//" not in text and "/*" not in text:
        return text
    return _TOKEN.sub(lambda match: _VISIBLE.sub(" ", match[1]) if match[1] else match[0], text)


def remove_from_file(file: str, text: str) -> str:
    """Like `remove` if both the name and the content of a file are JSON. Any other text is returned unchanged."""
    plain = remove(text) if is_json_name(file) else text
    return plain if plain == text or _JSON_TOKENS.fullmatch(plain) else text
