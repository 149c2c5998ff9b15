"""Runs each known-defect test on our store, where it must pass, and on stock pysyncobj, where it must fail."""

import pathlib
from collections.abc import Iterator

import pytest

from tests.contracts import holes, machines


@pytest.fixture(params=["raft", pytest.param("pysyncobj", marks=pytest.mark.soak)])
def side(request: pytest.FixtureRequest) -> str:
    """Return the store on which a scenario runs. On pysyncobj, the key assertion must fail, and nothing else may."""
    side: str = request.param
    if side == "pysyncobj":
        reason = holes.HOLES[request.function.__name__]
        request.applymarker(pytest.mark.xfail(reason=reason, raises=holes.OpenError, strict=True))
    return side


@pytest.fixture
def member(side: str, tmp_path: pathlib.Path) -> Iterator[machines.Maker]:
    """Return a factory for the member `m1` of a group, to which a test sends individual messages."""
    maker = machines.Maker(side, tmp_path / "member")
    yield maker
    maker.close()
