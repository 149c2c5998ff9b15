"""A running system of the released version takes this one server by server, and goes back."""

import pathlib
import subprocess
import sys

import pytest

from tests.released import releases
from tests.support import installation, released_program

pytestmark = [pytest.mark.integration, pytest.mark.timeout(480)]
ROOT = pathlib.Path(__file__).parents[3]


@pytest.mark.system
def test_a_running_system_is_upgraded_server_by_server(tmp_path: pathlib.Path) -> None:
    try:
        old = released_program.install(tmp_path, releases.PREVIOUS.commit)
    except LookupError as shallow:
        pytest.skip(str(shallow))
    new = installation.command()
    words = [sys.executable, "-m", "tests.released.rolling", str(old), str(new), "--brief"]
    ran = subprocess.run(words, cwd=ROOT, capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
