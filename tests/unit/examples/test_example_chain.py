"""`tiercast example chain` is valid with all of its branches. An integration test runs one of them."""

import yaml

from tests.support.source_documents import check_text
from tests.tidy import tree
from tiercast_core.document import expansion


def test_the_example_describes_100_branches_in_250_lines():
    text = (tree.ROOT / "examples" / "chain.yaml").read_text(encoding="utf-8")
    result = check_text(text)
    assert result.findings == ()
    assert len(text.splitlines()) <= 250
    assert set(result.document.applications) == yaml.safe_load(text)["grants"].keys() == {"shop", "signs"}
    by_type = expansion.expand(result.document).by_type
    assert (len(result.document.sites), len(by_type["ic"]), len(by_type["job"])) == (101, 101, 100)
