"""Reading folders and archives, including the ones that must be rejected."""

import bz2
import gzip
import io
import lzma
import os
import py_compile
import stat
import struct
import subprocess
import sys
import tarfile
import zipfile
import zlib
from compression import zstd

import pytest

from tests.support import artifact_trees
from tiercast import errors
from tiercast.common import limits
from tiercast_core.artifacts import archives, byte_code, content, manifest, sources

FILES = {
    "bin/run": (b"#!/bin/sh\n", 0o755),
    "lib/größe.txt": (b"1", 0o640),
    "empty": (b"", 0o644),
    "now": "bin/run",
}


def member(name, kind=tarfile.REGTYPE, target="", data=b""):
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.size = kind, target, len(data)
    return info, io.BytesIO(data)


def tar_of(*members):
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as archive:
        for info, data in members:
            archive.addfile(info, data)
    return output.getvalue()


def zip_of(*members, system=3):
    output = io.BytesIO()
    with zipfile.ZipFile(output, "w") as archive:
        for name, mode, data in members:
            info = zipfile.ZipInfo(name)
            info.create_system, info.external_attr = system, mode << 16
            archive.writestr(info, data, zipfile.ZIP_DEFLATED)
    return output.getvalue()


def unpacked(tmp_path, data):
    (tmp_path / "archive").write_bytes(data)
    (tmp_path / "scratch").mkdir(exist_ok=True)
    return archives.unpack(tmp_path / "archive", tmp_path / "scratch")


def extracted(tmp_path, source):
    path = artifact_trees.write_pack(tmp_path / "pack", source)
    content.extract_pack(path, artifact_trees.digest_of(source), tmp_path / "stage", tmp_path / "out")
    return artifact_trees.read_tree(tmp_path / "out")


def test_a_folder_keeps_its_contents_modes_and_links(tmp_path):
    files = FILES | {os.fsdecode(b"latin-\xe4"): (b"1", 0o444)}
    assert extracted(tmp_path, sources.read(artifact_trees.write_tree(tmp_path / "in", files))) == files


def test_a_single_file_becomes_a_folder_with_that_file_without_its_setuid_bit(tmp_path):
    folder = artifact_trees.write_tree(tmp_path / "in", {"tool": (b"x", 0o4755)})
    assert extracted(tmp_path, sources.read(folder / "tool")) == {"tool": (b"x", 0o755)}


@pytest.mark.parametrize("compression", ["", "gz", "bz2", "xz", "zst"])
def test_a_tar_archive_has_the_digest_of_its_folder(tmp_path, compression):
    folder, output = artifact_trees.write_tree(tmp_path / "in", FILES), io.BytesIO()
    os.link(folder / "bin/run", folder / "again")
    with tarfile.open(fileobj=output, mode=f"w:{compression.removesuffix('zst')}") as archive:
        archive.add(folder, ".")
    data = zstd.compress(output.getvalue()) if compression == "zst" else output.getvalue()
    assert unpacked(tmp_path, data).entries == sources.read(folder).entries


def test_a_zip_archive_keeps_unix_modes_and_links(tmp_path):
    data = zip_of(("a/run", stat.S_IFREG | 0o755, b"x"), ("a/now", stat.S_IFLNK | 0o777, b"run"))
    assert extracted(tmp_path, unpacked(tmp_path, data)) == {"a/run": (b"x", 0o755), "a/now": "run"}


def test_a_zip_archive_from_windows_may_use_backslashes(tmp_path):
    data = zip_of(("a\\", 0, b""), ("a\\b.txt", 0, b"x"), system=0)
    assert extracted(tmp_path, unpacked(tmp_path, data)) == {"a/b.txt": (b"x", 0o644)}


