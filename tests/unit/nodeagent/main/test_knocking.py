"""Exchanges with a join endpoint that fail on the remote side."""

import contextlib
import socket
import threading

import pytest

from nodeagent.main import join_client
from tests.security import cluster
from tiercast import errors
from tiercast_core.hop import streams
from tiercast_core.trust import tls


def _closes_within_its_first_word(listener: socket.socket) -> None:
    identity = cluster.Cluster().identity("c1", cluster.WALL)
    connected, _ = listener.accept()
    with connected, contextlib.suppress(OSError):
        connected.recv(len(streams.JOIN.preface), socket.MSG_WAITALL)
        with tls.join_server_context(identity).wrap_socket(connected, server_side=True) as inside:
            inside.sendall(b"\0\0")
            inside.unwrap().close()


def test_a_server_that_takes_its_leave_within_a_word_is_not_waited_for() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        other = threading.Thread(target=_closes_within_its_first_word, args=(listener,), daemon=True)
        other.start()
        with pytest.raises(errors.UnreachableError, match="the server closed the connection"):
            join_client.JoinConnection(join_client.ServerAddress("127.0.0.1", listener.getsockname()[1]))
        other.join()
