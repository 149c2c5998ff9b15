"""Runs each known-defect test on our store, where it must pass, and on stock pysyncobj, where it must fail."""

import pathlib
from collections.abc import Iterator

import pytest

from tests.contracts import defects, machines


@pytest.fixture(params=["raft", pytest.param("pysyncobj", marks=pytest.mark.extended)])
def side(request: pytest.FixtureRequest) -> str:
    """Return the store on which a scenario runs. On pysyncobj, the marked assertion must fail, and no other."""
    side: str = request.param
    if side == "pysyncobj":
        reason = defects.BY_TEST[request.function.__name__]
        request.applymarker(pytest.mark.xfail(reason=reason, raises=defects.DefectError, strict=True))
    return side


@pytest.fixture
def member(side: str, tmp_path: pathlib.Path) -> Iterator[machines.MemberFactory]:
    """Return a factory for the member `m1` of a group, to which a test sends individual messages."""
    factory = machines.MemberFactory(side, tmp_path / "member")
    yield factory
    factory.close()
