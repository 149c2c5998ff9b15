"""Tests on the real clock wait with `tests/support/conditions.py`, whose waits have a deadline and say what failed."""

import ast
import re

from tests.tidy import tree

SLEEP = re.compile(r"(await )?(time|anyio|asyncio)\.sleep\((?!0\)).*\)")
GENERIC_NAMES = {"until", "eventually", "wait_for", "wait_until"}
SHARED_WAITS = {
    "tests/support/conditions.py",
    # These add the pauses, limits or errors of one kind of system.
    "tests/drill/chain.py",
    "tests/integration/two_site_cluster.py",
    "tests/released/system.py",
    "tests/support/mic_world.py",
}
OTHER_LOOPS = {
    # Programs and clients under test, which their tests end.
    "tests/drill/shop.py",
    "tests/soak/firefox.py",
    "tests/soak/fleet.py",
    "tests/support/etcd3_client.py",
    "tests/support/outage_system.py",
    "tests/support/store_clients.py",
    # Loops with a deadline of their own.
    "tests/contracts/test_store_contract.py",
    "tests/released/application_0_9.py",
    "tests/released/application_0_10.py",
}


def real_clock_files():
    return [path for path in tree.python_files("tests") if not tree.place(path).startswith("tests/simulation/")]


def is_polling_loop(node):
    """Return whether a loop only sleeps and checks assertions. Counting turns with `sleep(0)` needs no clock."""
    if not isinstance(node, ast.While):
        return False
    actions = [statement for statement in node.body if not isinstance(statement, ast.Assert)]
    return len(actions) == 1 and bool(SLEEP.fullmatch(ast.unparse(actions[0])))


def test_no_test_has_a_polling_loop_of_its_own():
    loops = [
        tree.place(path, node.lineno)
        for path in real_clock_files()
        if tree.place(path) not in OTHER_LOOPS and "sleep(" in path.read_text(encoding="utf-8")
        for node in tree.nodes(path)
        if is_polling_loop(node)
    ]
    assert not loops, "use conditions.until or conditions.eventually"


def test_no_test_defines_a_general_wait_of_its_own():
    definition = re.compile(rf"^(?:async )?def _?(?:{'|'.join(GENERIC_NAMES)})[(\[]", re.MULTILINE)
    files = {tree.place(path) for path in real_clock_files() if definition.search(path.read_text(encoding="utf-8"))}
    assert files == SHARED_WAITS, "use conditions.until or conditions.eventually"
