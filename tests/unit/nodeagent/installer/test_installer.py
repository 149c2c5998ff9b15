"""A release installs itself with nothing but Python, and its launcher always ends on a version that works."""

import ast
import json
import os
import socket
import subprocess

import pytest

from distribution import archive, interpreter, pins, wheels
from nodeagent.installer import launcher
from nodeagent.servershell.upgrades import installation
from tests.support import release_builds, small_releases
from tiercast import errors
from tiercast_core.artifacts import archives, content, manifest, release, store
from tiercast_core.support import syscalls

ENDS_PROBATION = 'STATE.write_text(json.dumps({"current": VERSION})); print(VERSION)'


def run(*words):
    return subprocess.run(list(map(str, words)), capture_output=True, text=True, check=False)


def install(program, prefix, *options):
    return run(release_builds.PYTHON, "-I", program, "--prefix", prefix, "--dir", prefix / "data", *options)


def test_an_archive_installs_and_repairs_itself_and_stays_the_same_artifact(tmp_path, monkeypatch):
    monkeypatch.setattr(syscalls, "syncfs", lambda _path: None)
    path, prefix = small_releases.packed(tmp_path, "1.0"), tmp_path / "opt"
    assert install(path, prefix).returncode == 0
    next(prefix.glob("versions/1.0/release/lib/any/tiercast_cli/start.py")).unlink()
    assert install(path, prefix).returncode == 0
    assert run(prefix / "bin" / "tiercast", "version").stdout == "1.0\n"
    (scratch := tmp_path / "scratch").mkdir()
    uploaded, _ = release.load_from_archive(archives.unpack(path, scratch))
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


@pytest.mark.parametrize("share", [0.01, 0.3, 0.6, 0.9, 0.9999])
def test_a_truncated_archive_says_so(tmp_path, share):
    path = small_releases.packed(tmp_path, "1.0", padding_bytes=500_000)
    os.truncate(path, int(path.stat().st_size * share))
    done = install(path, tmp_path / "opt")
    assert (done.returncode, done.stderr) == (1, f"error: {path} is truncated; copy it again\n")


def test_the_scripts_of_a_release_have_the_syntax_of_the_oldest_python_that_installs_it():
    oldest = tuple(map(int, archive.INSTALLING_PYTHONS[0].split(".")))
    for name in (*archive.SCRIPTS, "from_archive.py"):
        assert ast.parse((archive._INSTALLER / name).read_text(), feature_version=oldest).body
    for module in (release_builds.CHECKOUT / "tiercast/connection/portable").glob("*.py"):
        assert ast.parse(module.read_text(), feature_version=oldest).body


def test_the_local_client_is_installed_at_a_path_without_a_version(tmp_path):
    install(small_releases.folder(tmp_path, "1.0") / "install.py", tmp_path / "opt")
    program = "import tiercast; print(tiercast.Local('/srv').path)"
    done = run("env", "-C", tmp_path, f"PYTHONPATH={tmp_path}/opt/lib", release_builds.PYTHON, "-S", "-c", program)
    assert done.stdout == "/srv/run/view.sock\n"
    program = "import tiercast; tiercast.Local('/srv').settings('shop/', dict, cache='shop.cache')"
    command = ["env", "-C", tmp_path, f"PYTHONPATH={tmp_path}/opt/lib", release_builds.PYTHON, "-S", "-c", program]
    last_line = subprocess.run(command, capture_output=True, text=True, check=False).stderr.splitlines()[-1]
    assert "UsageError: `Local.settings` needs the package tiercast-client" in last_line


def test_the_python_settings_of_a_calling_program_do_not_break_the_command(tmp_path):
    install(small_releases.folder(tmp_path, "1.0") / "install.py", tmp_path / "opt")
    (tmp_path / "coordinator.py").write_text("raise SystemExit(3)")
    for variable in ("PYTHONPATH", "PYTHONHOME"):
        assert run("env", f"{variable}={tmp_path}", tmp_path / "opt/bin/tiercast", "version").stdout == "1.0\n"


def test_every_wheel_of_every_platform_is_pinned():
    for platform in (wheels.Platform(one, python) for one in wheels.ARCHITECTURES for python in wheels.PYTHONS):
        needed = wheels.needed(release_builds.CHECKOUT, platform)
        assert wheels.best(pins.read(wheels.LOCK), platform, needed).keys() == needed.keys(), "run `make lock`"


def test_a_cached_wheel_with_another_digest_is_rejected(tmp_path):
    for name in pins.read(wheels.LOCK):
        (tmp_path / name).write_text("something else")
    with pytest.raises(SystemExit, match="does not have the digest"):
        wheels.fetch(release_builds.CHECKOUT, tmp_path, [release_builds.PLATFORM])


def test_a_downloaded_python_with_another_digest_is_rejected_and_not_cached(tmp_path, monkeypatch):
    async def download(_package, path):
        path.write_text("something else")

    monkeypatch.setattr(interpreter, "_download", download)
    with pytest.raises(SystemExit, match="does not have the digest"):
        interpreter.pinned(tmp_path, "x86_64")
    assert not list(tmp_path.iterdir())


