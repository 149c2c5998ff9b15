"""Tests the role type in a simulated worker process, without a running system."""

import contextlib
import socket
import urllib.request

import notice
import pytest

from coordinator import role
from nodeagent import testing


@pytest.fixture
def node(tmp_path):
    with testing.Node(notice.TYPE, tmp_path) as started:
        yield started


@contextlib.contextmanager
def reserved_port():
    """Yield a port on which the role can listen, and which the kernel does not assign to another process."""
    with socket.socket() as reservation:
        reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reservation.bind(("127.0.0.1", 0))
        yield reservation.getsockname()[1]


@pytest.fixture
def port():
    with reserved_port() as number:
        yield number


def page(port):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=10) as answer:
        return answer.read().decode()


def test_another_text_is_taken_without_a_restart_and_another_port_with_one(node, port):
    assert node.start({"port": port, "text": "closed"}).health is role.Health.HEALTHY
    assert page(port) == "closed\n"
    assert node.change({"port": port, "text": "open"}) == "hot"
    assert page(port) == "open\n"
    with reserved_port() as other:
        assert node.change({"port": other, "text": "open"}) == "restart"
        node.stop()


def test_a_port_that_is_taken_is_refused_and_the_old_one_goes_on(node, port, caplog):
    node.start({"port": port, "text": "closed"})
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(role.RoleRefusedError) as refused:
        node.change({"port": taken.getsockname()[1], "text": "closed"})
    assert refused.value.code == "port_taken"
    assert "while stopping" not in caplog.text
    assert page(port) == "closed\n"


def test_validate_names_every_fault():
    good = {"port": 8080, "text": "closed"}
    assert testing.findings_of(notice.TYPE, good) == ()
    (fault,) = testing.findings_of(notice.TYPE, {**good, "page": "hello"})
    assert fault.startswith("params.page: ")
    assert "the page must contain {text}" in fault


def test_the_schema_describes_the_parameters():
    properties = notice.TYPE.params_schema()["properties"]
    assert properties["port"]["description"] == "The port on which the page is served."
