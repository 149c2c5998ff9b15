"""The network checks of `kv exec --ready`, and the port of `--ready-port`, which serves as the program here."""

import socket

import pytest

from bench import ports
from tiercast import errors
from tiercast_cli.keys.settings import program_checks, ready_port


@pytest.fixture
def port():
    return ports.free("")


def run(text):
    return program_checks.parse_option(text, "").run({}, lambda: False)


@pytest.mark.parametrize("url", ["http://localhost:{}/health?full=1", "HTTP://127.0.0.1:{}\r", "http://:{}/"])
def test_a_url_passes_only_with_a_good_status(port, url, monkeypatch):
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    with ready_port.serving(port) as readiness:
        assert run(url.format(port)) == "got the status 503"
        readiness.set()
        assert run(url.format(port)) == ""


@pytest.mark.parametrize("text", ["tcp:{}", "tcp:127.0.0.1:{}", "tcp://localhost:{}"])
def test_a_port_passes_only_while_it_accepts_connections(port, text):
    with socket.create_server(("127.0.0.1", port)):
        assert run(text.format(port)) == ""
    assert run(text.format(port)).startswith(f"got no response from port {port}")


def test_a_program_that_hangs_fails_the_check(port, monkeypatch):
    monkeypatch.setattr(program_checks, "CHECK_S", 0.05)
    with socket.create_server(("127.0.0.1", port)):
        assert run(f"http://localhost:{port}/") == "did not finish within 0.05 s"


@pytest.mark.parametrize(
    "text",
    ["tcp:", "tcp:0", "tcp:70000", "tcp:web", "tcp:80/a", "ftp://a/", "http://a:hidden@b/", "http://a/b c", "a:80/b"],
)
def test_an_unusable_check_is_rejected_without_its_password(text):
    with pytest.raises(errors.UsageError) as caught:
        program_checks.parse_option(text, "")
    assert "hidden" not in str(caught.value)


@pytest.mark.parametrize(("method", "status"), [("GET", b"503 Service Unavailable"), ("PUT", b"501 Not Implemented")])
def test_the_ready_port_sends_only_a_status_and_is_not_blocked_by_a_silent_client(port, method, status):
    address = ("127.0.0.1", port)
    with ready_port.serving(port), socket.create_connection(address), socket.create_connection(address) as client:
        client.sendall(f"{method} /any HTTP/1.1\r\n\r\n".encode())
        with client.makefile("rb") as response:
            assert response.read() == b"HTTP/1.0 " + status + b"\r\nContent-Length: 0\r\n\r\n"


def test_a_ready_port_that_is_taken_is_an_error(port):
    with ready_port.serving(port), pytest.raises(errors.UsageError), ready_port.serving(port):
        pass