UNSAFE = {
    "/etc/motd": tar_of(member("/etc/motd")),
    "a/../../up": tar_of(member("a/../../up")),
    "absolute": tar_of(member("absolute", tarfile.SYMTYPE, "/etc")),
    "a/out": tar_of(member("a/out", tarfile.SYMTYPE, "../../x")),
    "second": tar_of(member("first", tarfile.SYMTYPE, "."), member("second", tarfile.SYMTYPE, "first/..")),
    "link/file": tar_of(member("link", tarfile.SYMTYPE, "."), member("link/file")),
    "hard": tar_of(member("hard", tarfile.LNKTYPE, "../secret")),
    "null": tar_of(member("null", tarfile.CHRTYPE)),
    "pipe": tar_of(member("pipe", tarfile.FIFOTYPE)),
    "../zipped": zip_of(("../zipped", 0, b"")),
    "/C:/x": zip_of(("C:\\x", 0, b""), system=0),
    "ziplink": zip_of(("ziplink", stat.S_IFLNK, b"..")),
    "disk": zip_of(("disk", stat.S_IFBLK, b"")),
}


@pytest.mark.parametrize("name", UNSAFE)
def test_an_unsafe_member_is_rejected_by_name(tmp_path, name):
    with pytest.raises(errors.UsageError) as rejection:
        unpacked(tmp_path, UNSAFE[name])
    assert repr(name) in rejection.value.message
    assert sorted(path.name for path in tmp_path.iterdir()) == ["archive", "scratch"]


WHOLE = tar_of(member("a", data=b"1" * 600), member("b", data=b"2"))
DAMAGED = {
    "empty": b"",
    "text": b"hello\n" * 200,
    "cut in a file": WHOLE[:800],
    "cut between members": WHOLE[:1536],
    "damaged second header": WHOLE[:1540] + b"\xff" + WHOLE[1541:],
    "cut gzip": gzip.compress(WHOLE)[:-6],
    "wrong gzip checksum": gzip.compress(WHOLE)[:-8] + bytes(8),
    "damaged bzip2": b"BZh9" + bytes(100),
    "cut zip": zip_of(("a", 0, b"1"))[:-10],
}


@pytest.mark.parametrize("case", DAMAGED)
def test_a_damaged_archive_is_never_read_as_a_shorter_one(tmp_path, case):
    with pytest.raises(errors.UsageError):
        unpacked(tmp_path, DAMAGED[case])


@pytest.mark.parametrize("kind", ["tar", "zip"])
def test_an_extreme_compression_ratio_is_rejected_before_anything_is_written(tmp_path, monkeypatch, kind):
    monkeypatch.setattr(limits, "ARCHIVE_RATIO_FROM_BYTES", 1000)
    zeros = bytes(2_000_000)
    data = gzip.compress(tar_of(member("zeros", data=zeros))) if kind == "tar" else zip_of(("zeros", 0, zeros))
    with pytest.raises(errors.TooLargeError, match="'zeros'"):
        unpacked(tmp_path, data)
    assert not list((tmp_path / "scratch").iterdir())


def test_a_folder_above_the_size_limit_is_rejected_without_reading_it(tmp_path):
    with (tmp_path / "sparse").open("wb") as file:
        file.truncate(limits.ARTIFACT_BYTES + 1)
    with pytest.raises(errors.TooLargeError):
        sources.read(tmp_path, lambda _done, _total: pytest.fail("a file was read"))


def test_too_many_files_are_rejected(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "ARTIFACT_ENTRIES", 3)
    with pytest.raises(errors.TooLargeError):
        sources.read(artifact_trees.write_tree(tmp_path / "in", FILES))


