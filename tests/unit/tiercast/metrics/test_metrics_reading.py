"""Which requests are found in a program's metrics, and how a bad response is limited."""

import contextlib
import pathlib
import socket
import subprocess
import sys
import threading
import types

import pytest

from tests.support import conditions, idle_time
from tiercast import errors
from tiercast.metrics import comparison, fetching, parsing

EXPORTERS = pathlib.Path(__file__).with_name("exporters")
"""The lines about HTTP, without buckets, that real exporters have served with their default options after 7 requests
for /, 3 failed ones for /fail, 5 for /health and one for /metrics.
"""
OK = b"HTTP/1.0 200 OK\r\n\r\n"
PAGE = b'http_request_duration_seconds_count{code="500"} 4\nhttp_request_duration_seconds_sum 2\n'
TOTALS = comparison.Traffic(4, 4, 4, 2)


@contextlib.contextmanager
def serving(*parts, pause_s=0.0):
    """Answer one request with these bytes."""
    has_ended = threading.Event()

    def answer():
        with contextlib.suppress(OSError), listener.accept()[0] as connection:
            connection.recv(4096)
            for part in parts:
                connection.sendall(part)
                has_ended.wait(pause_s)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        (thread := threading.Thread(target=answer)).start()
        yield fetching.Endpoint(*listener.getsockname(), probe_paths=("/health?full=1",))
        has_ended.set()
        thread.join()


def read(*parts):
    with serving(*parts) as endpoint:
        return fetching.read(endpoint, 15)


@pytest.mark.parametrize(
    ("name", "requests", "spent_s"),
    [
        ("express-prom-bundle", 15, 0.0698),  # without a label for the path, the probes count too
        ("express-prometheus-middleware", 10, 0.0089),
        ("opentelemetry", 10, 0.042),
        ("opentelemetry-stable", 10, 0.0352),
        ("opentelemetry-node", 16, 0.0299),
        ("prometheus-fastapi-instrumentator", 10, 0.008),
        ("prometheus-flask-exporter", 10, 0.031),
    ],
)
def test_the_default_output_of_an_exporter_gives_requests_errors_and_durations(name, requests, spent_s):
    reading = read(OK, (EXPORTERS / f"{name}.txt").read_bytes())
    assert reading == comparison.Reading(pytest.approx((requests, 3, requests, spent_s), abs=0.0001))


def test_metrics_without_durations_give_the_errors_and_name_the_gap():
    reading = read(OK, (EXPORTERS / "haproxy.txt").read_bytes())
    assert reading.totals == (16, 3, 0, 0)
    assert "durations" in reading.problem


@pytest.mark.parametrize("end", ["} ", ",} "])  # Micrometer has written a final comma until version 1.13
def test_the_names_of_spring_are_read_without_its_other_timers(end):
    series = [("200", "/orders/{id}", 9.0, 0.9), ("503", "/orders/{id}", 1.0, 2.1), ("503", "/health", 5.0, 1.0)]
    lines = ["http_server_requests_active_seconds_count 7", 'http_client_requests_seconds_count{status="500"} 7']
    for status, uri, count, sum_s in series:
        labels = f'{{exception="none",method="GET",status="{status}",uri="{uri}"{end}'
        values = {"count": count, "sum": sum_s, "max": 99}
        lines += (f"http_server_requests_seconds_{kind}{labels}{value}" for kind, value in values.items())
    assert read(OK, "\r\n".join(lines).encode()) == comparison.Reading((10, 1, 10, 3))


def test_a_declared_metric_without_samples_means_no_request():
    assert read(OK, b"# TYPE http_request_duration_seconds histogram\n") == comparison.Reading(comparison.Traffic())


