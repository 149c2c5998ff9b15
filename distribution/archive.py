"""Assembles the files of a release, and writes them as one archive. The same source always gives the same files."""

import hashlib
import io
import json
import pathlib
import shutil
import struct
import tarfile
import tempfile
import zipfile
from collections.abc import Mapping, Sequence

from hatchling.builders import wheel

from coordinator import program
from coordinator.propagation.protocol import messages
from coordinator.store import commands
from coordinator.support import zstd
from distribution import wheels
from nodeagent.installer import install

SCRIPTS = ("install.py", "launcher.py", "from_server.py", "from_file.py")
"""The files that a release has at its top, in the order of its index."""
_SKIPPED_FRAME = 0x184D2A50  # RFC 8878, section 3.1.2
_COMPRESSION: dict[int, int] = {
    zstd.CompressionParameter.compression_level: 10,
    zstd.CompressionParameter.window_log: 27,  # the largest that `zstd -d` accepts without an option
    zstd.CompressionParameter.enable_long_distance_matching: 1,
    zstd.CompressionParameter.checksum_flag: 1,
}
_INSTALLER = pathlib.Path(install.__file__).parent


def assemble(
    checkout: pathlib.Path,
    by_platform: Mapping[wheels.Platform, Sequence[pathlib.Path]],
    version: str,
    folder: pathlib.Path,
) -> None:
    """Unpack Tiercast and its dependencies into `folder`. A wheel that several platforms share is unpacked once."""
    unpacked = {
        (_library(path, platform, by_platform), path)
        for platform, paths in by_platform.items()
        for path in paths
    }
    with tempfile.TemporaryDirectory() as scratch:
        (own,) = wheel.WheelBuilder(str(checkout)).build(directory=scratch, versions=["standard"])
        for library, path in (*unpacked, ("any", pathlib.Path(own))):
            shutil.unpack_archive(path, folder / "lib" / library, "zip")
    for script in SCRIPTS:
        shutil.copyfile(_INSTALLER / script, folder / script)
    (metadata,) = (folder / "lib" / "any").glob("tiercast-*.dist-info/METADATA")
    for path in (folder / "lib" / "any" / "coordinator" / "program.py", metadata):
        path.write_bytes(path.read_bytes().replace(program.VERSION.encode(), version.encode(), 1))


def _library(
    path: pathlib.Path,
    platform: wheels.Platform,
    by_platform: Mapping[wheels.Platform, Sequence[pathlib.Path]],
) -> str:
    lacking = [other for other, paths in by_platform.items() if path not in paths]
    if not lacking and path.name.endswith("-any.whl"):
        return "any"
    is_shared = "-abi3-" in path.name and all(one.architecture != platform.architecture for one in lacking)
    return platform.architecture if is_shared else str(platform)


def write_index(folder: pathlib.Path, version: str, platforms: Sequence[wheels.Platform]) -> bytes:
    """Write the file that describes the release in `folder` and lists its files, and return its content."""
    libraries = sorted(str(path.relative_to(folder)) for path in folder.glob("lib/**/*") if path.is_file())
    contents = ((name, (folder / name).read_bytes()) for name in (*SCRIPTS, *libraries))
    description = {
        "version": version,
        "protocol": messages.PROTOCOL,
        "store_level": commands.LEVEL,
        "platforms": [str(platform) for platform in platforms],
        "glibc": f"2.{wheels.GLIBC_MINOR}",
        "files": [(name, len(data), hashlib.sha256(data).hexdigest()) for name, data in contents],
    }
    index = json.dumps(description).encode()
    (folder / install.INDEX).write_bytes(index)
    return index


def write(folder: pathlib.Path, index: bytes, directory: pathlib.Path) -> pathlib.Path:
    """Write the archive of the release in `folder` into `directory`, and return the archive's path."""
    release = json.loads(index)
    top, names = f"tiercast-{release['version']}", [name for name, _, _ in release["files"]]
    directory.mkdir(parents=True, exist_ok=True)
    partial = directory / f".{top}.new"
    with zstd.ZstdFile(partial, "w", options=_COMPRESSION) as stream, tarfile.open(None, "w|", stream) as tar:
        for name in (install.INDEX, *names):
            member = tarfile.TarInfo(f"{top}/{name}")
            member.size, member.mtime = (folder / name).stat().st_size, 315619200  # 1980, as in a zip file
            with (folder / name).open("rb") as file:
                tar.addfile(member, file)
    application = _application(folder, [name for name in names if "/backports/zstd/" in name])
    with partial.open("ab") as file:
        file.write(struct.pack("<II", _SKIPPED_FRAME, len(application)) + application)
    return partial.replace(directory / f"{top}.tar.zst")


def _application(folder: pathlib.Path, decompressors: Sequence[str]) -> bytes:
    """Return the zip application with which the archive installs itself."""
    files = {name: folder / name for name in (install.INDEX, "install.py", *decompressors)}
    result = io.BytesIO()
    with zipfile.ZipFile(result, "w") as archive:
        for name, path in (files | {"__main__.py": _INSTALLER / "from_archive.py"}).items():
            archive.writestr(zipfile.ZipInfo(name), path.read_bytes(), zipfile.ZIP_DEFLATED)
    return result.getvalue()
