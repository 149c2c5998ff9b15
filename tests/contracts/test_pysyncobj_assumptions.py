"""Checks the tests' assumptions about pysyncobj, the library with which our store is compared."""

import pathlib
import re
import threading

import pysyncobj
import pytest

from tests.contracts import defects
from tests.support import stock_store


def test_pysyncobj_has_the_measured_version_and_the_expected_internals() -> None:
    assert pysyncobj.version.VERSION == "0.3.17"
    stock_store.verify()


def test_missing_private_attribute_is_reported_by_name() -> None:
    with pytest.raises(LookupError, match=r"missing SyncObj\._gone, SyncObj\._too"):
        stock_store.verify({pysyncobj.SyncObj: ("_gone", "_applyCommand", "_too")})


def test_every_known_defect_has_a_test() -> None:
    files = pathlib.Path(__file__).parent.glob("test_defects_*.py")
    tests = set(re.findall(r"def (test_\w+)\(", "".join(path.read_text() for path in files)))
    assert tests == set(defects.BY_TEST)


@pytest.mark.anyio
async def test_pysyncobj_runs_in_the_thread_of_the_test(tmp_path: pathlib.Path) -> None:
    before = threading.active_count()
    async with await stock_store.open_store(tmp_path / "store"):
        assert threading.active_count() == before
