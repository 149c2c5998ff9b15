"""What `pip install` brings is all that a new user needs: the wheel in an environment of its own, outside of any
checkout.
"""

import os
import pathlib
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
import venv
from collections.abc import Iterator

import pytest

from bench.demo import cleanup
from tests.support import cli_process
from tests.tidy import tree

pytestmark = [pytest.mark.integration, pytest.mark.system]  # in CI, .ci/fresh runs the demo from a wheel
EXAMPLES = sorted(path for path in (tree.ROOT / "examples").iterdir() if path.is_file())
TOUR = re.compile(r"^```sh\n(.*?)^```", re.MULTILINE | re.DOTALL)
TOUR_S = 400.0
TOUR_ENVIRONMENT = {"TERM": "dumb", "BROWSER": "true", "no_proxy": "*"}
AGAIN = """set -eu
tiercast() { until command tiercast "$@"; do [ $? = 8 ] || return 1; done; }
"""
"""A person says a command again where a server has not begun to answer: on a busy machine that takes a while."""
TYPED = {
    "good morning": "\n",
    "[y/N] ": "y\n",
}
"""What the commands of the tour ask or show, and what a person then types."""
TYPED_PROGRAM = """
from typing import assert_type
import tiercast
from tiercast import aio, errors

async def main(client: tiercast.Client) -> None:
    try:
        assert_type(client.get_prefix("a")[0].data, bytes)
        assert_type(next(client.watch("a")).events[0].item.key, str)
        assert_type(client.txn().responses[0].deleted, int)
        assert_type(client.status().version.revision, int)
        assert_type(tiercast.Local().read("a").age_s, float)
        assert_type(await aio.Client().get("a"), tiercast.Item | None)
    except tiercast.ConflictError as error:
        assert_type(error.hint, str)
        assert_type(error, errors.ConflictError)
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> pathlib.Path:
    """Programs of an environment that has the wheel, and what it depends on from this one."""
    base = tmp_path_factory.mktemp("wheel")
    build = [sys.executable, "-m", "hatchling", "build", "--target", "wheel", "--directory", str(base)]
    subprocess.run(build, cwd=tree.ROOT, capture_output=True, check=True)
    [wheel] = base.glob("*.whl")
    venv.create(base / "own", symlinks=True)
    python = base / "own" / "bin" / "python"
    pip = [
        sys.executable,
        "-m",
        "pip",
        "--python",
        str(python),
        "install",
        "--quiet",
        "--no-index",
        "--no-deps",
    ]
    subprocess.run([*pip, str(wheel)], check=True)
    [packages] = (base / "own").glob("lib/python*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib") + "\n", encoding="utf-8")
    return python.parent


@pytest.fixture
def short() -> Iterator[pathlib.Path]:
    """Sockets lie below it, and their paths are bounded; nothing that was started there outlives the test."""
    made = pathlib.Path(tempfile.mkdtemp(prefix="tc-"))
    yield made
    cleanup.sweep(made)
    shutil.rmtree(made, ignore_errors=True)


def ran(installed: pathlib.Path, *words: str) -> str:
    """What a program of the environment prints."""
    command = [str(installed / words[0]), *words[1:]]
    return subprocess.run(command, cwd=installed, stdout=subprocess.PIPE, text=True, check=True).stdout


def test_the_wheel_holds_every_example_and_prints_it(installed: pathlib.Path) -> None:
    assert len(EXAMPLES) >= 3
    listed = ran(installed, "tiercast", "example")
    for path in EXAMPLES:
        name = path.stem.replace("_", "-")
        assert name in listed
        assert ran(installed, "tiercast", "example", name) == path.read_text(encoding="utf-8")


def test_a_type_checker_sees_the_types_of_the_python_client(installed: pathlib.Path) -> None:
    (installed / "program.py").write_text(TYPED_PROGRAM, encoding="utf-8")
    options = [
        "--strict",
        "--cache-dir=/dev/null",
        f"--python-executable={installed / 'python'}",
    ]
    command = [sys.executable, "-m", "mypy", *options, "program.py"]
    result = subprocess.run(command, cwd=installed, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_the_wheel_holds_no_benchmark_results(installed: pathlib.Path) -> None:
    package = pathlib.Path(ran(installed, "python", "-c", "import bench; print(bench.__path__[0])").strip())
    assert (package / "demo").is_dir()
    assert not (package / "results").exists()


def test_the_demo_of_the_wheel_has_its_document_there(installed: pathlib.Path) -> None:
    reported = ran(installed, "python", "-c", "from bench.demo import addresses; print(addresses.document())")
    found = pathlib.Path(reported.strip())
    assert found.is_relative_to(installed.parent)
    assert found.read_bytes() == (tree.ROOT / "examples" / "two-sites.yaml").read_bytes()


@pytest.mark.timeout(480)
@pytest.mark.skipif(not shutil.which("curl"), reason="needs curl")
def test_the_readme_and_the_tour_work_outside_of_a_checkout(installed: pathlib.Path, short: pathlib.Path) -> None:
    pages = [(tree.ROOT / page).read_text(encoding="utf-8") for page in ("README.md", "docs/tutorial.md")]
    assert "```\ntiercast dev -- bash\n```" in pages[1]
    # A person stops the watch only after it has shown the change.
    blocks = [block.replace("kill $!", "read -r; kill $!") for page in pages for block in TOUR.findall(page)]
    assert len(blocks) > 8
    script = short / "tour.sh"
    script.write_text(AGAIN + "".join(blocks).replace("/tmp/tour", f"{short}/tour"), encoding="utf-8")
    screen = cli_process.Screen()
    running = subprocess.Popen(
        [installed / "tiercast", "dev", "--no-discovery", "--", "bash", script],
        cwd=short,
        env={**os.environ, "PATH": f"{installed}:{os.environ['PATH']}", **TOUR_ENVIRONMENT},
        stdin=screen.theirs,
        stdout=screen.theirs,
        stderr=screen.theirs,
        text=True,
        start_new_session=True,
    )
    os.close(screen.theirs)
    with cli_process.ended(running):
        seen = typed_through(screen, running)
    screen.close()
    assert running.returncode == 0, seen  # includes `status --exit-code`, so everything has converged
    assert re.findall(r"^(.*) from n1 at north\s*$", seen, re.MULTILINE) == ["Hello", "Good morning", "Hello"]
    assert "parked" in seen
    assert "hello at store revision" in seen
    first, second = re.findall(r"^start (\d+)\s+^(?:.* is locked; .*\s+)?end\s*$", seen, re.MULTILINE)
    assert int(first) < int(second)
    assert "the report is done" in seen
    assert re.search(r"^the schema has rejected the value\s+^20\s*$", seen, re.MULTILINE)
    assert '"server":"n1","site":"north","sync":"converged"' in seen
    assert "rollback to revision 2" in seen
    assert not (short / "tour").exists()


def typed_through(screen: cli_process.Screen, running: subprocess.Popen[str]) -> str:
    """Answer every question until the script ends; all that it showed."""
    reported, ends = "", time.monotonic() + TOUR_S
    while running.poll() is None:
        assert time.monotonic() < ends, f"the tour has not ended:\n{reported}{screen.seen}"
        for question, answer in TYPED.items():
            if screen.shows(question):
                reported, screen.seen = reported + screen.seen, ""
                screen.type(answer)
        time.sleep(0.02)
    screen.shows("")
    return reported + screen.seen
