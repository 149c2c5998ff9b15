"""The document and the counters of `bench chain`."""

import socket

from bench.chain import counters, document
from tiercast_core.document import expansion
from tiercast_core.document.reading import document as document_reading
from tiercast_core.host import role_types


def roles(tax):
    result = document_reading.check(
        [document_reading.Source("chain.json", document.text(5, tax).encode())], role_types.load()
    )
    assert len(result.document.servers) == len(document.RUNNING) + 2 * document.SITE_SERVERS
    return expansion.expand(result.document).roles


def test_the_changed_variable_changes_only_the_programs_of_one_running_server():
    before, after = roles(1), roles(2)
    assert {after[name].server for name in after if after[name] != before[name]} == {document.CHANGED_SERVER.name}


def test_the_traffic_of_a_site_counts_both_directions_of_the_connections_that_leave_it():
    site = {"127.0.41.1", "127.0.41.2"}
    with (
        socket.create_server(("127.0.41.3", 0)) as listener,
        socket.create_server(("127.0.41.2", 0)) as relay,
        socket.create_connection(listener.getsockname(), source_address=("127.0.41.1", 0)) as line,
        socket.create_connection(relay.getsockname(), source_address=("127.0.41.1", 0)) as local,
        listener.accept()[0] as accepted,
    ):
        before = counters.line_bytes(site)
        local.sendall(bytes(1000))
        line.sendall(bytes(30))
        accepted.recv(30, socket.MSG_WAITALL)
        accepted.sendall(bytes(200))  # also acknowledges the 30 bytes
        line.recv(200, socket.MSG_WAITALL)
        assert counters.growth(before, counters.line_bytes(site)) == 230
