"""A released keyword still reaches its parameter after the parameter has been renamed."""

import importlib
import inspect
import sys

import msgspec
import pytest

from coordinator._former import loader
from tests.released import signatures

SOURCE = """
import dataclasses, msgspec, typing
from coordinator.support import renamed_fields

def function(first, new=0): return first, new
def successor(first, new=0): return first, new
async def coroutine(first, new=0): return first, new

class Plain:
    def __init__(self, first=0, new=0): self.pair = first, new
    def method(self, first, new=0): return first, new
    def successor(self, first, new=0): return first, new
    @classmethod
    def of_class(cls, first, new=0): return first, new
    @staticmethod
    def static(first, new=0): return first, new

@dataclasses.dataclass(frozen=True, slots=True)
class Data:
    first: int
    new: int = 0

class Struct(msgspec.Struct, frozen=True, array_like=True, tag=1, metaclass=renamed_fields.RenamedFields):
    first: int
    new: int = 0

class Row(typing.NamedTuple):
    first: int
    new: int = 0
"""
TRANSLATED = "function gone coroutine Plain Plain.method Plain.gone Plain.of_class Plain.static Data Row Struct"
CALLS = {
    "function": lambda module: module.function,
    "method": lambda module: module.Plain().method,
    "class method": lambda module: module.Plain.of_class,
    "static method": lambda module: module.Plain().static,
    "constructor": lambda module: module.Plain,
    "dataclass": lambda module: module.Data,
    "struct": lambda module: module.Struct,
    "named tuple": lambda module: module.Row,
}


@pytest.fixture
def module(tmp_path, monkeypatch):
    (tmp_path / "renamed_sample.py").write_text(SOURCE)
    monkeypatch.syspath_prepend(tmp_path)
    keywords = "".join(f"\n{name}(old)=new" for name in TRANSLATED.split())
    monkeypatch.setitem(loader.KEYWORD_SECTIONS, "renamed_sample", keywords)
    monkeypatch.setitem(loader.NAME_SECTIONS, "renamed_sample", "\ngone=successor\nPlain.gone=successor")
    yield importlib.import_module("renamed_sample")
    del sys.modules["renamed_sample"]


@pytest.mark.parametrize("kind", CALLS)
def test_a_former_keyword_warns_at_the_caller_and_the_current_one_does_not(module, kind):
    call = CALLS[kind](module)
    with pytest.warns(DeprecationWarning, match=r"the argument old of .* is new") as caught:
        results = [call(1, old=2)]
    results += [call(1, 2), call(first=1, new=2)]
    assert [warning.filename for warning in caught] == [__file__]
    expected = call(1, 2) if kind in {"dataclass", "struct"} else (1, 2)
    assert [getattr(result, "pair", result) for result in results] == [expected] * 3
    assert signatures.binds(call, ["first", "old="])
    assert not signatures.binds(call, ["first", "other="])


@pytest.mark.anyio
async def test_a_coroutine_function_stays_one(module):
    assert inspect.iscoroutinefunction(module.coroutine)
    with pytest.warns(DeprecationWarning, match="the argument old"):
        assert await module.coroutine(1, old=2) == (1, 2)


def test_a_renamed_function_translates_only_under_its_former_name(module):
    for owner in (module, module.Plain()):
        with pytest.warns(DeprecationWarning, match="gone is|the argument old"):
            assert owner.gone(1, old=2) == (1, 2)
        assert not hasattr(owner.successor, "__wrapped__")


def test_a_struct_is_encoded_and_decoded_as_before(module):
    assert msgspec.json.encode(module.Struct(5, new=6)) == b"[1,5,6]"
    assert msgspec.json.decode(b"[1,5,6]", type=module.Struct | None) == module.Struct(5, 6)


def test_both_names_of_a_parameter_are_rejected(module):
    with pytest.raises(TypeError, match="both 'new' and its former name 'old'"):
        module.function(1, old=2, new=3)
