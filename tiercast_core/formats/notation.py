"""Formats documents and their values as text, for hints that can be copied and for showing uploaded files. The
module is pure.

Any YAML parser reads the output of `flow_item` as the original value, and the output of `join_yaml_files` as the
original files.
"""

import json
import re
import shlex
from collections.abc import Mapping, Sequence

from tiercast_core.formats import json_comments

_PLAIN = re.compile(r"-{0,2}[A-Za-z/_][A-Za-z0-9_./@%+=-]*", re.ASCII)
_MEANS_MORE = frozenset({"null", "true", "false", "yes", "no", "on", "off", "y", "n"})
_OF_A_SHELL = re.compile(r"[|&;<>`*?~]|\$[A-Za-z_({]|^[A-Za-z_]\w*=", re.ASCII)
SHOWN_CHARACTERS = 60


def format_value(value: object) -> str:
    """Format a value for an error message. A map or list is described only by its kind, and a long string is
    shortened.
    """
    if isinstance(value, Mapping):
        return "a map"
    if isinstance(value, list | tuple):
        return "a list"
    if value is None:
        return "nothing"
    if isinstance(value, bool):
        return str(value).lower()
    text = repr(value)
    return text if len(text) <= SHOWN_CHARACTERS else f"{text[: SHOWN_CHARACTERS - 3]}..."


def flow_item(text: str) -> str:
    """Format a string as an item of a YAML flow list. Quote it if a YAML parser could read it as another type."""
    if _PLAIN.fullmatch(text) and text.lower() not in _MEANS_MORE:
        return text
    return json.dumps(text, ensure_ascii=False)


def split_items(text: str) -> Sequence[str]:
    """Split a string into the list that its author probably meant: comma-separated names, or the words of a
    command.
    """
    words = [word.strip() for word in text.split(",")]
    if len(words) > 1 and not any(re.search(r"\s", word) for word in words):
        return [word for word in words if word]
    if _OF_A_SHELL.search(text):
        return ["sh", "-c", text]
    try:
        return shlex.split(text)
    except ValueError:  # an unclosed quote
        return [text]


def flow_list(values: Sequence[str]) -> str:
    """Format values as a YAML flow list, such as `[python3, -m, http.server, "8080"]`."""
    return f"[{', '.join(flow_item(value) for value in values)}]"


def join_yaml_files(files: Sequence[tuple[str, str]]) -> str:
    """Join files into one YAML stream, with each file's name above its text. A single file is returned unchanged."""
    if len(files) == 1:
        return files[0][1]
    plain = ((name, json_comments.remove_from_file(name, text)) for name, text in files)
    return "---\n".join(f"# {name}\n{text}" + ("" if text.endswith("\n") else "\n") for name, text in plain)
