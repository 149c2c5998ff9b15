"""The invariant of the configuration cache on a disk that crashes, and the cache's handling of damaged files."""

import contextlib
import errno
import hashlib
import os
import random
import sys
import tracemalloc
from collections.abc import Sequence
from compression import zstd

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.hop import ledger
from tiercast_core.propagation.protocol import objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import signing

SIGNER = signing.Signer(names.ClusterId("c1"), b"\1" * 32)


class CrashError(Exception):
    """A simulated power failure."""


class CrashingDisk:
    """A disk that counts its writes, and loses power just before or just after the chosen write becomes durable."""

    def __init__(self, crash_at: int = -1, *, done: bool = False) -> None:
        self.files: dict[str, bytes] = {}
        self.changes = 0
        self.crash_at = crash_at
        self.done = done

    def _change(self, name: str, data: bytes | None) -> None:
        crash = self.changes == self.crash_at
        self.changes += 1
        if not crash or self.done:
            if data is None:
                self.files.pop(name, None)
            else:
                self.files[name] = data
        if crash:
            raise CrashError

    def read(self, name: str) -> bytes | None:
        return self.files.get(name)

    def write(self, name: str, data: bytes) -> None:
        self._change(name, data)

    def remove(self, name: str) -> None:
        self._change(name, None)

    def names(self, prefix: str = "") -> Sequence[str]:
        return sorted(name for name in self.files if name.startswith(prefix))


def body(number: int) -> tuple[names.Digest, bytes]:
    data = f"body {number}".encode() * 50
    return names.Digest(hashlib.sha256(data).hexdigest()), data


def target(revision: int) -> bytes:
    pointer = objects.RevisionPointer(revision, body(revision)[0])
    content = objects.Target(1, revision, pointer, None, names.RolloutId("r"), 1)
    return SIGNER.sign("target", objects.encode(content))


def state(revision: int) -> dict[str, bytes]:
    return {"target": target(revision), "record": b"record %d" % revision}


def filed(disk: CrashingDisk) -> ledger.ConfigCache:
    """Return a configuration cache that treats every document as large."""
    return ledger.ConfigCache(disk, small_bytes=0)


def store(cache: ledger.ConfigCache, revision: int, *others: int) -> None:
    keep = [body(number)[0] for number in (revision, *others)]
    cache.store(state(revision), body(revision), keep)


def test_an_empty_disk_is_an_empty_cache() -> None:
    found = ledger.ConfigCache(CrashingDisk()).load()
    assert found == ledger.Contents({}, (), names.NO_VERSION, 0, ())


def test_stored_data_survives_a_restart() -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk)
    cache.store({"trust": b"t", "admission/a": b"1"})
    store(cache, 7)
    cache.store({"admission/a": b"2"})
    again = ledger.ConfigCache(disk)
    assert again.load().objects == {"trust": b"t", "admission/a": b"2", **state(7)}
    assert again.load().accepted == names.Version(1, 7)
    assert again.body(body(7)[0]) == body(7)[1]
    assert again.body(body(8)[0]) is None


@given(st.integers(1, 7), st.integers(0, 30), st.booleans(), st.sampled_from([0, limits.INLINE_BYTES]))
def test_after_any_crash_the_cache_holds_the_previous_or_the_new_revision(
    steps: int, crash_at: int, done: bool, small_bytes: int
) -> None:
    disk = CrashingDisk(crash_at, done=done)
    acknowledged, in_flight = 0, 0
    try:
        cache = ledger.ConfigCache(disk, small_bytes=small_bytes)
        for revision in range(1, steps + 1):
            in_flight = revision
            store(cache, revision)
            acknowledged = revision
            if revision % 3 == 0:  # occasionally another object changes too, or is the only change
                cache.store({**state(revision), "trust": b"t%d" % revision})
    except CrashError:
        pass
    disk.crash_at = -1
    again = ledger.ConfigCache(disk, small_bytes=small_bytes)
    found = again.load()
    revision = found.accepted.revision
    assert revision in {acknowledged, in_flight}
    assert {key: raw for key, raw in found.objects.items() if key != "trust"} == (state(revision) if revision else {})
    sure = (revision - 1) // 3 * 3
    trusts = {b"t%d" % number if number > 0 else None for number in (sure, revision if revision % 3 == 0 else sure)}
    assert found.objects.get("trust") in trusts
    assert found.damaged == ()
    if revision:
        assert again.body(body(revision)[0]) == body(revision)[1]
    store(again, in_flight + 1, acknowledged)
    assert len(again.load().bodies) <= limits.BODIES_KEPT_BY_MIRROR + 1


def large(number: int) -> bytes:
    """Return a large, incompressible document that is mostly the same as the previous one."""
    return random.Random(1).randbytes(5000) + b"change %d" % number


