"""The integration tests use real processes and sockets. No process may outlive the test file that started it.

A process is recognised by a marker in its environment, which its children inherit. A process with an environment of
its own is recognised by the run's temporary directory in its environment, command line or working directory.
"""

import contextlib
import os
import pathlib
import signal
import uuid
from collections.abc import Iterator

import pytest

from tests import conftest
from tests.support import conditions, installation

MARK = "TIERCAST_TEST_RUN"
STOPS_WITHIN_S = 60.0


def traces(process: pathlib.Path) -> bytes:
    """Return the environment, command line and working directory of a process, or nothing if it has exited."""
    try:
        texts = [(process / name).read_bytes() for name in ("environ", "cmdline")]
        return b"\0".join([*texts, os.fsencode((process / "cwd").readlink())])
    except OSError:
        return b""


def running(*words: bytes) -> dict[int, str]:
    """Return the command line, by PID, of every other process whose traces contain one of the words."""
    found = {}
    for process in pathlib.Path("/proc").glob("[0-9]*"):
        seen = traces(process)
        if int(process.name) != os.getpid() and any(word in seen for word in words):
            found[int(process.name)] = command_line(process)
    return found


def command_line(process: pathlib.Path) -> str:
    try:
        return (process / "cmdline").read_bytes().replace(b"\0", b" ").decode(errors="replace").strip()
    except OSError:
        return "(gone)"


def left_after(seconds: float, *words: bytes) -> dict[int, str]:
    with contextlib.suppress(conditions.NotReachedError):
        conditions.until(lambda: not running(*words), within_s=seconds, pause_s=0.05)
        return {}
    return running(*words)


@pytest.fixture(scope="module", autouse=True)
def selected_installation(request: pytest.FixtureRequest) -> Iterator[None]:
    """Run the clusters of a file from the selected installation. The files of `make test` always use pip's."""
    with pytest.MonkeyPatch.context() as patch, installation.used_by_clusters():
        if request.path.name in conftest.ON_LOOPBACK:
            patch.setenv(installation.VARIABLE, "pip")
        yield


@pytest.fixture(scope="module", autouse=True)
def nothing_left_running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Fail the last test of a file that leaves a process behind, and kill that process."""
    word = uuid.uuid4().hex
    os.environ[MARK] = word
    yield
    del os.environ[MARK]
    left = left_after(STOPS_WITHIN_S, word.encode(), os.fsencode(f"{tmp_path_factory.getbasetemp()}/"))
    for pid in left:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    assert not left
