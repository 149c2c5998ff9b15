"""The error texts of both releases are converted to codes."""

import pytest

from tiercast.api import unsupported
from tiercast.api.unsupported import Code, Unsupported


@pytest.mark.parametrize(
    ("detail", "expected"),
    [
        ("no such verb (got 'cfg.stages')", Unsupported(Code.OPERATION)),
        ("no such verb: 'cfg.stages'", Unsupported(Code.OPERATION)),
        (
            "the body cannot be used: Object contains unknown field `at_once`",
            Unsupported(Code.FIELD, "at_once"),
        ),
        ("there is nothing at /api/admin/v1/jobs", Unsupported(Code.PATH, "/api/admin/v1/jobs")),
        ("there is nothing at /favicon.ico", None),
        ("there is no role named 'no such verb'", None),
    ],
)
def test_an_error_text_is_recognised(detail, expected):
    assert unsupported.parse_error_detail(detail) == expected
