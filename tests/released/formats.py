"""Compares the stored and sent formats of this checkout with those of every release.

The record `formats` of a release never changes. Every line that was added later is recorded in a file in `additions/`,
with the reason why it does not disturb a released program. `python -m tests.released.formats --add REASON` writes a new
file with what is new in this checkout, so that two branches never edit the same one. `--freeze COMMIT` describes a new
release, and folds the files that `additions/` had at that commit into the release's record `additions`.
"""

import argparse
import hashlib
import json
import pathlib
import re
import subprocess
from collections.abc import Iterable, Iterator
from typing import Any

import msgspec

from tests.released import encodings, records, registry, releases, type_lines, upgrade_notes
from tiercast.common import units

ADDITIONS = releases.HERE / "additions"
HOW_TO_ADD = (
    "if a released program never receives this, record it with the reason: "
    ".venv/bin/python -m tests.released.formats --add 'REASON'"
)
_LAST_FIELD = re.compile(r"(\.\w+|\[\d+\]\w+)$")
_CODECS: dict[str, Any] = {"msgpack": msgspec.msgpack, "json": msgspec.json}
WITH_REMOVED_FIELDS = ("answer cfg.basis", "answer cfg.status", "answer kv.readers", "events of MIC")


def released(release: releases.Release = releases.V0_1) -> dict[str, Any]:
    """Return the formats of a release."""
    found: dict[str, Any] = release.read("formats")
    found["types"] = {name: row for name, row in found["types"].items() if name not in upgrade_notes.REMOVED_FORMATS}
    return found


def additions() -> dict[str, dict[str, str]]:
    """Return the lines that were added to each format since the first release, with the reason for each."""
    folded = sorted(releases.HERE.glob(f"*/additions{records.SUFFIX}"))
    return _merge_additions([*folded, *sorted(ADDITIONS.glob("*.json"))])


def _merge_additions(files: Iterable[pathlib.Path]) -> dict[str, dict[str, str]]:
    found: dict[str, dict[str, str]] = {}
    for file in files:
        for name, lines in json.loads(records.read(file)).items():
            found.setdefault(name, {}).update(lines)
    return found


def differences(known: registry.Format, before: list[str], added: dict[str, str]) -> Iterator[str]:
    """One sentence for each incompatible or unrecorded change of a format."""
    now = type_lines.describe(known.type)
    before, added = list(map(_widened, before)), {_widened(line): why for line, why in added.items()}
    for line in before:
        if (
            line not in now
            and not (known.name in WITH_REMOVED_FIELDS and _field_name(line) in upgrade_notes.REMOVED_FIELDS)
            and upgrade_notes.CHANGED_DEFAULTS.get(line) not in now
            and not any(_wider(one, line.replace(*upgrade_notes.LONGER_READINESS)) for one in now)
            and not line.endswith(type_lines.STRICT)
            and not any(_wider(one, line) for one in now)
            and not _is_member_of_union(line, now)
            and not _is_now_optional(line, now)
            and not _is_now_any_text(line, now)
        ):
            yield f"released line is missing or changed: {line}"
    for line in now:
        if line in before or line.replace(": str, required", ": enum, required") in before:
            continue
        path, _, text = line.partition(": ")
        parent = _LAST_FIELD.sub("", path) or type_lines.ROOT
        extended = any(old.startswith(f"{parent}: ") for old in before)
        if known.decoded and extended and text.endswith(type_lines.REQUIRED):
            yield f"new field without a default, which older data does not have: {line}"
        elif not known.extensible and line not in added:
            yield f"new line: {line}"


def _field_name(line: str) -> str:
    return line.partition(": ")[0].rpartition(".")[2].removesuffix("[]")


def _is_member_of_union(line: str, now: list[str]) -> bool:
    """Whether a released type is now one member of a union with the same default. The other members are new lines."""
    path, _, text = line.partition(": ")
    kind, comma, default = text.partition(", ")
    return f"{path}: union{comma}{default}" in now and f"{path}<{kind}>: {kind}" in now


def _is_now_any_text(line: str, now: list[str]) -> bool:
    """Whether a released enumeration, or one of its values, belongs to a field that now accepts every text."""
    path = re.split(r": enum, required$| = '", line)[0]
    return f"{path}: str, required" in now


