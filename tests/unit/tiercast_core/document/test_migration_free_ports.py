"""A step that starts something on another server waits until its ports are free there."""

import socket

import anyio

from nodeagent.servershell.checks import port_check
from tests.support import document_changes
from tests.unit.tiercast_core.document import observed_state
from tiercast.common import endpoints
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.document.migration import free_ports, steps
from tiercast_core.host import role_types
from tiercast_core.propagation.protocol import port_messages

N2 = names.ServerName("n2")
PLACE = endpoints.Endpoint("10.2.0.12", 7402)
TO_N2 = document_changes.move("icn1", "north.n1", "north.n2")


def test_an_ic_waits_for_its_port_on_the_new_server_and_goes_on_when_that_is_free() -> None:
    before, goal = document_changes.base(), document_changes.base(TO_N2)
    held = {free_ports.listen_error_fact_key(N2, PLACE): "nginx (pid 812) listens there"}
    waiting = steps.next_step(before, goal, observed_state.seen(before, facts=held))
    assert isinstance(waiting, steps.Wait)
    reported = [(gate.text, gate.closed) for gate in waiting.gates]
    assert reported == [("n2 can listen on 10.2.0.12:7402", "nginx (pid 812) listens there")]
    first, second = steps.plan_migration(before, goal, observed_state.seen(before, facts=held)).steps
    assert [gate.text for gate in first.gates] == ["n2 can listen on 10.2.0.12:7402"]
    assert "n2 can listen on 10.2.0.12:7402" not in [gate.text for gate in second.gates], "its own ic does"
    assert isinstance(steps.next_step(before, goal, observed_state.seen(before)), steps.Step)


def test_only_ports_that_no_role_has_there_are_checked() -> None:
    catalogue = role_types.load()
    before = expansion.expand(document_changes.base())
    moved = free_ports.needed_ports(before, expansion.expand(document_changes.base(TO_N2)), catalogue)
    assert moved == {N2: {PLACE}}
    address = expansion.expand(document_changes.base(document_changes.other_address))
    assert free_ports.needed_ports(before, address, catalogue) == {}
    replaced = expansion.expand(
        document_changes.base(
            lambda plain: (
                plain["roles"].update(g2=plain["roles"].pop("g1")),
                plain["structure"]["north"].update(n2=["g2"]),
            )
        )
    )
    assert free_ports.needed_ports(before, replaced, catalogue) == {}


def test_a_server_names_what_listens_at_a_port() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        taken = listening.getsockname()[1]
        request = port_messages.PortCheck((("127.0.0.1", taken), ("127.0.0.1", 0), ("203.0.113.9", 80)))
        busy, missing = anyio.run(port_check.check, request).places
    assert (busy.port, busy.why.endswith(" listens there"), "(pid " in busy.why) == (taken, True, True)
    assert missing.address == "203.0.113.9"