@pytest.mark.parametrize(
    "response",
    [
        b"",
        b"SSH-2.0-OpenSSH\r\n",
        b"HTTP/1.0 404 Not Found\r\n\r\n" + PAGE,
        b"HTTP/1.0 200 OK\r\nContent-Length: 999\r\n\r\n" + PAGE,
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nfff\r\n" + PAGE,
        OK + b"<html>password</html>",
        OK + bytes(range(256)),
        OK + b'http_requests_total{code="password} 1\n',
        OK + b'http_requests_total{code="500"}\n',
        *(OK + b'http_requests_total{code="500"} %s\n' % one for one in (b"NaN", b"+Inf", b"-1", b"9" * 400)),
        OK + b'http_requests_total{code="500",path="%s"} 1\n' % (b"a" * 200_000),
    ],
    ids=lambda response: repr(response[:70]),
)
def test_a_bad_response_is_not_known_and_is_not_quoted(response):
    reading = read(response)
    assert reading.totals is None
    assert reading.problem
    assert "password" not in reading.problem


def test_a_closed_port_is_not_known():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        assert fetching.read(fetching.Endpoint(*unused.getsockname())).totals is None


def test_neither_a_redirect_nor_a_proxy_gets_a_request(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as other:
        url = f"http://127.0.0.1:{other.getsockname()[1]}/"
        monkeypatch.setenv("http_proxy", url)
        monkeypatch.delenv("no_proxy", raising=False)
        assert read(f"HTTP/1.0 302 Found\r\nLocation: {url}\r\n\r\n".encode()).totals is None
        other.setblocking(False)
        with pytest.raises(BlockingIOError):
            other.accept()


def test_only_the_lines_about_requests_of_a_large_response_are_parsed():
    filler = b'http_request_duration_seconds_bucket{code="200",le="0.5"} 1\n' * 90_000
    assert len(filler) > 5 * 2**20
    assert read(OK, filler, PAGE, filler).totals == TOTALS


def test_a_line_may_be_split_at_any_byte():
    assert parsing.total(parsing.select_lines(bytes([one]) for one in PAGE)).totals == TOTALS


def test_a_response_above_a_limit_is_not_known(monkeypatch):
    assert "too large" in read(OK, PAGE, *[b"#" * 2**20] * 17).problem
    monkeypatch.setattr(parsing, "SAMPLES", 10)
    assert "too many" in read(OK, PAGE * 6).problem


@pytest.mark.parametrize("start", [b"HTTP/1.0 200 OK\r\nServer: ", OK + PAGE])
def test_a_response_that_trickles_ends_at_the_time_limit(start):
    with serving(start, *[b"#"] * 1000, pause_s=0.02) as endpoint, idle_time.at_most(2):
        assert "longer than" in fetching.read(endpoint, 0.1).problem


def test_the_background_reader_does_not_wait_for_the_response():
    with serving(OK, PAGE, pause_s=10) as endpoint:
        reader = fetching.BackgroundReader(endpoint)
        with idle_time.at_most(1):
            assert reader.poll(0) is None
    assert conditions.until(lambda: reader.poll(0)).reading.totals == TOTALS


def test_the_path_of_a_url_defaults_to_metrics():
    assert fetching.parse_url("http://[::1]:8080", "--metrics") == ("::1", 8080, "/metrics", ())
    assert fetching.parse_url("http://localhost/a?b=1", "--metrics") == ("localhost", 80, "/a?b=1", ())


@pytest.mark.parametrize(
    "url",
    ["", "8080", "localhost:8080", "https://a/", "http://a:x/", "http://a:0", "http://a/b c", "http://a:secret@b"],
)
def test_an_unusable_url_is_a_usage_error(url):
    with pytest.raises(errors.UsageError) as raised:
        fetching.parse_url(url, "--metrics")
    assert "secret" not in raised.value.message


def test_the_parser_is_loaded_only_by_a_reading():
    script = (
        "import sys, tiercast.metrics.experiment, tiercast.metrics.fetching; print('prometheus_client' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", script], text=True) == "False\n"


def test_the_parser_lets_other_threads_run_after_every_few_lines(monkeypatch):
    pauses = []
    monkeypatch.setattr(parsing, "time", types.SimpleNamespace(sleep=pauses.append))
    parsing.total([b'http_requests_total{code="200"} 1'] * (5 * parsing.LINES_AT_ONCE))
    assert pauses == [0] * 5