def _is_now_optional(line: str, now: list[str]) -> bool:
    """Whether a rollout option of a request now defaults to null. The coordinator then applies the released default,
    unless the document has a value.
    """
    field, _, default = line.partition(", default ")
    is_option = (field.rpartition(".")[2], default) in {("stage_s: float", "30.0"), ("keep: int", "1")}
    return is_option and f"{field} or null, default null" in now


def _widened(line: str) -> str:
    """Replace the released patterns of durations, sizes and stages by today's, which accept every value that those did.

    Rule D13 keeps the additional spellings away from released servers.
    """
    for old, new in (
        (r"^[0-9]{1,9}(\.[0-9]{1,3})?(ms|s|m|h)$(?!\n)", units.DURATION_PATTERN),
        (r"^[0-9]{1,5}[smh]$", units.DURATION_PATTERN),
        (r"^[1-9][0-9]{0,8}(K|M|G)$(?!\n)", units.SIZE_PATTERN),
        (r"(site|server):[^ ,]+|rest)$", r"(site|server):[^ ,]+|rest|label:[^ ,=]+=[^,]*)$"),
    ):
        line = line.replace(old, new)
    return line


def _wider(new: str, old: str) -> bool:
    """Whether the old form of a value is one of several, or its default has got more fields with a default."""
    path, _, text = old.partition(": ")
    if new == f"{path}<{text}>: {text}":
        return True
    kind, _, default = old.partition(", default ")
    if default.startswith("[") and new.startswith(f"{kind}, default ["):
        return new.startswith(f"{old.removesuffix(']')},")  # an array-like struct has got more fields at its end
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
        return len(new) >= len(old) and all(map(contains, new, old, strict=False))
    return bool(new == old)


def _freeze(commit: str) -> None:
    types = {
        one.name: {"codec": one.codec, "bytes": example(one).hex(), "lines": type_lines.describe(one.type)}
        for one in registry.formats()
    }
    random = {name: data.hex() for name, data in encodings.random().items()}
    write(
        releases.HERE / commit / "formats.json.xz",
        {"types": types, "fixed": encodings.fixed(), "random": random},
    )


def _fold_additions(commit: str) -> None:
    """Move the additions that a release contains into its folder. Later additions keep their files."""
    listing = ["git", "-C", str(ADDITIONS), "ls-tree", "--name-only", commit]
    released_names = subprocess.check_output(listing, text=True).splitlines()
    files = [file for file in sorted(ADDITIONS.glob("*.json")) if file.name in released_names]
    if files:
        write(releases.HERE / commit / f"additions{records.SUFFIX}", _merge_additions(files))
    for file in files:
        file.unlink()


def _add(reason: str) -> None:
    old, added = released(), additions()
    found = {one.name: type_lines.describe(one.type) for one in registry.formats() if not one.extensible}
    before = {name: row["lines"] for name, row in old["types"].items()}
    found["fixed"], before["fixed"] = list(encodings.fixed()), list(old["fixed"])
    new = {
        name: {line: reason for line in lines if line not in before.get(name, ()) and line not in added.get(name, ())}
        for name, lines in found.items()
    }
    if any(new.values()):
        record(ADDITIONS, reason, {name: lines for name, lines in new.items() if lines})


def record(folder: pathlib.Path, reason: str, content: dict[str, Any]) -> None:
    """Write a new file that is named after the reason and the content."""
    words = re.findall(r"[a-z0-9]+", reason.lower())[:5]
    digest = hashlib.sha256(json.dumps(content).encode()).hexdigest()[:6]
    file = folder / f"{'-'.join((*words, digest))}.json"
    folder.mkdir(exist_ok=True)
    write(file, content)
    print(f"wrote {file}; add it to your commit")


def write(file: pathlib.Path, value: Any) -> None:
    records.write(file, json.dumps(value, indent=1, ensure_ascii=False) + "\n")


def main() -> None:
    words = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    what = words.add_mutually_exclusive_group(required=True)
    what.add_argument("--freeze", metavar="COMMIT", help="write the records `formats` and `additions` of a release")
    what.add_argument("--add", metavar="REASON", help="record new lines in a file in additions/")
    given = words.parse_args()
    if given.freeze:
        _freeze(given.freeze)
        _fold_additions(given.freeze)
    else:
        _add(given.add)


if __name__ == "__main__":
    main()