def test_a_folder_with_a_pipe_or_an_escaping_link_is_rejected_by_name(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(errors.UsageError, match="'pipe'"):
        sources.read(tmp_path)
    with pytest.raises(errors.UsageError, match="'bin/python'"):
        sources.read(artifact_trees.write_tree(tmp_path / "venv", {"bin/python": "/usr/bin/python3"}))


def test_links_that_loop_or_dangle_inside_are_accepted(tmp_path):
    links = {"a": "b", "b": "a", "sub/gone": "../missing"}
    assert manifest.file_count(sources.read(artifact_trees.write_tree(tmp_path / "in", links)).entries) == 3


SKIPPABLE = struct.pack("<III", 0x184D2A50, 4, 0)
OTHER_FORMS = {
    "pzstd": SKIPPABLE + zstd.compress(WHOLE[:700]) + SKIPPABLE + zstd.compress(WHOLE[700:]),
    "padded zstd": zstd.compress(WHOLE) + bytes(100_000),
    "padded xz": lzma.compress(WHOLE[:700]) + bytes(8) + lzma.compress(WHOLE[700:]) + bytes(8),
    "padded bzip2": bz2.compress(WHOLE) + bytes(3),
    "lzma": lzma.compress(WHOLE, lzma.FORMAT_ALONE),
    "volume label": tar_of(member("/backup of Monday", b"V"))[:512] + WHOLE,
    "zip after a script": b"#!/bin/sh\n" + zip_of(("a", 0o644, b"1" * 600), ("b", 0o644, b"2")),
}


@pytest.mark.parametrize("form", OTHER_FORMS)
def test_every_valid_form_of_an_archive_has_the_same_content(tmp_path, form):
    assert unpacked(tmp_path, OTHER_FORMS[form]).entries == unpacked(tmp_path, WHOLE).entries


def test_an_archive_is_read_from_a_pipe(tmp_path):
    reading, writing = os.pipe()
    os.write(writing, gzip.compress(WHOLE))
    os.close(writing)
    with os.fdopen(reading, "rb") as pipe:
        assert archives.unpack_stream(pipe, "pipe", tmp_path).entries == unpacked(tmp_path, WHOLE).entries


def test_an_unsupported_form_is_named(tmp_path):
    deflate64 = zip_of(("a", 0, b"1")).replace(b"\x14\0\0\0\x08\0", b"\x14\0\0\0\x09\0")
    for data, name in ((b"7z\xbc\xaf\x27\x1c" + bytes(99), "7z"), (deflate64, "Deflate64")):
        with pytest.raises(errors.UsageError, match=f"{name}, which is not supported"):
            unpacked(tmp_path, data)


@pytest.mark.parametrize("system", [0, 3])
@pytest.mark.parametrize(("belongs_to", "name"), [(b"_.txt", "цена.txt"), (b"renamed", "_.txt")])
def test_the_unicode_name_of_a_zip_member_is_used_unless_it_is_outdated(tmp_path, system, belongs_to, name):
    info, output = zipfile.ZipInfo("_.txt"), io.BytesIO()
    field = struct.pack("<BI", 1, zlib.crc32(belongs_to)) + "цена.txt".encode()
    info.create_system, info.extra = system, struct.pack("<HH", 0x7075, len(field)) + field
    with zipfile.ZipFile(output, "w") as archive:
        archive.writestr(info, b"1")
    assert [entry.path for entry in unpacked(tmp_path, output.getvalue()).entries] == [name.encode()]


def test_a_folder_that_may_be_listed_may_be_entered(tmp_path):
    folder, _ = member("package", tarfile.DIRTYPE)
    folder.mode = 0o664
    extracted(tmp_path, unpacked(tmp_path, tar_of((folder, None), member("package/a", data=b"1"))))
    assert stat.S_IMODE((tmp_path / "out/package").stat().st_mode) == 0o775


def test_current_byte_code_stays_valid_and_outdated_byte_code_stays_invalid(tmp_path):
    build = tmp_path / "build"
    build.mkdir()
    for name in ("current", "edited"):
        (build / f"{name}.py").write_text("TAX = 19\n")
        os.utime(build / f"{name}.py", (1e9, 1e9))
        py_compile.compile(build / f"{name}.py", invalidation_mode=py_compile.PycInvalidationMode.TIMESTAMP)
    (build / "edited.py").write_text("TAX = 20\n")
    extracted(tmp_path, byte_code.convert_to_hash_based(sources.read(build), tmp_path))
    command = [sys.executable, "-BESv", "-c", "import current, edited; print(current.TAX, edited.TAX)"]
    done = subprocess.run(command, cwd=tmp_path / "out", capture_output=True, text=True, check=True)
    assert done.stdout == "19 20\n"
    assert f"matches {tmp_path}/out/current.py" in done.stderr
