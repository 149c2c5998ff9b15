"""`tiercast demo`, as a person runs it: it shows what it promises, and leaves nothing however it ends."""

import os
import pathlib
import re
import signal
import socket
import subprocess
from collections.abc import Iterator

import pytest

from bench.demo import cleanup
from tests.support import installation
from tests.tidy import tree

pytestmark = pytest.mark.timeout(600)
ENDS_S = 400
CLOSING = re.compile(r"converged: revision 5, 2 sites, 6 servers, 16 roles, \d+ ms \(6/6 servers ready\)")


@pytest.fixture
def temporary(tmp_path: pathlib.Path) -> Iterator[pathlib.Path]:
    """Where the demo makes its directory; nothing may be left in it, and nothing may run from there."""
    yield tmp_path
    running = cleanup.belonging(tmp_path)
    cleanup.sweep(tmp_path)  # they would hold the ports that the next demo needs
    assert running == []
    assert [path.name for path in tmp_path.iterdir()] == []


def started(temporary: pathlib.Path, *words: str) -> subprocess.Popen[str]:
    return subprocess.Popen(
        [str(installation.command()), "demo", *words],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**os.environ, "TMPDIR": str(temporary), "PYTHONUNBUFFERED": "1"},
        start_new_session=True,
    )


def read_until(running: subprocess.Popen[str], word: str) -> str:
    """What it has printed when a line with the word comes."""
    assert running.stdout is not None
    text = ""
    for line in running.stdout:
        text += line
        if word in line:
            return text
    raise AssertionError(f"{word!r} never came:\n{text}")


def run(temporary: pathlib.Path, *words: str) -> tuple[int, str]:
    running = started(temporary, *words)
    out, _ = running.communicate(timeout=ENDS_S)
    return running.returncode, out


def test_ctrl_c_in_the_middle_leaves_nothing(temporary: pathlib.Path) -> None:
    """One server runs, and five commands join others to it."""
    running = started(temporary)
    read_until(running, " 2. ")
    os.killpg(running.pid, signal.SIGINT)
    out, _ = running.communicate(timeout=ENDS_S)
    assert running.returncode == 130, out


@pytest.mark.system
def test_the_demo_shows_every_step_prints_the_commands_and_stops_cleanly(temporary: pathlib.Path) -> None:
    running = started(temporary, "--keep")
    text = read_until(running, "curl ")
    assert "n2 has caught up with the price 12" in text
    assert re.search(r"stage 1 of 1: rejected by shop on .*pool_size must be below 100\n *went back", text), text
    excerpt = (tree.ROOT / "README.md").read_text(encoding="utf-8").split("```")[1].removeprefix("text\n")
    assert "stage 1 of 2: rejected by shop on n2: pool_size must be below 100" in excerpt
    assert excerpt in text, text
    context = re.search(r"export TIERCAST_CONTEXT_FILE=(\S+)", text)
    assert context is not None, text
    command = str(installation.command())
    environment = {**os.environ, "TIERCAST_CONTEXT_FILE": context[1]}
    looked = subprocess.run(
        [command, "status"], env=environment, capture_output=True, text=True, check=False, timeout=ENDS_S
    )
    assert looked.returncode == 0, looked.stderr
    assert "converged" in looked.stdout
    with subprocess.Popen(["sleep", "600"], env=environment) as users_own:
        running.send_signal(signal.SIGINT)
        out, _ = running.communicate(timeout=ENDS_S)
        users_own.terminate()
    assert users_own.returncode == -signal.SIGTERM
    assert running.returncode == 0, out
    assert CLOSING.fullmatch(out.splitlines()[-1]), out


def test_a_port_that_is_taken_is_named_before_anything_starts(temporary: pathlib.Path) -> None:
    with socket.create_server(("127.0.20.3", 8082)):
        code, out = run(temporary)
    assert code == 10, out
    assert "127.0.20.3:8082 (address already in use" in out
    assert " 1. " not in out


@pytest.mark.system
def test_a_step_that_fails_shows_the_logs_and_leaves_nothing(temporary: pathlib.Path) -> None:
    running = started(temporary)
    read_until(running, " 1. ")  # it has looked at the ports by now, and needs this one in its third step
    with socket.create_server(("127.0.10.3", 9003), reuse_port=False):
        out, _ = running.communicate(timeout=ENDS_S)
    assert running.returncode == 1, out
    assert "failed: " in out
    assert "--- last lines of " in out
