"""A branch reverts an unconfirmed release while its line is down."""

import shutil

import pytest

from bench.artifacts import branch
from tests.integration.releases.shop_artifacts import DATA_BYTES, put

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(not branch.is_possible() or shutil.which("nft") is None, reason="needs ip, tc and nft"),
]


@pytest.mark.alone
def test_an_unconfirmed_delta_is_rolled_back_with_the_line_down():
    with branch.running() as system:
        put(system, "1", seed=1)
        system.apply(system.document("1"), "--wait", "all")
        system.start_customer()
        put(system, "2", seed=1)
        before = system.line_bytes()
        system.apply(system.document("2"), "--prepare")
        assert system.line_bytes() - before < DATA_BYTES / 10
        assert system.json("artifact", "status", "shop/2")["sites"][0]["waiting"] == {"prepared": 2}
        system.run("apply", "--prepared", "--yes", "--confirm", "15s", "--wait", "none")
        system.await_version("2")
        with system.line_down():
            system.await_version("1")
