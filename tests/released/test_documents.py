"""Generated documents compile as they did with 0.3.0, 0.4.0 and 0.5.0, except for the corrections that the manual
names.
"""

import functools
import json
import random
import re
import subprocess
from collections.abc import Callable
from typing import NamedTuple

import pytest

from coordinator.config import reading
from coordinator.config.compiler import running
from tests.released import compile_many, generated_documents, releases
from tests.support import released_program

pytestmark = pytest.mark.system

CASES = 600
MODE_0_3 = running.RunningSystem(is_mode_0_3=True)
ON_THE_SERVER = {
    r"\{site\}": "b1",
    r"\{server\}": "b1-a",
    r"\{role\}": "b1-shop",
    r"\{state\}": "/opt/Shop/state",
    r"\{address\}": "172.16.0.11",
    r"\{address:(b1-)?pg\}": "172.16.0.12",
    r"\{port:(b1-)?pg\}": "5432",
    r"\{secret_value:db\}": 'Pa"ss word',
}


class Correction(NamedTuple):
    note: str
    """The words of the upgrade notes that name the correction."""
    applies: Callable[[generated_documents.Case], object]
    corrected: Callable[[str], str] | None
    """Turns the file of 0.4.0 into today's, or is None if the whole result changes."""


CORRECTIONS_OF_0_4 = (
    Correction("only a macro", lambda case: case.layout == "definition", lambda text: text.removeprefix("\n")),
    Correction(
        "repeats the indentation",
        lambda case: case.layout == "tag before text",
        lambda text: text.replace("\n- ", "\n  - "),
    ),
    Correction("plus sign", lambda case: "tojson" in case.expression and "x: +4930123" in case.variables, None),
    Correction("int(base=8)", lambda case: "base" in case.expression and "spelled" in case.kinds, None),
    Correction(
        "different versions",
        lambda case: re.search("==|in |unique", case.expression) and re.search(r"\.10\b", case.variables),
        None,
    ),
)


def compiled_by(release, place, texts):
    python = released_program.install(place, release.commit).with_name("python")
    command = [python, "-I", compile_many.__file__]
    ran = subprocess.run(command, input=json.dumps(texts), capture_output=True, text=True, check=True)
    return json.loads(ran.stdout)


@functools.cache
def compiled_today(text):
    """All three tests need this result for the same documents."""
    return compile_many.parameters(text)


def filled(text):
    for pattern, value in ON_THE_SERVER.items():
        text = re.sub(pattern, value, text)
    return text


def split(result):
    """Return the rendered file, and everything else that the programs receive."""
    shop = result["b1-shop"]
    return shop["files"]["f"], {**result, "b1-shop": {**shop, "files": None}}


@pytest.fixture
def cases(seed):
    rng = random.Random(seed)
    return [generated_documents.case(rng) for _ in range(CASES)]


def test_a_document_of_0_5_compiles_as_it_did_in_mode_0_5_and_otherwise_warns(cases, tmp_path):
    released = compiled_by(releases.V0_5, tmp_path, [case.text for case in cases])
    accepted = [(case, old) for case, old in zip(cases, released, strict=True) if old is not None]
    assert len(accepted) > CASES // 3
    for case, old in accepted:
        assert compile_many.parameters(case.text, running.RunningSystem(is_mode_0_5=True)) == old, case[:-1]
        if compiled_today(case.text) != old:
            warnings = reading.read([reading.Source("document.yaml", case.text.encode())]).findings
            assert any("0.5.0" in one.hint for one in warnings), case[:-1]


def test_a_document_of_0_4_compiles_as_it_did(cases, tmp_path):
    released = compiled_by(releases.V0_4, tmp_path, [case.text for case in cases])
    accepted = [(case, old) for case, old in zip(cases, released, strict=True) if old is not None]
    assert len(accepted) > CASES // 3
    for case, old in accepted:
        new = compiled_today(case.text)
        assert new is not None, case[:-1]
        (old_file, old_rest), (new_file, new_rest) = split(old), split(new)
        corrections = [one.corrected for one in CORRECTIONS_OF_0_4 if one.applies(case)]
        for correct in filter(None, corrections):
            old_file = correct(old_file)
        assert new_rest == old_rest, case[:-1]
        assert new_file == old_file or None in corrections, case[:-1]


def test_a_document_of_0_3_compiles_as_it_did_unless_that_damaged_a_placeholder(cases, tmp_path):
    """Release 0.3.0 was right if it gives the same file when the variables hold the server's values."""
    known = [re.sub(r"variables: .*", lambda line: filled(line[0]), case.text) for case in cases]
    released = compiled_by(releases.V0_3, tmp_path, [*(case.text for case in cases), *known])
    right = [
        (case, old)
        for case, old, wanted in zip(cases, released, released[CASES:], strict=False)
        if old is not None and wanted is not None and filled(split(old)[0]) == filled(split(wanted)[0])
    ]
    assert len(right) > CASES // 3
    for case, old in right:
        new = compile_many.parameters(case.text, MODE_0_3)
        assert new is not None, case[:-1]
        assert (filled(split(new)[0]), split(new)[1]) == (filled(split(old)[0]), split(old)[1]), case[:-1]
        # Outside the mode, a number such as 1.50 is not a sequence of characters.
        assert compiled_today(case.text) is not None or "spelled" in str(case.kinds), case[:-1]


def test_the_manual_names_every_correction():
    page = " ".join((releases.HERE.parents[1] / "CHANGELOG.md").read_text(encoding="utf-8").split())
    notes = page.partition("## 0.5.0")[2].partition("## 0.4.0")[0]
    assert [one.note for one in CORRECTIONS_OF_0_4 if one.note not in notes] == []
