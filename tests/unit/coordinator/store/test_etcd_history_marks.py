"""Tests the write counter in etcd, which reveals lost writes by comparison with positions that servers recorded."""

import pytest

from coordinator.store import port
from coordinator.store.backends.etcd import history_marks

OLD, NEW, LATER = 11, 12, 13


def marks(*writers: int) -> history_marks.WriteCounter:
    found = history_marks.WriteCounter()
    for writer in writers:
        found = found.incremented_by(writer)
    return found


@pytest.mark.parametrize(
    ("number", "writer", "lost"),
    [
        (2, OLD, False),
        (3, OLD, True),
        (3, NEW, False),
        (4, LATER, True),
        (5, LATER, False),
        (6, LATER, True),
    ],
)
def test_position_beyond_the_counter_or_from_another_writer_counts_as_lost(
    number: int, writer: int, lost: bool
) -> None:
    assert marks(OLD, OLD, NEW, NEW, LATER).is_missing(port.CommitPoint("", number, writer)) is lost


def test_forgotten_writers_are_not_reported() -> None:
    long = marks(*range(history_marks.WRITERS + 5))
    assert len(long.writers) == history_marks.WRITERS
    assert not long.is_missing(port.CommitPoint("", 2, 999))
    assert long.is_missing(port.CommitPoint("", 20, 999))
