"""The revisions that a store keeps for reads in pages are limited in size and in time."""

from coordinator.store import mvcc, paged_reads

STATE = mvcc.State(size_bytes=paged_reads.KEPT_BYTES // 2)


def keep(reads, revision, *, is_first=True):
    reads.keep(revision, STATE.keys, STATE, is_first=is_first)


def kept(reads):
    return [revision for revision in range(1, 4) if reads.keys_at(revision) is not None]


def test_a_further_revision_is_kept_only_after_all_readers_of_another_have_finished():
    reads = paged_reads.PagedReads()
    for revision in (1, 1, 2, 3):
        keep(reads, revision)
    reads.release(1)
    assert kept(reads) == [1, 2]
    reads.release(1)
    keep(reads, 3, is_first=False)
    assert kept(reads) == [2, 3]


def test_a_revision_is_dropped_if_no_further_page_is_read():
    reads = paged_reads.PagedReads()
    keep(reads, 1)
    keep(reads, 2)
    reads.expire(1000.0)
    keep(reads, 2, is_first=False)
    reads.expire(1001.0 + paged_reads.IDLE_S)
    assert kept(reads) == [2]
