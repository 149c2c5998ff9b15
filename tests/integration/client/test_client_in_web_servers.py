"""The Python clients in the workers of real uWSGI and gunicorn."""

import contextlib
import http.client
import json
import os
import signal
import socket
import subprocess
import sys

import pytest

from tests.support import conditions, other_python, small_client
from tiercast import testing

APPLICATION = "tests.support.wsgi_application:application"
UWSGI = ["uwsgi_python3", "--master", "--processes=2", "--need-app", "--module", APPLICATION]
GUNICORN = [sys.executable, "-m", "gunicorn", "--workers=2", "--timeout=0", "--no-control-socket", APPLICATION]


@pytest.fixture(scope="module", autouse=True)
def _server():
    with testing.server():
        yield


@pytest.fixture
def run_workers(tmp_path):
    """Return a function that starts a web server, and returns the results of one request to each of its workers."""

    def run(command, listen_option, *packages):
        path = ":".join(map(str, (small_client.CHECKOUT, *packages)))
        variables = os.environ | {"PREFIX": tmp_path.name, "PYTHONPATH": path}
        with socket.create_server(("127.0.0.1", 0)) as listener:
            address, descriptor = listener.getsockname(), listener.fileno()
            command = [*command, f"{listen_option}=fd://{descriptor}"]
            server = subprocess.Popen(
                command, stdin=subprocess.DEVNULL, env=variables, pass_fds=[descriptor], start_new_session=True
            )
        try:
            first = request(address)
            conditions.stopped([first["pid"]])
            return first, request(address)
        finally:
            os.killpg(server.pid, signal.SIGKILL)
            server.wait()

    return run


def request(address):
    with contextlib.closing(http.client.HTTPConnection(*address, timeout=2 * conditions.EFFECT_S)) as connection:
        connection.request("GET", "/")
        result = json.loads(connection.getresponse().read())
    assert "error" not in result, result["error"]
    return result


def check_one_winner(results, *, is_preloaded):
    assert [(one["has_won"], one["was_forked"]) for one in results] == [(True, is_preloaded), (False, is_preloaded)]


@pytest.mark.uwsgi
@pytest.mark.parametrize("option", ["", "--lazy-apps", "--enable-threads", "--threads=2"])
def test_one_worker_of_uwsgi_wins_a_transaction_and_missing_threads_are_logged(run_workers, option):
    packages = other_python.folder_with("msgspec", other_python.SYSTEM_VERSION)  # uWSGI embeds the system's Python
    results = run_workers([*UWSGI, *option.split()], "--http-socket", packages)
    check_one_winner(results, is_preloaded=option != "--lazy-apps")
    for result in results:
        assert ["--enable-threads" in one for one in result["warnings"]] == ([] if "threads" in option else [True] * 2)


@pytest.mark.parametrize("worker", ["sync", "gthread", "gevent"])
@pytest.mark.parametrize("option", ["", "--preload"])
def test_one_worker_of_gunicorn_wins_a_transaction(run_workers, worker, option):
    results = run_workers([*GUNICORN, f"--worker-class={worker}", *option.split()], "--bind")
    check_one_winner(results, is_preloaded=bool(option))
    assert not any(result["warnings"] for result in results)
