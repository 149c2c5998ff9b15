"""Data and messages of the released version stay readable, and it can read what this version writes."""

import ast
import hashlib
import importlib
import pathlib
import pkgutil
import types
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest
from msgspec import inspect

from tests.released import encodings, formats, records, registry, releases, upgrade_notes
from tests.support import packages

FORMATS_SHA256 = {
    releases.V0_1: "d793c3ec3018ff6fe641eb96f5f8753d0f6ce8df412895a6e6db098868f9e89e",
    releases.V0_2: "365f5d755658f8d4baa80c7c6f46c2a0fd2e0a86d01e7cbecc22ec1405538b78",
    releases.V0_3: "6488130e86b3ba428e66a5ec4f640d5343990e1f7d25b3b21656a29082a1f8ed",
    releases.V0_4: "ebd4f157138bede8cbc369e5d031955066052e126132d2d75b1cb4eaa838d4d8",
    releases.V0_5: "55464b7853f4aa90e30a8279727f32d44b05c559615695b9b295d0c425d78481",
    releases.V0_6: "a45c6e9d04460a12b1f4f43b5280c377a5f6a655dbfa3de7a96f8876c4c16dac",
    releases.V0_7: "89130a894e62adb905eab5bdefc9e13565919a6b73748f0400c7afca89fa89c1",
    releases.V0_8: "fe8e78eb4ff0865caf31504dcdd2e8d3e2f6fb6d8179b8a118f6d34e1f6ca3e7",
    releases.V0_9: "23411e056ac837cc1dce6ba448b45ca11f6c94c2cd736d131777428aacdc111c",
    releases.V0_10: "a7dfe283e750b8737133ddf391a61b1bad6527bf8230e411ddca9be261c3c19d",
    releases.V0_11: "627b1f0719cec100c28249d191ec0c3431de857d549fcabd3d0ebfca5dbaa50e",
    releases.V0_12: "89b44ebb6df953acdf974031ac864fef6d7c2292a09d9e764b15f66df8ad60f5",
    releases.V0_13: "8c7ba1c1cfc3bee701b2863cac44a315170cbe47cf6ad855183ec65fd483e2bb",
}
"""A released format changes only together with a migration and a test of that migration."""
RELEASED = {release: formats.released(release) for release in releases.ALL}
ADDITIONS = formats.additions()
FORMATS = {one.name: one for one in registry.formats()}


def each(part: str) -> list[tuple[releases.Release, str]]:
    return [(release, name) for release in releases.ALL for name in sorted(RELEASED[release][part])]


@pytest.mark.parametrize("release", releases.ALL, ids=str)
def test_the_description_of_the_released_formats_is_unchanged(release: releases.Release) -> None:
    digest = hashlib.sha256(records.read(release.record_path("formats")).encode()).hexdigest()
    assert digest == FORMATS_SHA256[release]


@pytest.mark.parametrize("name", sorted({*(name for _, name in each("types")), *FORMATS}))
def test_a_format_is_compatible_with_every_release(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("TIERCAST_QUICK_READINESS")  # it changes a default
    assert name in FORMATS, "a released format is missing in tests/released/registry.py"
    for release, frozen in RELEASED.items():
        before = frozen["types"].get(name, {"lines": []})["lines"]
        found = list(formats.differences(FORMATS[name], before, ADDITIONS.get(name, {})))
        assert not found, "\n".join((f"{name}, compared with {release}:", *found, formats.HOW_TO_ADD))


@pytest.mark.parametrize(("release", "name"), each("types"), ids=str)
def test_released_bytes_decode_and_encode_to_the_same_values(release: releases.Release, name: str) -> None:
    known, row = FORMATS[name], RELEASED[release]["types"][name]
    data, codec = bytes.fromhex(row["bytes"]), row["codec"]
    assert codec == known.codec
    if known.decoded:
        new = formats.recoded(data, known.type, codec)
        old = formats.plain(data, codec)
        old = upgrade_notes.without_removed_fields(old) if name in formats.WITH_REMOVED_FIELDS else old
        assert formats.contains(formats.plain(new, codec), old)
    for partial in registry.PARTIAL_READERS.get(name, ()):
        assert formats.recoded(data, partial, codec)


@pytest.mark.parametrize("release", releases.ALL, ids=str)
def test_names_framing_and_signatures_are_those_of_the_release(release: releases.Release) -> None:
    now, fixed = encodings.fixed(), RELEASED[release]["fixed"]
    changed = {name: now.get(name) for name, value in fixed.items() if now.get(name) != value}
    assert not changed, "missing or changed since the released version"
    new = [name for name in now if name not in fixed and name not in ADDITIONS.get("fixed", {})]
    assert not new, formats.HOW_TO_ADD


@pytest.mark.parametrize(("release", "name"), each("random"), ids=str)
def test_released_bytes_with_a_random_part_decode(release: releases.Release, name: str) -> None:
    assert encodings.DECODED[name](bytes.fromhex(RELEASED[release]["random"][name]))


# --- the registry is complete -----------------------------------------------------------------------------------------


def modules() -> Iterator[types.ModuleType]:
    for package in map(importlib.import_module, packages.PRODUCT):
        for found in pkgutil.walk_packages(package.__path__, f"{package.__name__}."):
            if not found.name.endswith("__main__"):
                yield importlib.import_module(found.name)


def structs(info: Any, found: set[type]) -> set[type]:
    """All structs within a type."""
    if isinstance(info, inspect.StructType):
        if info.cls in found:
            return found
        found.add(info.cls)
    several = [one for name in ("types", "item_types", "fields") for one in getattr(info, name, ())]
    for one in (
        *several,
        *(getattr(info, name, None) for name in ("type", "item_type", "key_type", "value_type")),
    ):
        if isinstance(one, inspect.Type | inspect.Field):
            structs(one, found)
    return found


def decoded(module: types.ModuleType) -> Iterator[Any]:
    """Types that a module names in a call that decodes; a type passed in as an argument is named by the caller."""
    for node in ast.walk(ast.parse(pathlib.Path(str(module.__file__)).read_text(encoding="utf-8"))):
        if not isinstance(node, ast.Call) or not isinstance(node.func, ast.Attribute):
            continue
        by_keyword = [one.value for one in node.keywords if one.arg == "type"]
        first, second = node.args[:1], node.args[1:2]
        places = {"Decoder": first, "as_": first, "convert": second, "decode": by_keyword}
        for wanted in places.get(node.func.attr, []):
            try:
                yield eval(ast.unparse(wanted), vars(module))
            except NameError, AttributeError:
                continue


def serialised(module: types.ModuleType) -> Iterator[type]:
    """Structs whose options have a meaning for a codec alone; base classes are left out."""
    for one in vars(module).values():
        if isinstance(one, type) and issubclass(one, msgspec.Struct) and not one.__subclasses__():
            options = one.__struct_config__
            if options.array_like or options.forbid_unknown_fields or options.omit_defaults or options.tag:
                yield one


@pytest.mark.timeout(300)  # it imports and parses every module
def test_every_type_with_a_codec_is_in_the_registry() -> None:
    known: set[type] = set()
    others = [one for table in (registry.PARTIAL_READERS, registry.NOT_STORED) for row in table.values() for one in row]
    for type_ in (*(one.type for one in FORMATS.values()), *others):
        structs(inspect.type_info(type_), known)
    missing = set()
    for module in modules():
        found = {one for type_ in decoded(module) for one in structs(inspect.type_info(type_), set())}
        missing |= {f"{one.__module__}.{one.__qualname__}" for one in (*found, *serialised(module)) if one not in known}
    assert not missing, "name each of them in tests/released/registry.py"
