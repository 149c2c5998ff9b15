"""Builds releases that have the real installer and launcher, and a few lines in the place of Tiercast."""

import json
import pathlib
import random
import re
import shutil

from distribution import archive
from tests.support import release_builds

PRINTS_VERSION = "print(VERSION)"
_WAITS_FOR_DISK = re.compile(r"_sync_file_system\(prefix\)|os\.fsync\(.*")  # which all other tests keep busy
_MAIN = """import json, os, pathlib, sys
VERSION, STATE = {version!r}, pathlib.Path(sys.prefix).parent.parent / "state.json"
def main():
    {code}
"""


def folder(directory, version, code=PRINTS_VERSION, platform=release_builds.PLATFORM, **described):
    """Return the folder of a release whose `tiercast` command runs `code`."""
    top = directory / f"release-{version}"
    start = top / "lib" / "any" / "tiercast_cli" / "start.py"
    start.parent.mkdir(parents=True)
    start.write_text(_MAIN.format(version=version, code=code))
    client = pathlib.Path("tiercast/connection/portable")
    shutil.copytree(
        release_builds.CHECKOUT / client,
        top / "lib/any" / client,
        ignore=shutil.ignore_patterns("__pycache__"),
    )
    for script in archive.SCRIPTS:
        text, count = _WAITS_FOR_DISK.subn("pass", (archive._INSTALLER / script).read_text())
        assert count or script not in {"install.py", "launcher.py"}, f"{script} has renamed what waits for the disk"
        (top / script).write_text(text)
    index = json.loads(archive.write_index(top, version, [platform]))
    (top / "release.json").write_text(json.dumps(index | described))
    return top


def packed(directory, version, padding_bytes=0):
    """Return the path of an archive."""
    top, platform = folder(directory, version), release_builds.PLATFORM
    (top / "lib" / "any" / "padding").write_bytes(random.Random(0).randbytes(padding_bytes))
    return archive.write(top, archive.write_index(top, version, [platform]), directory)
