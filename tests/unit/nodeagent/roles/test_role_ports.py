"""Where a program listens that a probe does not reach."""

import socket

from nodeagent.roles import ports
from nodeagent.roles.programs import probes


def test_a_program_that_listens_on_another_address_is_found_by_its_port() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listening:
        port = listening.getsockname()[1]
        assert ports.other_listening_address("127.0.0.2", port) == "127.0.0.1"
        assert ports.other_listening_address("127.0.0.1", port) == ""
        assert probes._connection_failure("127.0.0.2", port) == (
            f"cannot connect to 127.0.0.2:{port}; a program is listening on 127.0.0.1:{port} instead, so make it "
            "listen on {address}, or give the probe `address: 127.0.0.1`"
        )
    assert ports.other_listening_address("127.0.0.2", port) == ""
    assert probes._connection_failure("127.0.0.2", port) == f"cannot connect to 127.0.0.2:{port}"


def test_one_that_listens_everywhere_is_not_named() -> None:
    with socket.create_server(("0.0.0.0", 0)) as listening:
        assert ports.other_listening_address("127.0.0.2", listening.getsockname()[1]) == ""
