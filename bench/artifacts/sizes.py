"""Measures the transfer size of an application update: as a full Tiercast artifact, as a Tiercast delta, and with
rsync.
"""

import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator

from bench import measures
from tiercast import errors
from tiercast_core.artifacts import archives, content, manifest, pack, sources

WHEELS = (
    ("Django", "5.1.4", "5.1.5"),
    ("Django", "5.1.5", "5.2"),
    ("numpy", "2.2.1", "2.2.2"),
    ("ruff", "0.9.1", "0.9.2"),
)
_RSYNC_TOTAL = re.compile(r"Total bytes (?:sent|received): ([0-9]+)")

Update = tuple[str, pathlib.Path, pathlib.Path]
"""An application update to measure: its name, and the folder or archive of the old and of the new version."""


def wheels(cache: pathlib.Path) -> Iterator[Update]:
    """Yield updates between published versions of Django, NumPy and ruff. pip downloads any wheels that are not in
    `cache`. Raises `UsageError` if a download fails.
    """
    for project, old, new in WHEELS:
        yield f"{project} {old} to {new}", _wheel(cache, project, old), _wheel(cache, project, new)


def _wheel(cache: pathlib.Path, project: str, version: str) -> pathlib.Path:
    folder = cache / f"{project}-{version}"
    if not any(folder.glob("*.whl")):
        options = (
            "--quiet",
            "--no-deps",
            "--only-binary",
            ":all:",
            "--python-version",
            "3.11",
            "--dest",
            str(folder),
        )
        command = (sys.executable, "-m", "pip", "download", *options, f"{project}=={version}")
        if subprocess.run(command, check=False, capture_output=True).returncode:
            raise errors.UsageError(
                f"pip cannot download {project} {version}",
                hint=f"download the wheel yourself and put it into {folder}",
            )
    return next(folder.glob("*.whl"))


def own_source(scratch: pathlib.Path) -> Update:
    """Build a sample update that needs no download. The old version is Tiercast's own code, and the new version
    adds a line to every twentieth file.
    """
    origin = pathlib.Path(errors.__file__).parent
    old, new = (shutil.copytree(origin, scratch / name, ignore=shutil.ignore_patterns("__pycache__")) for name in "ab")
    for number, path in enumerate(sorted(new.rglob("*.py"))[::20]):
        path.write_bytes(path.read_bytes() + b"\nREVISED = %d\n" % number)
    return "Tiercast's code, every 20th file edited", old, new


def unpacked(path: pathlib.Path, folder: pathlib.Path) -> sources.Source:
    """Copy a folder, or unpack an archive, into a new folder."""
    with tempfile.TemporaryDirectory(dir=folder.parent) as name:
        scratch = pathlib.Path(name)
        source = sources.read(path) if path.is_dir() else archives.unpack(path, scratch)
        with (scratch / "pack").open("wb") as output:
            pack.write(output, source)
        digest = manifest.digest(manifest.encode(source.entries))
        content.extract_pack(scratch / "pack", digest, scratch / "files", folder)
    return sources.in_folder(folder, source.entries)


def figures(update: Update, scratch: pathlib.Path) -> Iterator[measures.Measure]:
    """Measure the transfer size of one update: as a full download, as a delta, and with rsync. Both versions remain
    unpacked in `scratch`, in the folders `old` and `new`.
    """
    case, old_path, new_path = update
    old, new = unpacked(old_path, scratch / "old"), unpacked(new_path, scratch / "new")
    values: dict[str, float] = {"whole_bytes": _pack_bytes(new, None), "delta_bytes": _pack_bytes(new, old)}
    if shutil.which("rsync"):
        values["rsync_bytes"] = _rsync_bytes(scratch)
        values["ratio_to_rsync"] = round(values["delta_bytes"] / values["rsync_bytes"], 3)
    for figure, value in values.items():
        yield measures.Measure(bench="artifacts", case=case, figure=figure, value=value)


def _pack_bytes(source: sources.Source, base: sources.Source | None) -> int:
    with tempfile.TemporaryFile() as output:
        pack.write(output, source, base)
        return output.tell()


def _rsync_bytes(scratch: pathlib.Path) -> int:
    """Return the bytes that `rsync -aczy` exchanges in both directions."""
    receiver = shutil.copytree(scratch / "old", scratch / "receiver", symlinks=True)
    command = ("rsync", "-aczy", "--no-whole-file", "--delete-after", "--stats", "--no-human-readable")
    output = subprocess.run([*command, f"{scratch}/new/", receiver], check=True, capture_output=True, text=True).stdout
    return sum(map(int, _RSYNC_TOTAL.findall(output)))