def add_role_type(prefix, version):
    """Install a role type of the user's own, which only one version can load."""
    about = prefix / "site-packages" / "tills-1.dist-info"
    about.mkdir()
    (about / "METADATA").write_text("Name: tills\nVersion: 1\n")
    (about / "entry_points.txt").write_text("[nodeagent.roles]\ntill = tills:Till\n")
    (about.parent / "tills.py").write_text(
        "from tiercast_cli import start\n"
        f"class Till:\n def load(): assert start.VERSION == {version!r}, 'it needs {version}'\n"
    )


@pytest.mark.parametrize("options", [(), ("--stage",)])
def test_a_version_that_cannot_load_a_role_type_of_the_server_is_not_installed(tmp_path, options):
    prefix = tmp_path / "opt"
    install(small_releases.folder(tmp_path, "1.0") / "install.py", prefix)
    add_role_type(prefix, "1.0")
    done = install(small_releases.folder(tmp_path, "2.0") / "install.py", prefix, *options)
    assert (done.returncode, "till of the package tills (AssertionError: it needs 1.0)" in done.stderr) == (
        1,
        True,
    )
    assert [path.name for path in (prefix / "versions").iterdir()] == ["1.0"]


def test_a_role_type_that_is_already_broken_prevents_no_upgrade(tmp_path):
    prefix = tmp_path / "opt"
    install(small_releases.folder(tmp_path, "1.0") / "install.py", prefix)
    add_role_type(prefix, "0.1")
    assert install(small_releases.folder(tmp_path, "2.0") / "install.py", prefix).returncode == 0


@pytest.mark.anyio
async def test_the_agent_checks_a_role_type_that_was_added_after_a_version_was_staged(tmp_path, monkeypatch):
    prefix = on_probation(tmp_path, "pass")
    versions = installation.SideBySideInstallation(prefix)
    monkeypatch.setattr("sys.executable", str(prefix / "versions" / "1.0" / "bin" / "python"))
    await versions.check("2.0")
    add_role_type(prefix, "1.0")
    with pytest.raises(errors.RefusedError, match="cannot load the role type till"):
        await versions.check("2.0")


def test_another_machine_is_rejected_before_anything_changes(tmp_path):
    folder = small_releases.folder(tmp_path, "1.0", platform=wheels.Platform("riscv64", "3.12"))
    done = install(folder / "install.py", tmp_path / "opt")
    assert (done.returncode, "riscv64" in done.stderr, (tmp_path / "opt").exists()) == (1, True, False)


def on_probation(directory, code, **probation):
    """Return an installation whose agent of version 1.0 has just requested version 2.0, which runs `code`."""
    prefix = directory / "opt"
    install(small_releases.folder(directory, "1.0") / "install.py", prefix)
    install(small_releases.folder(directory, "2.0", code) / "install.py", prefix, "--stage")
    state = {"current": "2.0", "previous": "1.0", "trial": {"needs": 0, **probation}}
    (prefix / launcher.STATE).write_text(json.dumps(state))
    return prefix


@pytest.mark.parametrize(
    ("code", "starts", "version", "cause"),
    [
        (ENDS_PROBATION, launcher.STARTS - 1, "2.0", ""),
        (ENDS_PROBATION, launcher.STARTS, "1.0", "interrupted"),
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
def test_the_launcher_keeps_a_new_version_only_if_that_ends_its_probation(tmp_path, code, starts, version, cause):
    prefix = on_probation(tmp_path, code, starts=starts)
    assert run(prefix / "bin" / "tiercast", "server", "run").stdout == f"{version}\n"
    state = launcher.read(prefix)
    assert (state["current"], "failure" in state) == (version, bool(cause))
    assert cause in state.get("failure", {}).get("cause", "")


def test_the_launcher_ends_a_new_version_that_hangs(tmp_path):
    prefix = on_probation(tmp_path, "import signal; signal.pause()")
    command = prefix / "bin" / "tiercast"
    command.write_text(command.read_text().replace(f"START_S = {launcher.START_S}", "START_S = 0.0"))
    assert run(command, "server", "run").stdout == "1.0\n"


def test_the_launcher_keeps_the_watchdog_of_systemd_quiet_during_probation(tmp_path, monkeypatch):
    prefix, name = on_probation(tmp_path, "import signal; signal.pause()"), os.urandom(8).hex()
    monkeypatch.setenv("NOTIFY_SOCKET", f"@{name}")
    monkeypatch.setenv("WATCHDOG_USEC", "60000000")
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        manager.settimeout(60)
        with subprocess.Popen([prefix / "bin" / "tiercast", "server", "run"]) as process:
            try:
                assert manager.recv(100) == b"WATCHDOG=1"
            finally:
                process.terminate()


@pytest.mark.parametrize("state", [b"", b'{"current": "3.0"}', b"[]"])
def test_a_damaged_state_leads_to_the_installed_version(tmp_path, state):
    for version in ("1.0", "2.0"):
        (tmp_path / "versions" / version).mkdir(parents=True)
        (tmp_path / "versions" / version / "pyvenv.cfg").touch()
    (tmp_path / launcher.INSTALLED).write_text("1.0")
    (tmp_path / launcher.STATE).write_bytes(state)
    assert launcher.read(tmp_path) == {"current": "1.0"}
