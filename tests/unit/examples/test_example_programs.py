"""The examples of programs are valid without a warning. Integration tests run them."""

import pytest

from tests.support.source_documents import check_text
from tests.tidy import tree


def read(name):
    return (tree.ROOT / "examples" / f"{name}.yaml").read_text(encoding="utf-8")


@pytest.mark.parametrize("name", ["container", "containers", "workers", "central-logs"])
def test_the_example_has_no_findings(name):
    assert check_text(read(name)).findings == ()


def test_both_examples_of_containers_have_the_same_template():
    assert read("containers").endswith(read("container").partition("\ntemplates:\n")[2])
