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
from collections.abc import Iterator, Mapping, Sequence
from compression import zstd

from hatchling.builders import wheel

from coordinator.store import commands
from distribution import notices, wheels
from nodeagent.installer import from_archive, install
from tiercast_core import program
from tiercast_core.propagation.protocol import messages

SCRIPTS = ("install.py", "launcher.py", "from_server.py", "from_file.py")
"""The files that a release has at its top, in the order of its index."""
_SKIPPED_FRAME = 0x184D2A50  # RFC 8878, section 3.1.2
INSTALLING_PYTHONS = tuple(f"3.{minor}" for minor in range(9, 16))
LEVEL = 15
_PIECE_BYTES = 64_000  # Python searches the last 65,557 bytes of a file for the end of a zip file
_LAST_BLOCK_BYTES = 4096
_TRUNCATED = b"import sys\nsys.exit('error: %s is truncated; copy it again' % sys.argv[0])\n"
_INSTALLER = pathlib.Path(install.__file__).parent


def assemble(
    checkout: pathlib.Path,
    by_platform: Mapping[wheels.Platform, Sequence[pathlib.Path]],
    version: str,
    folder: pathlib.Path,
) -> None:
    """Unpack Tiercast and its dependencies into `folder`. A wheel that several platforms share is unpacked once."""
    unpacked = {
        (_library(path, platform, by_platform), path) for platform, paths in by_platform.items() for path in paths
    }
    with tempfile.TemporaryDirectory() as scratch:
        (own,) = wheel.WheelBuilder(str(checkout)).build(directory=scratch, versions=["standard"])
        for library, path in (*unpacked, ("any", pathlib.Path(own))):
            shutil.unpack_archive(path, folder / "lib" / library, "zip")
    for script in SCRIPTS:
        shutil.copyfile(_INSTALLER / script, folder / script)
    (metadata,) = (folder / "lib" / "any").glob("tiercast-*.dist-info/METADATA")
    for path in (folder / "lib" / "any" / "tiercast_core" / "program.py", metadata):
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


def write_index(folder: pathlib.Path, version: str, platforms: Sequence[wheels.Platform], python: str = "") -> bytes:
    """Write the file that describes the release in `folder` and lists its files, and return its content. `python` is
    the version of the interpreter that the release carries.
    """
    paths = (*folder.glob(notices.FILE), *folder.glob("lib/**/*"), *folder.glob("python/**/*"))
    others = sorted(str(path.relative_to(folder)) for path in paths if path.is_file())
    contents = ((name, (folder / name).read_bytes()) for name in (*SCRIPTS, *others))
    if python:  # any of these can run the installer
        platforms = [one._replace(python=other) for one in platforms for other in INSTALLING_PYTHONS]
    description = {
        "version": version,
        "protocol": messages.PROTOCOL,
        "store_level": commands.LEVEL,
        "platforms": [str(platform) for platform in platforms],
        "python": python,
        "glibc": f"2.{wheels.GLIBC_MINOR}",
        "files": [(name, len(data), hashlib.sha256(data).hexdigest()) for name, data in contents],
    }
    index = json.dumps(description).encode()
    (folder / install.INDEX).write_bytes(index)
    return index


def write(folder: pathlib.Path, index: bytes, directory: pathlib.Path, level: int = LEVEL) -> pathlib.Path:
    """Write the archive of the release in `folder` into `directory`, and return the archive's path.

    Python runs the last zip file that it finds near the end of a file. Each piece of the archive is therefore followed
    by a tiny zip application, which runs only if the rest of the archive is missing, and reports that.
    """
    release, content = json.loads(index), io.BytesIO()
    top, names = f"tiercast-{release['version']}", [name for name, _, _ in release["files"]]
    with tarfile.open(None, "w|", content) as tar:
        for name in (install.INDEX, *names):
            member = tarfile.TarInfo(f"{top}/{name}")
            member.size, member.mtime = (folder / name).stat().st_size, 315619200  # 1980, as in a zip file
            with (folder / name).open("rb") as file:
                tar.addfile(member, file)
    directory.mkdir(parents=True, exist_ok=True)
    partial, mark = directory / f".{top}.new", _zipped({"__main__.py": _TRUNCATED})
    with partial.open("wb") as output:
        output.write(zstd.compress(b"") + _skipped(mark))
        output.writelines(frame + _skipped(mark) for frame in _frames(content.getbuffer(), level))
        output.write(_skipped(_application(folder, names, mark)))
    return partial.replace(directory / f"{top}.tar.zst")


def _frames(data: memoryview, level: int) -> Iterator[bytes]:
    """Compress the data into frames of at most about `_PIECE_BYTES`."""
    parameters = zstd.CompressionParameter
    options: dict[int, int] = {
        parameters.compression_level: level,
        parameters.checksum_flag: 1,
        **dict.fromkeys((parameters.window_log, parameters.hash_log, parameters.chain_log), 19),
    }
    compressor = zstd.ZstdCompressor(options=options)
    while data:
        frame = b""
        while data and (room := _PIECE_BYTES - len(frame)) > _LAST_BLOCK_BYTES:
            frame += compressor.compress(data[:room], compressor.FLUSH_BLOCK)
            data = data[room:]
        yield frame + compressor.flush()


def _skipped(data: bytes) -> bytes:
    return struct.pack("<II", _SKIPPED_FRAME, len(data)) + data


def _zipped(files: Mapping[str, bytes], method: int = zipfile.ZIP_STORED) -> bytes:
    result = io.BytesIO()
    with zipfile.ZipFile(result, "w") as archive:
        for name, data in files.items():
            archive.writestr(zipfile.ZipInfo(name), data, method)
    return result.getvalue()


def _application(folder: pathlib.Path, names: Sequence[str], mark: bytes) -> bytes:
    """Return the zip application with which the archive installs itself. Its large files form an inner zip file, which
    is cut into pieces like the rest of the archive.
    """
    decompressors = [name for name in names if name.endswith(f"/{from_archive.LIBRARY}")]
    files = {name: (folder / name).read_bytes() for name in (install.INDEX, *decompressors)}
    inner, pieces = _zipped(files, zipfile.ZIP_DEFLATED), {}
    for start in range(0, len(inner), _PIECE_BYTES):
        pieces[f"{from_archive.PIECE}{start}"] = inner[start : start + _PIECE_BYTES]
        pieces[f"mark{start}"] = mark
    programs = {"install.py": folder / "install.py", "__main__.py": _INSTALLER / "from_archive.py"}
    return _zipped(pieces | {name: path.read_bytes() for name, path in programs.items()})
