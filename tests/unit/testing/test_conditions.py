"""What tests wait on holds when they go on."""

import pathlib
import socket
import subprocess
import sys

from tests.support import conditions
from tiercast_core.host import procfs

COUNTS = "import itertools, sys\nfor n in itertools.count(): print(n, flush=True)"


def test_a_program_that_was_stopped_says_nothing_more_until_it_goes_on(tmp_path: pathlib.Path) -> None:
    out = tmp_path / "out"
    with out.open("wb") as sink, subprocess.Popen([sys.executable, "-c", COUNTS], stdout=sink) as running:
        try:
            with conditions.frozen(running.pid):
                held = procfs.stat(running.pid)
                sizes = {out.stat().st_size for _ in range(1000)}
            assert held is not None
            assert len(sizes) == 1
            while out.stat().st_size in sizes:
                pass
        finally:
            running.kill()


def test_a_socket_listens_from_its_listen_on_and_not_from_its_file_on(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "a socket"
    assert not conditions.listens(path)
    with socket.socket(socket.AF_UNIX) as made:
        made.bind(str(path))
        assert path.exists()
        assert not conditions.listens(path)
        made.listen()
        assert conditions.listens(path)