def digest_of(data: bytes) -> names.Digest:
    return names.Digest(hashlib.sha256(data).hexdigest())


def store_change(cache: ledger.ConfigCache, number: int, *, also: dict[str, bytes] | None = None) -> None:
    """Store the next large document as it arrives from a parent that has the previous one."""
    old, new = large(number - 1), large(number)
    pointer = objects.RevisionPointer(number, digest_of(new))
    content = objects.Target(1, number, pointer, None, names.RolloutId("r"), 1)
    changed = {"target": SIGNER.sign("target", objects.encode(content)), "record": b"r%d" % number}
    frame, base = (encoding.encode(new, old), digest_of(old)) if number > 1 else (b"", "")
    cache.store({**changed, **(also or {})}, (digest_of(new), new), (digest_of(new),), frame, base)


def test_a_small_change_of_a_large_body_writes_one_small_file() -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk, small_bytes=2000)
    cache.store({"trust": b"t"})
    store_change(cache, 1)
    before = disk.changes
    store_change(cache, 2)
    assert disk.changes == before + 1
    assert len(disk.files["newest"]) < 1000
    again = ledger.ConfigCache(disk, small_bytes=2000)
    assert again.body(digest_of(large(2))) == large(2)
    assert again.body(digest_of(large(1))) == large(1)


def test_a_long_chain_of_changes_depends_on_few_files_and_on_no_old_file() -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk, small_bytes=2000)
    cache.store({"trust": b"t"})
    for number in range(1, 30):
        store_change(cache, number)
        again = ledger.ConfigCache(disk, small_bytes=2000)
        assert again.body(digest_of(large(number))) == large(number)
        assert len([name for name in disk.files if name.startswith("bodies/")]) <= 2
        assert len(again.load().bodies) <= 10


def test_a_delta_upon_a_damaged_body_is_lost_with_it_and_both_are_reported() -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk, small_bytes=2000)
    cache.store({"trust": b"t"})
    store_change(cache, 1)
    store_change(cache, 2)
    name = f"bodies/{digest_of(large(1))}.zst"
    disk.files[name] = disk.files[name][:-40] + bytes(40)
    again = ledger.ConfigCache(disk, small_bytes=2000)
    assert again.body(digest_of(large(2))) is None
    assert again.load().damaged == (name,)
    assert again.load().accepted == names.Version(1, 2)
    store_change(again, 3)  # the base is damaged, so this document is stored in full
    assert again.body(digest_of(large(3))) == large(3)


@given(st.lists(st.integers(1, 6), min_size=1, max_size=12), st.sampled_from([60, 2000, 6000]))
def test_a_body_that_returns_as_a_delta_against_its_own_successor_is_intact(
    numbers: list[int], small_bytes: int
) -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk, small_bytes=small_bytes)
    cache.store({"trust": b"t"})
    before = b""
    for revision, number in enumerate(numbers, start=1):
        new = large(number)
        pointer = objects.RevisionPointer(revision, digest_of(new))
        content = objects.Target(1, revision, pointer, None, names.RolloutId("r"), 1)
        changed = {"target": SIGNER.sign("target", objects.encode(content)), "record": b"r"}
        came = (encoding.encode(new, before), digest_of(before)) if before and before != new else (b"", "")
        cache.store(changed, (digest_of(new), new), (digest_of(new), digest_of(before)), *came)
        again = ledger.ConfigCache(disk, small_bytes=small_bytes)
        for there in {new, before} - {b""}:
            assert again.body(digest_of(there)) == there
        before = new


@given(st.integers(1, 9), st.integers(0, 40), st.booleans(), st.integers(2, 5))
def test_after_a_crash_anywhere_a_body_that_came_as_a_delta_is_whole(
    steps: int, crash_at: int, done: bool, others: int
) -> None:
    disk = CrashingDisk(crash_at, done=done)
    acknowledged, in_flight = 0, 0
    try:
        cache = ledger.ConfigCache(disk, small_bytes=2000)
        for number in range(1, steps + 1):
            in_flight = number
            store_change(cache, number, also={"trust": b"t"} if number % others == 0 else None)
            acknowledged = number
    except CrashError:
        pass
    disk.crash_at = -1
    again = ledger.ConfigCache(disk, small_bytes=2000)
    number = again.load().accepted.revision
    assert number in {acknowledged, in_flight}
    assert again.load().damaged == ()
    if number:
        assert again.body(digest_of(large(number))) == large(number)
    store_change(again, in_flight + 1)
    assert again.body(digest_of(large(in_flight + 1))) == large(in_flight + 1)


