"""A release installs itself with nothing but Python, and its launcher always ends on a version that works."""

import json
import subprocess

import pytest

from coordinator.artifacts import archives, content, manifest, release, store
from coordinator.support import syscalls
from distribution import wheels
from nodeagent.installer import launcher
from tests.support import release_builds, small_releases

ENDS_TRIAL = 'STATE.write_text(json.dumps({"current": VERSION})); print(VERSION)'


def run(*words):
    return subprocess.run(list(map(str, words)), capture_output=True, text=True, check=False)


def install(program, prefix, *options):
    return run(release_builds.PYTHON, "-I", program, "--prefix", prefix, "--dir", prefix / "data", *options)


def test_an_archive_installs_and_repairs_itself_and_stays_the_same_artifact(tmp_path, monkeypatch):
    monkeypatch.setattr(syscalls, "syncfs", lambda _path: None)
    path, prefix = small_releases.packed(tmp_path, "1.0"), tmp_path / "opt"
    assert install(path, prefix).returncode == 0
    next(prefix.glob("versions/1.0/release/lib/any/coordinator/cli/start.py")).unlink()
    assert install(path, prefix).returncode == 0
    assert run(prefix / "bin" / "tiercast", "version").stdout == "1.0\n"
    (scratch := tmp_path / "scratch").mkdir()
    uploaded, _ = release.in_archive(archives.read(path, scratch))
    artifacts = store.Store(tmp_path / "store")
    content.import_release(artifacts, prefix / "versions" / "1.0" / "release")
    assert artifacts.has(manifest.digest(manifest.encode(uploaded.entries)))


def test_a_damaged_archive_installs_nothing(tmp_path):
    path, prefix = small_releases.packed(tmp_path, "1.0"), tmp_path / "opt"
    data = bytearray(path.read_bytes())
    data[2000] ^= 1
    path.write_bytes(data)
    done = install(path, prefix)
    assert (done.returncode, "is damaged" in done.stderr) == (1, True)
    assert not list(prefix.glob("versions/*"))


def test_another_machine_is_rejected_before_anything_changes(tmp_path):
    folder = small_releases.folder(tmp_path, "1.0", platform=wheels.Platform("riscv64", "3.12"))
    done = install(folder / "install.py", tmp_path / "opt")
    assert (done.returncode, "riscv64" in done.stderr, (tmp_path / "opt").exists()) == (1, True, False)


def on_trial(directory, code, **trial):
    """Return an installation whose agent of version 1.0 has just asked for version 2.0, which runs `code`."""
    prefix = directory / "opt"
    install(small_releases.folder(directory, "1.0") / "install.py", prefix)
    install(small_releases.folder(directory, "2.0", code) / "install.py", prefix, "--stage")
    state = {"current": "2.0", "previous": "1.0", "trial": {"needs": 0, **trial}}
    (prefix / launcher.STATE).write_text(json.dumps(state))
    return prefix


@pytest.mark.parametrize(
    ("code", "starts", "version", "cause"),
    [
        (ENDS_TRIAL, launcher.STARTS - 1, "2.0", ""),
        (ENDS_TRIAL, launcher.STARTS, "1.0", "interrupted"),
        (
            'sys.exit("error: the ledger is unreadable\\n  hint: repair it")',
            0,
            "1.0",
            "the ledger is unreadable",
        ),
        ("os.kill(os.getpid(), 9)", 0, "1.0", "signal 9"),
        ("pass", 0, "1.0", "status 0"),
    ],
)
def test_the_launcher_keeps_a_new_version_only_if_that_ends_its_trial(tmp_path, code, starts, version, cause):
    prefix = on_trial(tmp_path, code, starts=starts)
    assert run(prefix / "bin" / "tiercast", "server", "run").stdout == f"{version}\n"
    state = launcher.read(prefix)
    assert (state["current"], "failure" in state) == (version, bool(cause))
    assert cause in state.get("failure", {}).get("cause", "")


def test_the_launcher_ends_a_new_version_that_hangs(tmp_path):
    prefix = on_trial(tmp_path, "import signal; signal.pause()")
    command = prefix / "bin" / "tiercast"
    command.write_text(command.read_text().replace("START_S = 60.0", "START_S = 0.0"))
    assert run(command, "server", "run").stdout == "1.0\n"


@pytest.mark.parametrize("state", [b"", b'{"current": "3.0"}', b"[]"])
def test_a_damaged_state_leads_to_the_installed_version(tmp_path, state):
    for version in ("1.0", "2.0"):
        (tmp_path / "versions" / version).mkdir(parents=True)
        (tmp_path / "versions" / version / "pyvenv.cfg").touch()
    (tmp_path / launcher.INSTALLED).write_text("1.0")
    (tmp_path / launcher.STATE).write_bytes(state)
    assert launcher.read(tmp_path) == {"current": "1.0"}
