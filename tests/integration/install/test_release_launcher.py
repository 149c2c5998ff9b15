"""The launcher of a release with its own Python runs a command of the current version, and starts Python only once."""

import json
import os
import pathlib
import shutil
import subprocess

from bench import startup
from tests.support import installation, release_builds, small_releases
from tiercast_core import program


def launcher():
    return installation.archive().parent / "bin" / "tiercast"


def test_a_command_runs_in_the_process_of_the_launcher_and_marks_its_version_as_used(tmp_path):
    os.mkfifo(source := tmp_path / "transaction")
    with subprocess.Popen([launcher(), "kv", "txn", source], stderr=subprocess.PIPE, text=True) as command:
        with source.open("w", encoding="utf-8") as pipe:  # returns once the command has opened the other end
            words = pathlib.Path(f"/proc/{command.pid}/cmdline").read_text(encoding="utf-8").split("\0")
            pipe.write("[]")
        assert "is not a JSON object" in command.communicate()[1]
    assert command.returncode == 64
    assert words[1:3] == ["-IS", str(launcher())]
    assert pathlib.Path(words[0]).is_relative_to(installation.release_python().parents[1])


def test_a_command_has_the_environment_of_its_version_through_a_link_to_the_launcher(tmp_path):
    (tmp_path / "tiercast").symlink_to(launcher())
    words = ["./tiercast", "python", "-c", "import sys, tiercast; print(sys.executable)"]
    output = subprocess.check_output(words, cwd=tmp_path, text=True)
    assert output == f"{installation.release_python()}\n"


def test_the_launcher_runs_another_current_version_on_the_interpreter_of_that_version(tmp_path):
    prefix = tmp_path / "opt"
    for version in ("1.0", program.VERSION):
        installer = small_releases.folder(tmp_path, version, "print(VERSION, sys.orig_argv[0])") / "install.py"
        subprocess.run([release_builds.PYTHON, "-I", installer, "--prefix", prefix, "--dir", prefix], check=True)
    command = shutil.copy(launcher(), prefix / "bin")
    (prefix / "state.json").write_text(json.dumps({"current": "1.0", "previous": program.VERSION}))
    assert subprocess.check_output([command, "status"], text=True) == f"1.0 {prefix}/versions/1.0/bin/python\n"


def test_the_benchmark_compares_each_command_with_a_baseline():
    figures = {(one.case, one.figure): one.value for one in startup.measure(str(launcher()), str(launcher()), 1)}
    for case in startup.CASES:
        assert figures[case, "cpu_ratio"] == figures[case, "cpu_ms"] / figures[case, "baseline_cpu_ms"]
