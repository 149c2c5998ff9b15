"""A release travels to a branch over a throttled line that is cut twice."""

import shutil
import time

import pytest

from bench.artifacts import branch, customer
from tests.integration.releases.shop_artifacts import DATA_BYTES, put
from tests.support import artifact_trees

pytestmark = [
    pytest.mark.root,
    pytest.mark.story,
    pytest.mark.skipif(not branch.is_possible() or shutil.which("nft") is None, reason="needs ip, tc and nft"),
]
KBIT_PER_S = 1500


@pytest.fixture(scope="module")
def system():
    with branch.running() as running:
        yield running


def test_a_release_is_uploaded_pinned_and_run(system):
    assert system.world.run("plan", system.document("1")).code != 0
    folder = put(system, "1", seed=1)
    system.apply(system.document("1"), "--wait", "all")
    system.start_customer()
    system.run("artifact", "get", "shop/1", "-o", "copy")
    assert artifact_trees.read_tree(system.world.root / "copy") == artifact_trees.read_tree(folder)


def test_the_old_version_serves_until_the_new_one_has_crossed_a_line_that_is_cut_twice(system):
    put(system, "2", seed=2)
    system.throttle(KBIT_PER_S)
    before, began = system.line_bytes(), time.monotonic()
    system.apply(system.document("2"), "--wait", "none")
    system.until(lambda: system.relay_partial_bytes() > 0.2 * DATA_BYTES, "a fifth has arrived")
    with system.line_down():
        system.until(lambda: "is delayed" in relay_log(system), "the relay has lost its connection")
    system.until(lambda: system.relay_partial_bytes() > 0.6 * DATA_BYTES, "the download has resumed")
    with system.line_down():
        stopped_at, failures = system.relay_partial_bytes(), relay_log(system).count("is delayed")
        system.until(lambda: relay_log(system).count("is delayed") > failures, "the relay has lost it again")
        assert stopped_at < DATA_BYTES
        assert {result for _, result in system.calls(began)} == {"1"}
        last_cut = time.monotonic()
    system.await_version("2")
    results = [result for _, result in system.calls(last_cut)]
    assert results == sorted(results, key=["1", customer.FAILED, "2"].index)  # one interruption: the restart
    assert system.line_bytes() - before < 1.5 * DATA_BYTES  # two servers, and two lost connections
    system.until(lambda: system.json("roles")["artifacts"] == {"shop/2": {"running": 2}}, "the status is true")


def relay_log(system):
    return "".join(log.read_text() for log in (system.world.directory("n1") / "logs").glob("icn1@*.log"))