@given(st.lists(st.integers(0, 20), max_size=12), st.integers(0, 40), st.booleans())
def test_no_boot_number_is_used_twice(raises: list[int], crash_at: int, done: bool) -> None:
    disk = CrashingDisk(crash_at, done=done)
    used: list[int] = []
    for least in [*raises, 0]:
        try:
            cache = ledger.ConfigCache(disk)
            used.append(cache.increment_boot_counter())
            assert cache.raise_boot_counter(least) >= least
        except CrashError:
            continue
    assert used == sorted(set(used))


def test_the_boot_counter_survives_a_damaged_head_and_a_parent_raises_a_lost_one() -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk)
    assert [
        cache.increment_boot_counter(),
        cache.increment_boot_counter(),
        cache.raise_boot_counter(9),
        cache.raise_boot_counter(3),
    ] == [1, 2, 9, 9]
    store(cache, 1)
    disk.files["head"] = b"rubbish"
    assert ledger.ConfigCache(disk).increment_boot_counter() == 10
    disk.files["boot"] = b""
    lost = ledger.ConfigCache(disk)
    assert lost.increment_boot_counter() == 1
    assert lost.raise_boot_counter(11) == 11
    assert ledger.ConfigCache(disk).increment_boot_counter() == 12


@given(st.data())
def test_any_damage_to_the_head_is_detected_and_quarantined(data: st.DataObject) -> None:
    disk = CrashingDisk()
    store(filed(disk), 1)
    head = bytearray(disk.files["head"])
    head[data.draw(st.integers(0, len(head) - 1))] ^= data.draw(st.integers(1, 255))
    disk.files["head"] = bytes(head)
    cache = ledger.ConfigCache(disk)
    found = cache.load()
    assert (found.objects, found.accepted, found.damaged) == ({}, names.NO_VERSION, ("head",))
    assert found.bodies == (body(1)[0],)  # still usable as the base of a delta
    assert disk.files["head.damaged"] == bytes(head)
    store(cache, 2)
    assert ledger.ConfigCache(disk).load().objects == state(2)


@pytest.mark.parametrize("damage", ["cut", "flipped", "swapped"])
def test_a_damaged_body_is_quarantined_and_reported_missing(damage: str) -> None:
    disk = CrashingDisk()
    cache = filed(disk)
    store(cache, 1)
    store(cache, 2, 1)
    name = f"bodies/{body(1)[0]}.zst"
    good = disk.files[name]
    disk.files[name] = {
        "cut": good[:-5],
        "flipped": good[:10] + bytes([good[10] ^ 1]) + good[11:],
        "swapped": disk.files[f"bodies/{body(2)[0]}.zst"],
    }[damage]
    assert cache.body(body(1)[0]) is None
    assert cache.load().bodies == (body(2)[0],)
    assert cache.load().damaged == (name,)
    assert f"{name}.damaged" in disk.files
    cache.store({}, body(1))
    assert ledger.ConfigCache(disk).body(body(1)[0]) == body(1)[1]


@pytest.mark.parametrize("small_bytes", [0, limits.INLINE_BYTES])
def test_the_latest_bodies_and_any_body_in_use_are_kept(small_bytes: int) -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk, small_bytes=small_bytes)
    for revision in range(1, 10):
        store(cache, revision, 2)
    stays = [body(number)[0] for number in (2, 6, 7, 8, 9)]
    assert list(cache.load().bodies) == stays
    store(cache, 10)
    assert list(ledger.ConfigCache(disk).load().bodies) == [body(number)[0] for number in (7, 8, 9, 10)]
    assert len(disk.names("bodies/")) == (0 if small_bytes else limits.BODIES_KEPT_BY_MIRROR)
    assert [ledger.ConfigCache(disk).body(body(n)[0]) for n in (7, 10)] == [body(7)[1], body(10)[1]]


def test_a_small_revision_costs_one_write() -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk)
    cache.store({"trust": b"t", **{f"admission/{number}": b"a" * 300 for number in range(1000)}})
    for revision in range(1, 10):
        before = disk.changes
        store(cache, revision)
        assert disk.changes == before + 1
    assert len(disk.files["newest"]) < 1000 + limits.BODIES_KEPT_BY_MIRROR * len(body(9)[1])


@given(st.data())
def test_an_older_target_never_replaces_a_lost_newest_target(data: st.DataObject) -> None:
    disk = CrashingDisk()
    cache = ledger.ConfigCache(disk)
    cache.store({"trust": b"t", **state(1)}, body(1))
    store(cache, 2)
    newest = bytearray(disk.files["newest"])
    newest[data.draw(st.integers(0, len(newest) - 1))] ^= data.draw(st.integers(1, 255))
    disk.files["newest"] = bytes(newest)
    again = ledger.ConfigCache(disk)
    assert (again.load().objects, again.load().accepted) == ({"trust": b"t"}, names.Version(1, 1))
    assert again.load().damaged == ("newest",)
    store(again, 3)
    assert ledger.ConfigCache(disk).load().objects == {"trust": b"t", **state(3)}


