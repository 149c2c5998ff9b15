"""A program that runs as root cannot change the release from which it runs."""

import subprocess
import sys

import pytest

from nodeagent.supervision import child_setup
from tiercast_core import effects


@pytest.mark.root
def test_a_release_is_read_only_for_the_program_alone(tmp_path):
    release = tmp_path / "release"
    release.mkdir()
    (release / "app").write_text("shipped")
    script = f"echo changed > app; echo changed > {release}/app; echo data > {tmp_path}/state"
    prepare = child_setup.prepare(effects.Bounds(read_only=str(release)), None)
    subprocess.run(["sh", "-c", script], cwd=release, preexec_fn=prepare, capture_output=True, check=True)
    assert ((release / "app").read_text(), (tmp_path / "state").read_text()) == ("shipped", "data\n")
    (release / "app").write_text("repaired")


HOOK = """
import os, subprocess, sys
from tiercast_core import effects
from tiercast_core.support import syscalls
from nodeagent.supervision import child_setup

print(syscalls.mounts_propagate("release"))
prepare = child_setup.prepare(effects.Bounds(read_only=os.path.abspath("release")), None)
for command in ("mount --bind disk point", "touch release/app; touch point/dump", "umount point"):
    subprocess.run(["sh", "-c", command], preexec_fn=prepare, check=False)
    print(os.listdir("point"), "/release " in open("/proc/self/mountinfo").read())
"""


def run_hooks(folder, propagation):
    for name in ("release", "disk", "point"):
        (folder / name).mkdir()
    script = f'mount --make-r{propagation} / && exec "$0" -c "$1"'
    command = ["unshare", "--mount", "sh", "-c", script, sys.executable, HOOK]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=True).stdout.splitlines()


@pytest.mark.root
def test_the_machine_sees_what_a_hook_mounts_but_not_the_read_only_mount(tmp_path):
    assert run_hooks(tmp_path, "shared") == ["True", "[] False", "['dump'] False", "[] False"]
    assert [path.name for path in tmp_path.glob("*/*")] == ["dump"]
    assert (tmp_path / "disk/dump").exists()


@pytest.mark.root
def test_private_mounts_are_known_not_to_propagate(tmp_path):
    assert run_hooks(tmp_path, "private")[0] == "False"
