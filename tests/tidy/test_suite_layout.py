"""The unit tests mirror the packages, and no module depends on a test file."""

import re

import pytest

from tests.support import packages
from tests.tidy import tree

IMPORT = re.compile(r"^[ \t]*(?:from (?:tests|\.)[\w.]* import (?:\([^)]*\)|.*)|import tests\..*)", re.MULTILINE)
TEST_NAME = re.compile(r"\btest_\w+")
UNIT = tree.ROOT / "tests" / "unit"
WITHOUT_PACKAGE = {"released", "testing"}


def imported_tests(source: str) -> list[str]:
    """Return the test files and tests that a module imports. Parsing every file instead would take seconds."""
    return [name for statement in IMPORT.findall(source) for name in TEST_NAME.findall(statement)]


@pytest.mark.parametrize(
    ("source", "names"),
    [
        ("from tests.unit import test_a as a", ["test_a"]),
        ("from tests.unit.test_a import World", ["test_a"]),
        ("from tests.unit import (\n    world,\n    test_a,\n)", ["test_a"]),
        ("def f():\n    import tests.unit.test_a", ["test_a"]),
        ("from . import test_a", ["test_a"]),
        ("from aiohttp import test_utils\nfrom tests.support import world\ndef test_a(): ...", []),
    ],
)
def test_an_import_of_a_test_file_is_recognised_in_every_form(source: str, names: list[str]) -> None:
    assert imported_tests(source) == names


def test_no_module_imports_a_test_file() -> None:
    found = [
        f"{tree.place(path)}: {name}"
        for path in tree.python_files("tests", "bench", "scripts")
        for name in imported_tests(path.read_text(encoding="utf-8"))
    ]
    assert not found, "move what the files share into a module without tests"


def test_every_folder_of_unit_tests_mirrors_a_package() -> None:
    folders = {path.parent.relative_to(UNIT).as_posix() for path in UNIT.rglob("test_*.py")} - WITHOUT_PACKAGE
    assert not [folder for folder in folders if folder == "." or not any((tree.ROOT / folder).glob("*.py"))]


def test_every_test_that_an_example_in_the_product_names_exists() -> None:
    named = {
        name
        for path in tree.python_files(*packages.PRODUCT)
        for name in re.findall(r"`(test_\w+)`", path.read_text(encoding="utf-8"))
    }
    assert named
    for path in (tree.ROOT / "tests").rglob("test_*.py"):
        named -= set(re.findall(r"def (test_\w+)\(", path.read_text(encoding="utf-8")))
    assert not named