def test_the_accepted_version_never_decreases() -> None:
    cache = ledger.ConfigCache(CrashingDisk())
    store(cache, 5)
    store(cache, 5)
    with pytest.raises(AssertionError, match="would decrease"):
        store(cache, 4)
    assert cache.load().accepted == names.Version(1, 5)


def test_a_head_of_another_version_is_not_forgotten() -> None:
    disk = CrashingDisk()
    disk.files["head"] = ledger._add_checksum(b"\x93\x01\x02\x03")
    with pytest.raises(errors.NewerError, match="newer version"):
        ledger.ConfigCache(disk)
    assert "head" in disk.files


def test_a_body_received_as_one_zstd_frame_is_stored_unchanged() -> None:
    body = b"a document " * 1000
    frame, digest = zstd.compress(body, level=1), names.Digest(hashlib.sha256(body).hexdigest())
    there = CrashingDisk()
    ledger.ConfigCache(there, small_bytes=0).store({}, (digest, body), (digest,), frame)
    assert there.files[f"bodies/{digest}.zst"] == frame
    assert ledger.ConfigCache(there).body(digest) == body


@pytest.mark.parametrize("repeats", [False, True])
def test_a_large_body_that_came_uncompressed_is_compressed_where_it_is_worth_it(repeats: bool) -> None:
    data = random.Random(1).randbytes(200_000)
    data = data[:1000] * 200 if repeats else data
    digest, disk = names.Digest(hashlib.sha256(data).hexdigest()), CrashingDisk()
    ledger.ConfigCache(disk).store(state(1), (digest, data))
    assert ledger.ConfigCache(disk).body(digest) == data
    assert (len(disk.files[f"bodies/{digest}.zst"]) < 10_000) is repeats


@pytest.mark.parametrize("size", [0, 1, 2048, 2049])
def test_a_tiny_body_is_stored_as_an_ordinary_zstd_frame(size: int) -> None:
    data = random.Random(1).randbytes(size).hex().encode()[:size]
    digest, disk = names.Digest(hashlib.sha256(data).hexdigest()), CrashingDisk()
    ledger.ConfigCache(disk, small_bytes=0).store(state(1), (digest, data))
    frame = disk.files[f"bodies/{digest}.zst"]
    assert zstd.ZstdDecompressor().decompress(frame) == data
    assert (len(frame) < 0.6 * size) is (size > 2048), "only a larger one is worth compressing"


def test_a_write_that_fills_the_disk_frees_its_space_and_changes_nothing() -> None:
    class Full(CrashingDisk):
        full = False

        def write(self, name: str, data: bytes) -> None:
            if self.full and not name.startswith(ledger.BODIES):
                raise OSError("no space left")
            super().write(name, data)

    disk = Full()
    cache = filed(disk)
    store(cache, 1)
    before = dict(disk.files)
    disk.full = True
    with pytest.raises(OSError, match="no space left"):
        cache.store({}, body(2), [body(1)[0], body(2)[0]])
    assert disk.files == before
    disk.full = False
    store(cache, 2, 1)
    assert cache.load().bodies == (body(1)[0], body(2)[0])


class FailingDisk(CrashingDisk):
    """A disk that reports an error for the chosen write, whether or not the write took effect, and then works again."""

    def _change(self, name: str, data: bytes | None) -> None:
        try:
            super()._change(name, data)
        except CrashError:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS)) from None


@given(st.integers(0, 14), st.booleans(), st.sampled_from([0, limits.INLINE_BYTES]))
def test_data_stored_after_a_failed_write_survives_a_restart(fails_at: int, done: bool, small_bytes: int) -> None:
    disk = FailingDisk(fails_at, done=done)
    cache = ledger.ConfigCache(disk, small_bytes=small_bytes)
    for revision in (1, 2, 3):
        with contextlib.suppress(OSError):
            cache.store({"admission/a": b"%d" % revision})
        with contextlib.suppress(OSError):
            store(cache, revision)
    disk.crash_at = -1
    store(cache, 4)
    again = ledger.ConfigCache(disk, small_bytes=small_bytes)
    assert again.load().accepted == names.Version(1, 4)
    assert again.load().objects == cache.load().objects
    assert again.body(body(4)[0]) == body(4)[1]


def test_a_revision_copies_none_of_the_admissions():
    cache, admissions = ledger.ConfigCache(CrashingDisk()), {f"admission/{n}": b"a" for n in range(50_000)}
    cache.store(admissions)
    store(cache, 1)
    tracemalloc.start()
    try:
        store(cache, 2)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < sys.getsizeof(admissions) / 2
    assert cache.load().objects.items() >= admissions.items()
