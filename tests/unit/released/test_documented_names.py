"""The public Python names of the previous release keep working."""

import pytest

from tests.released import python_names, signatures


def test_everything_that_the_previous_release_documented_keeps_its_signature():
    assert [line for line in python_names.documented() if not python_names.is_kept(line)] == []


@pytest.mark.parametrize(
    ("current", "compatible"),
    [
        (lambda a, b=0, *, c: None, True),
        (lambda a, b=0, d=0, c=0: None, True),
        (lambda *arguments, **options: None, True),
        (lambda a, b, *, c: None, False),
        (lambda x, b=0, *, c: None, False),
        (lambda a, d=0, b=0, *, c: None, False),
        (lambda a, *, b=0, c: None, False),
        (lambda a, b=0: None, False),
        (lambda a, b=0, *, c, d: None, False),
    ],
)
def test_a_signature_may_only_gain_optional_parameters_at_its_end(current, compatible):
    assert signatures.binds(current, ["a", "b=", ":c"]) is compatible
