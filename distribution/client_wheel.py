"""Builds the wheel of the distribution `tiercast-client`, which the folder `client` defines."""

import contextlib
import pathlib
import tomllib

import packaging.version
from hatchling.builders import wheel


def build(checkout: pathlib.Path, version: str, directory: pathlib.Path) -> pathlib.Path:
    """Write the wheel into `directory`, and return its path. If pip would reject `version`, which is possible for the
    version of an archive, the wheel has the version of the source.
    """
    project = tomllib.loads((checkout / "client" / "pyproject.toml").read_text())
    with contextlib.suppress(packaging.version.InvalidVersion):
        project["project"] |= {"version": str(packaging.version.Version(version)), "dynamic": []}
    builder = wheel.WheelBuilder(str(checkout / "client"), config=project)
    (path,) = builder.build(directory=str(directory), versions=["standard"])
    return pathlib.Path(path)
