"""Installs the program of a released commit, from this repository's history and the installed libraries.

Needs no network. `install` raises `LookupError` where the history does not contain that commit.
"""

import io
import pathlib
import subprocess
import sys
import sysconfig
import tarfile
import tomllib
import venv

ROOT = pathlib.Path(__file__).resolve().parents[2]


def install(place: pathlib.Path, commit: str) -> pathlib.Path:
    """A `tiercast` command below `place` that runs the released source."""
    argv = ["git", "-C", str(ROOT), "archive", "--format=tar", commit, "--", ".", ":!tests", ":!docs"]
    archived = subprocess.run(argv, capture_output=True, check=False)
    if archived.returncode:
        raise LookupError(f"the history has no commit {commit}: {archived.stderr.decode().strip()}")
    source, environment = place / "source", place / "venv"
    with tarfile.open(fileobj=io.BytesIO(archived.stdout)) as files:
        files.extractall(source)
    venv.create(environment, symlinks=True)
    packages = environment / "lib" / f"python{sys.version_info[0]}.{sys.version_info[1]}" / "site-packages"
    paths = dict.fromkeys((str(source), sysconfig.get_path("purelib"), sysconfig.get_path("platlib")))
    (packages / "released.pth").write_text("\n".join(paths) + "\n", encoding="utf-8")
    project = tomllib.loads((source / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    _describe(project, packages)
    module = project["scripts"]["tiercast"].partition(":")[0]
    program = environment / "bin" / "tiercast"
    program.write_text(
        f"#!{environment}/bin/python\nimport sys\nfrom {module} import main\n\nsys.exit(main())\n",
        encoding="utf-8",
    )
    program.chmod(0o755)
    return program


def _describe(project: dict[str, object], packages: pathlib.Path) -> None:
    """Write the package metadata that pip would write: its entry points take precedence over those of the version
    under test.
    """
    place = packages / f"tiercast-{project['version']}.dist-info"
    place.mkdir()
    (place / "METADATA").write_text(
        f"Metadata-Version: 2.1\nName: tiercast\nVersion: {project['version']}\n", encoding="utf-8"
    )
    groups = project["entry-points"]
    assert isinstance(groups, dict)
    lines = [
        line
        for group, points in groups.items()
        for line in (f"[{group}]", *(f"{name} = {value}" for name, value in points.items()), "")
    ]
    (place / "entry_points.txt").write_text("\n".join(lines), encoding="utf-8")
