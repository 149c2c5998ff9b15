"""The configuration cache on a real ext4 file system whose power is cut at each step of a write."""

import contextlib
import gc
import os

import pytest

from tests.support import loop_disk
from tests.support.cache_writer import open_cache, store, summary

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.system]
STEPS = 4  # two copies, the sync and the mark


class PowerCutError(Exception):
    """Stops the writer, as a real power cut does."""


@pytest.fixture
def disk(tmp_path):
    mounted = loop_disk.LoopDisk(tmp_path, 16)
    yield mounted
    mounted.throw_away()


@contextlib.contextmanager
def cut_after(disk, steps, *, has_writeback):
    """Cut the power after a number of writes and syncs, or else at the end. The kernel may have written back first."""
    remaining = iter(range(steps))

    def counted(real):
        def step(*arguments):
            if next(remaining, None) is None:
                raise PowerCutError
            return real(*arguments)

        return step

    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(PowerCutError):
        patch.setattr(os, "pwrite", counted(os.pwrite))
        patch.setattr(os, "fdatasync", counted(os.fdatasync))
        yield
    if has_writeback:
        disk.sync()
    disk.cut()


@pytest.mark.parametrize("has_writeback", [False, True])
def test_a_power_cut_loses_no_acknowledged_revision(disk, has_writeback):
    directory, revision = disk.path / "ledger", 0
    for steps in range(STEPS + 1):
        cache = open_cache(directory)
        store(cache, *range(revision + 1, revision + 4))
        acknowledged = revision = revision + 3
        with cut_after(disk, steps, has_writeback=has_writeback):
            revision += 1
            store(cache, revision)
            acknowledged = revision
        del cache
        gc.collect()  # closes the file, so that the old file system is released
        disk.power_on()
        assert summary(open_cache(directory)) in ([acknowledged, []], [revision, []])
    assert acknowledged == revision
