"""Compares the stored and sent formats of this checkout with those of the released version.

`formats.json` describes the released version and never changes. Additions of later versions stand in `additions.json`,
each line with the reason why a released program does not receive it. `python -m tests.released.formats --add REASON`
records what is new in this checkout; `--freeze` writes `formats.json` for the next release.
"""

import argparse
import json
import pathlib
import re
from collections.abc import Iterator
from typing import Any

import msgspec

from coordinator.support import units
from tests.released import encodings, registry, type_lines

HERE = pathlib.Path(__file__).parent
RELEASED = HERE / "formats.json"
ADDITIONS = HERE / "additions.json"
HOW_TO_ADD = (
    "if a released program never receives this, record it with the reason: "
    ".venv/bin/python -m tests.released.formats --add 'REASON'"
)
_LAST_FIELD = re.compile(r"(\.\w+|\[\d+\]\w+)$")
_CODECS: dict[str, Any] = {"msgpack": msgspec.msgpack, "json": msgspec.json}


def released() -> dict[str, Any]:
    """The formats of the released version."""
    found: dict[str, Any] = json.loads(RELEASED.read_text(encoding="utf-8"))
    return found


def additions() -> dict[str, dict[str, str]]:
    """For each format the lines added since, and the reason for each."""
    found: dict[str, dict[str, str]] = json.loads(ADDITIONS.read_text(encoding="utf-8"))
    return found


def differences(known: registry.Format, before: list[str], added: dict[str, str]) -> Iterator[str]:
    """One sentence for each incompatible or unrecorded change of a format."""
    now = type_lines.describe(known.type)
    before, added = list(map(_widened, before)), {_widened(line): why for line, why in added.items()}
    for line in before:
        if (
            line not in now
            and not line.endswith(type_lines.STRICT)
            and not any(_wider(one, line) for one in now)
        ):
            yield f"released line is missing or changed: {line}"
    for line in now:
        if line in before:
            continue
        path, _, text = line.partition(": ")
        parent = _LAST_FIELD.sub("", path) or type_lines.ROOT
        extended = any(old.startswith(f"{parent}: ") for old in before)
        if known.decoded and extended and text.endswith(type_lines.REQUIRED):
            yield f"new field without a default, which older data does not have: {line}"
        elif not known.extensible and line not in added:
            yield f"new line: {line}"


def _widened(line: str) -> str:
    """Replace the released patterns of durations and sizes by today's, which accept every value that those did.

    Rule D13 keeps the additional spellings away from released servers.
    """
    for old, new in (
        (r"^[0-9]{1,9}(\.[0-9]{1,3})?(ms|s|m|h)$(?!\n)", units.DURATION_PATTERN),
        (r"^[0-9]{1,5}[smh]$", units.DURATION_PATTERN),
        (r"^[1-9][0-9]{0,8}(K|M|G)$(?!\n)", units.SIZE_PATTERN),
    ):
        line = line.replace(old, new)
    return line


def _wider(new: str, old: str) -> bool:
    """Whether the old form of a value is one of several, or its default has got more fields with a default."""
    path, _, text = old.partition(": ")
    if new == f"{path}<{text}>: {text}":
        return True
    kind, _, default = old.partition(", default ")
    if not default.startswith("{") or not new.startswith(f"{kind}, default {{"):
        return False
    return contains(json.loads(new.partition(", default ")[2]), json.loads(default))


def example(known: registry.Format) -> bytes:
    """An encoded value with something in every field."""
    value = registry.EXAMPLES.get(known.name) or type_lines.example(known.type)
    data: bytes = _CODECS[known.codec].encode(value)
    return data


def plain(data: bytes, codec: str) -> Any:
    """The value as lists, maps and scalars."""
    return _CODECS[codec].decode(data)


def recoded(data: bytes, type_: Any, codec: str) -> bytes:
    """Decoded as the type and encoded again."""
    used = _CODECS[codec]
    found: bytes = used.encode(used.decode(data, type=type_))
    return found


def contains(new: Any, old: Any) -> bool:
    """Whether every value of `old` is in `new` at the same place."""
    if isinstance(old, dict) and isinstance(new, dict):
        return all(key in new and contains(new[key], value) for key, value in old.items())
    if isinstance(old, list) and isinstance(new, list):
        return len(new) >= len(old) and all(map(contains, new, old))
    return bool(new == old)


def _freeze() -> None:
    types = {
        one.name: {"codec": one.codec, "bytes": example(one).hex(), "lines": type_lines.describe(one.type)}
        for one in registry.formats()
    }
    random = {name: data.hex() for name, data in encodings.random().items()}
    _write(RELEASED, {"types": types, "fixed": encodings.fixed(), "random": random})
    _write(ADDITIONS, {})


def _add(reason: str) -> None:
    old, added = released(), additions()
    found = {one.name: type_lines.describe(one.type) for one in registry.formats() if not one.extensible}
    before = {name: row["lines"] for name, row in old["types"].items()}
    found["fixed"], before["fixed"] = list(encodings.fixed()), list(old["fixed"])
    for name, lines in found.items():
        recorded = added.get(name, {})
        new = {line: reason for line in lines if line not in before.get(name, ()) and line not in recorded}
        if new:
            added[name] = recorded | new
    _write(ADDITIONS, added)


def _write(file: pathlib.Path, value: Any) -> None:
    file.write_text(json.dumps(value, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")


def main() -> None:
    words = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    what = words.add_mutually_exclusive_group(required=True)
    what.add_argument("--freeze", action="store_true", help="write formats.json anew")
    what.add_argument("--add", metavar="REASON", help="record new lines in additions.json")
    given = words.parse_args()
    if given.freeze:
        _freeze()
    else:
        _add(given.add)


if __name__ == "__main__":
    main()
