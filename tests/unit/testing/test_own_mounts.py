import pathlib
import subprocess
import sys

import pytest

MOUNT_AND_DIE = """
import os, pathlib, signal, subprocess, sys
from tests.support import own_mounts
own_mounts.enter()
subprocess.run(["mount", "-t", "tmpfs", "none", sys.argv[1]], check=True)
print(pathlib.Path(sys.argv[1]).is_mount(), flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


@pytest.mark.root
def test_a_killed_run_leaves_nothing_mounted(tmp_path):
    root = pathlib.Path(__file__).parents[3]
    run = subprocess.run([sys.executable, "-c", MOUNT_AND_DIE, tmp_path], cwd=root, capture_output=True, check=False)
    assert run.stdout == b"True\n"
    assert not tmp_path.is_mount()
