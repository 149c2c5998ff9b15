"""The table of operations gives no peer more rights than it needs."""

import pytest

from tiercast_core.propagation import operations

READ_ONLY = {
    "holdings",
    "read-artifact",
    "status",
    "check",
    "trace",
    "ports",
    "counts",
    "metrics",
    "log",
    "exits",
    "exec-ticket",
    "jobs",
    "job-result",
    "machine",
    "services",
    "readers",
}


def test_a_parent_can_change_a_server_only_with_the_coordinators_signature():
    unsigned = {
        name for name, row in operations.TABLE.items() if operations.SenderKind.PARENT in row.senders and not row.signed
    }
    assert unsigned - READ_ONLY == {"boot", "reject-copy", "interim", "ws.redirect"}, (
        "the boot counter can only be raised, and only by a limited amount; `reject-copy` does no more than a `Bye` "
        "frame, and `interim` no more than an offer, whose objects the server verifies; a web role has no parent but "
        "the coordinator"
    )


@pytest.mark.parametrize("sender", [operations.SenderKind.PEER, operations.SenderKind.RELAY_CHILD])
def test_no_server_agent_handles_a_request_from_another_server(sender):
    handlers = {row.handler for name, row in operations.TABLE.items() if operations.find_permitted(name, sender)}
    assert handlers
    assert operations.HandlingComponent.AGENT not in handlers


def test_a_worker_process_and_an_unknown_operation_are_denied():
    assert not any(operations.find_permitted(name, None) for name in operations.TABLE)
    assert not any(operations.find_permitted("exec", sender) for sender in operations.SenderKind)
