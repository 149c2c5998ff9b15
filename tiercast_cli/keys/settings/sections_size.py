"""Rejects files of `--sites` that are far too large, from their tokens and before a parser builds their values.

Invariant: what is not stored does not count. That includes comments, entries with `x-`, and each section that a later
file may replace.
"""

import contextlib
from collections.abc import Iterator, Sequence
from typing import Any, Final

import yaml

from tiercast import errors
from tiercast.common import limits
from tiercast_cli.keys.settings import settings_keys, toml_text
from tiercast_core.formats import json_comments, json_text

HINT: Final = "give values that many sites share to a label, or split the folder"
_MARGIN: Final = 2  # a value can be stored in a shorter spelling than the file has
_MERGE_KEY: Final = "<<"


def check(files: Sequence[tuple[str, str]]) -> None:
    """Raise `TooLargeError` if the sections of files, each given as its name and its text, cannot fit the limit."""
    left_bytes, later = _MARGIN * limits.KV_SECTIONS_BYTES, set[str]()
    if sum(len(text) for _, text in files) <= left_bytes:
        return
    for file, text in reversed(files):
        selectors = set()
        for selector, size_bytes in _scan_toml(text) if file.lower().endswith(".toml") else _scan_yaml(text):
            selectors.add(selector)
            if not (selector in later or selector == _MERGE_KEY or settings_keys.is_annotation(selector)):
                left_bytes -= size_bytes
            if left_bytes < 0:
                raise errors.TooLargeError(
                    f"the sections in {file} are too large: over {_MARGIN * limits.KV_SECTIONS_BYTES} bytes (limit "
                    f"{limits.KV_SECTIONS_BYTES})",
                    hint=HINT,
                )
        if _MERGE_KEY in selectors:  # it can stand for any selector
            return
        later |= selectors


def _scan_yaml(text: str) -> Iterator[tuple[str, int]]:
    """Yield the selector and the size of each name and value in YAML or JSON, up to the first syntax error."""
    if json_text.start(text) >= 0 or text.lstrip().startswith("/"):
        text = json_comments.remove(text).replace("\\ud", "\\u0").replace("\\uD", "\\u0")  # YAML has no surrogates
    selector, depth, top_nodes = "", 0, 0
    event: Any
    with contextlib.suppress(yaml.YAMLError):
        for event in yaml.parse(text, Loader=yaml.CSafeLoader):
            if depth == 1 and isinstance(event, yaml.NodeEvent):
                top_nodes += 1
                selector = getattr(event, "value", _MERGE_KEY) if top_nodes % 2 else selector
            depth += isinstance(event, yaml.CollectionStartEvent) - isinstance(event, yaml.CollectionEndEvent)
            if depth > limits.NESTING:
                return
            if isinstance(event, yaml.NodeEvent):
                yield selector, len(getattr(event, "value", "")) + 1


def _scan_toml(text: str) -> Iterator[tuple[str, int]]:
    selector, depth, is_in_table, is_line_start, wants_selector = "", 0, False, True, False
    for word in (match[0] for match in toml_text.TOKEN.finditer(text) if match[0][0] != "#"):
        if is_line_start and word != "\n":
            is_in_table |= word == "["
            wants_selector = word == "[" or not is_in_table
        depth += (word in "[{") - (word in "]}")
        is_line_start = word == "\n" and not depth
        if word in "[]{}=,\n":
            continue
        if wants_selector:
            selector, wants_selector = word.strip("\"'"), False
        yield selector, 1 if word.strip("\"'") == selector else max(1, len(word) - len("u0000") * word.count("\\"))
