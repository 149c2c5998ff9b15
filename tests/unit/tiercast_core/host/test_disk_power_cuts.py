"""A power cut at any moment of any write leaves a small file as it was or as it is to be; an error does so too.

A model of what may be on the disk stands beside a real directory. Of a file's bytes only those of its last sync count,
and the directory may be as after its last sync or after any operation since. A part that was overwritten since the last
sync may be old or new, and a part that is larger than a sector may also be garbage.
"""

import errno
import functools
import itertools
import os
import pathlib
import stat
from collections.abc import Callable, Iterator
from typing import Any

import msgspec
import pytest

from coordinator.state import high_water_mark
from tiercast_core import names
from tiercast_core.hop import ledger, slot_file
from tiercast_core.host import disk

ACTS = ("open", "pwrite", "ftruncate", "fsync", "fdatasync", "replace", "unlink")
WRITES = (b"first", b"second, longer", b"3", b"fourth", b"the fifth is the longest", b"6" * 9000, b"7", b"8")
UNSYNCED = b"(anything)"
SECTOR_BYTES = 512


class Model:
    """What a power cut may leave, and an operation that fails."""

    def __init__(self, folder: pathlib.Path) -> None:
        self.allowed: set[bytes | None] = {None}
        self.fails: tuple[int, int] | None = None
        """In how many operations, and with which error."""
        self._folder, self.name = folder, "x"
        self._open: dict[int, int] = {}
        """By inode, a descriptor, so that no other file gets its number."""
        self._bytes: dict[int, bytes] = {}
        self._overwritten = {}
        self.decode = bytes
        self._real = {act: getattr(os, act) for act in ACTS}
        self._folders: list[dict[str, int]] = [self._entries()]

    def watch(self, monkeypatch: pytest.MonkeyPatch) -> None:
        for act in ACTS:
            monkeypatch.setattr(os, act, self._watched(act, self._real[act]))

    def close(self) -> None:
        for descriptor in self._open.values():
            os.close(descriptor)

    def _watched(self, act: str, real: Callable[..., Any]) -> Callable[..., Any]:
        def watched(*given: Any, **named: Any) -> Any:
            if act != "open" or given[1] & os.O_CREAT:
                self._maybe_fail()
            result = real(*given, **named)
            if act in {"fsync", "fdatasync"}:
                self._synced(given[0])
            elif act == "pwrite" and self._bytes[inode := os.fstat(given[0]).st_ino] != UNSYNCED:
                self._overwritten.setdefault(inode, []).append((given[2], bytes(given[1])))
            elif act in {"pwrite", "ftruncate"}:
                self._bytes[os.fstat(given[0]).st_ino] = UNSYNCED
            self.check()
            return result

        return watched

    def _maybe_fail(self) -> None:
        if self.fails is not None:
            left, number = self.fails
            self.fails = (left - 1, number) if left else None
            if not left:
                raise OSError(number, os.strerror(number))

    def _entries(self) -> dict[str, int]:
        found = {entry.name: entry.inode() for entry in os.scandir(self._folder)}
        for name, inode in found.items():
            if inode not in self._open:
                self._open[inode] = self._real["open"](self._folder / name, os.O_RDONLY)
                self._bytes.setdefault(inode, UNSYNCED)
        return found

    def _synced(self, descriptor: int) -> None:
        found = os.fstat(descriptor)
        if stat.S_ISDIR(found.st_mode):
            self._folders = [self._entries()]
        else:
            self._bytes[found.st_ino] = os.pread(self._open[found.st_ino], found.st_size, 0)
            self._overwritten.pop(found.st_ino, None)

    def _outcomes(self, inode):
        if self._bytes[inode] == UNSYNCED:
            return {UNSYNCED}
        contents = {self._bytes[inode]}
        for offset, data in self._overwritten.get(inode, ()):
            parts = (data, b"?" * len(data)) if len(data) > SECTOR_BYTES else (data,)
            contents |= {old[:offset] + part + old[offset + len(part) :] for old in contents for part in parts}
        return set(map(self.decode, contents))

    def check(self) -> None:
        now = self._entries()
        if now != self._folders[-1]:
            self._folders.append(now)
        left = set().union(*(self._outcomes(one[self.name]) if self.name in one else {None} for one in self._folders))
        assert left <= self.allowed, f"a power cut may leave {left}"


@pytest.fixture
def model(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Model]:
    made = Model(tmp_path)
    with monkeypatch.context() as patch:
        made.watch(patch)
        yield made
    made.close()


def replacing(folder, _model):
    return functools.partial(disk.DirectoryDisk(folder).write, "x")


def staging(folder, _model):
    one = disk.DirectoryDisk(folder)
    return lambda data: (one.stage("x", data), one.swap("x"))


def overwriting(folder, model):
    one = disk.DirectoryDisk(folder, ("x",))
    slots = slot_file.SlotFile(one, "x", ledger._add_checksum)
    model.decode = lambda content: msgspec.msgpack.decode(slot_file.parse(content).payload)[0]
    if content := one.read("x"):
        slots.resume(slot_file.parse(content))
    return lambda data: slots.write(msgspec.msgpack.encode([data]))


WRITERS = {"as others": replacing, "in place": overwriting, "written beforehand": staging}


@pytest.mark.parametrize("variant", WRITERS)
def test_a_power_cut_leaves_the_old_bytes_or_the_new_ones(model: Model, tmp_path: pathlib.Path, variant: str) -> None:
    write = WRITERS[variant](tmp_path, model)
    for number, data in enumerate(WRITES * 2):
        if number == len(WRITES):
            write = WRITERS[variant](tmp_path, model)  # another process, after a crash or a restart
        model.allowed.add(data)
        write(data)
        model.allowed = {data}
        model.check()


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EIO, errno.EROFS])
@pytest.mark.parametrize("variant", WRITERS)
def test_an_error_at_any_operation_leaves_one_of_them_too_and_the_next_write_succeeds(
    model: Model, tmp_path: pathlib.Path, variant: str, number: int
) -> None:
    write = WRITERS[variant](tmp_path, model)
    for at in itertools.count():
        for data in WRITES[:2]:
            model.allowed.add(data)
            write(data)
            model.allowed = {data}
        model.allowed.add(b"new")
        model.fails = at, number
        failed = None
        try:
            write(b"new")
        except OSError as problem:
            failed = problem.errno
        assert failed in {None, number}
        assert model.decode((tmp_path / "x").read_bytes()) in ({b"new"} if failed is None else model.allowed)
        over, model.fails = model.fails is not None, None
        if over:
            break
    assert at > 3


def test_a_mark_that_is_written_beforehand_counts_only_once_it_is_issued(model: Model, tmp_path: pathlib.Path) -> None:
    """A MIC that finds a greater mark than its store issues nothing any more."""
    model.name = high_water_mark.NAME
    mark = high_water_mark.HighWater(disk.DirectoryDisk(tmp_path))
    for number in range(1, 7):
        following = high_water_mark.Mark(names.Version(1, number), names.Serial(1, number))
        mark.prepare(following)
        if number % 3 == 0:
            mark = high_water_mark.HighWater(disk.DirectoryDisk(tmp_path))
        data = msgspec.json.encode(following)
        model.allowed.add(data)
        mark.raise_to(following)
        model.allowed = {data}
        model.check()
