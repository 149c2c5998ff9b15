"""A program that runs as root cannot change the release from which it runs."""

import subprocess

import pytest

from coordinator import effects
from nodeagent.supervision import child_setup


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
