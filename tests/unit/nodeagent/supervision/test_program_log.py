"""The log of a program on disk: written within its bound, and read page by page."""

import os
import pathlib
import random

import msgspec
import pytest

from nodeagent.supervision import exits, log_index, log_reader, log_writer
from tiercast.api import program_messages

LIMIT = 4000


def written(path: pathlib.Path, *runs: str, limit: int = LIMIT) -> log_writer.Writer:
    """Each line a second after the one before, from 1000 s on; every text is a run."""
    writer, at = log_writer.Writer(path, limit), 1_000_000
    for run in runs:
        writer.begin_run(at)
        for line in run.splitlines(keepends=True):
            writer.write(line.encode(), at)
            at += 1000
    return writer


def texts(page: program_messages.LogPage) -> list[str]:
    return [one.text for one in page.lines]


def read(path: pathlib.Path, **wanted: object) -> program_messages.LogPage:
    return log_reader.read(path, msgspec.convert(wanted, program_messages.LogRange))


def test_lines_have_the_time_at_which_they_came_and_the_file_is_as_it_was_written(
    tmp_path: pathlib.Path,
) -> None:
    path = tmp_path / "a.log"
    written(path, "one\ntwo\n", "three\nfour")
    assert path.read_text(encoding="utf-8") == "one\ntwo\nthree\nfour"
    assert [(one.at, one.text) for one in read(path).lines] == [
        (1000.0, "one"),
        (1001.0, "two"),
        (1002.0, "three"),
        (1003.0, "four"),
    ]
    assert texts(read(path, since=1001.5)) == ["three", "four"]
    assert texts(read(path, tail=1)) == ["four"]
    assert texts(read(path, tail=0)) == []
    assert texts(read(path, tail=3, since=1001.0)) == ["two", "three", "four"]
    assert texts(read(path, follow=True)) == ["one", "two", "three"]


def test_the_run_before_the_last_start_is_read_alone(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "a.log"
    written(path, "one\n")
    with pytest.raises(LookupError):
        read(path, previous=True)
    written(path, "fatal: no port", "three\n")
    assert texts(read(path, previous=True)) == ["fatal: no port"]
    written(path, "")
    assert texts(read(path, previous=True)) == ["three"]
    written(path, "")
    assert texts(read(path, previous=True)) == []


def test_both_files_stay_within_the_bound_and_nothing_between_them_is_missing(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "a.log"
    writer = written(path, "".join(f"line {number}\n" for number in range(1000)))
    sizes = {one.name: one.stat().st_size for one in tmp_path.iterdir()}
    assert sizes["a.log"] + sizes["a.log.times"] <= LIMIT
    assert sizes["a.log.1"] + sizes["a.log.1.times"] <= LIMIT
    shown = texts(read(path))
    assert shown == [f"line {number}" for number in range(1000 - len(shown), 1000)]
    assert sum(len(one) + 1 for one in shown) == sizes["a.log"] + sizes["a.log.1"]
    assert read(path, previous=False, tail=2).lines[0].at == 1998.0
    writer.close()


def test_pages_follow_one_another_over_rotations_and_say_what_is_lost(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "a.log"
    writer = log_writer.Writer(path, LIMIT)
    writer.begin_run(1)
    seen: list[str] = []
    page = log_reader.read(path, program_messages.LogRange(follow=True))
    dice = random.Random(14)
    for number in range(2000):
        writer.write(f"{number}\n".encode(), number)
        if dice.random() < 0.1:
            page = log_reader.read(path, program_messages.LogRange(follow=True, after=page.next))
            assert not page.lost
            seen += texts(page)
    assert seen == [str(number) for number in range(len(seen))]
    assert len(seen) > 1900
    for number in range(5000):
        writer.write(f"{number}\n".encode(), number)
    late = log_reader.read(path, program_messages.LogRange(follow=True, after=page.next))
    assert late.lost
    assert texts(late)[-1] == "4999"


def test_a_page_is_bounded_and_a_secret_is_in_none(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "a.log"
    token = "tca_0123456789ab_" + "c" * 64
    long = "x" * (log_reader.PAGE_BYTES - 40) + f" {token} y"
    written(path, f"{long}\n" + "\n" * 5000 + "end\n", limit=10**7)
    wanted, whole, pages = program_messages.LogRange(), [], 0
    while True:
        page = log_reader.read(path, wanted)
        pages += 1
        assert len(msgspec.json.encode(page)) < 1024 * 1024
        assert len(page.lines) <= log_reader.PAGE_LINES
        whole += texts(page)
        if not page.more:
            break
        wanted = program_messages.LogRange(after=page.next)
    assert pages > 2
    assert "".join(whole) == long.replace("c" * 64, "[hidden]") + "end"
    assert len(whole) == 5003


def test_what_another_wrote_has_no_time_and_an_emptied_or_moved_log_goes_on(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "a.log"
    path.write_text("of a former release\n", encoding="utf-8")
    writer = written(path, "one\n")
    with path.open("a", encoding="utf-8") as other:
        other.write("by hand\n")
    writer.write(b"two\n", 5_000_000)
    assert [(one.at, one.text) for one in read(path).lines] == [
        (None, "of a former release"),
        (1000.0, "one"),
        (None, "by hand"),
        (5000.0, "two"),
    ]
    os.truncate(path, 0)
    writer.write(b"three\n", 6_000_000)
    assert [(one.at, one.text) for one in read(path).lines] == [(6000.0, "three")]
    path.rename(tmp_path / "kept")
    writer.write(b"four\n", 8_000_000)
    assert texts(read(path)) == ["four"]


def test_a_torn_index_costs_times_alone(tmp_path: pathlib.Path) -> None:
    path = tmp_path / "a.log"
    written(path, "one\ntwo\n").close()
    index = log_index.index_path(path)
    index.write_bytes(index.read_bytes()[:-5])
    assert [one.at for one in read(path).lines] == [1000.0, None]
    written(path, "three\n")
    assert [one.at for one in read(path).lines] == [1000.0, None, 1000.0]
    index.unlink()
    assert texts(read(path)) == ["one", "two", "three"]


def test_restarts_are_counted_by_why_and_an_end_that_nobody_saw_is_noted(tmp_path: pathlib.Path) -> None:
    log = str(tmp_path / "a.log")
    known = exits.with_start(exits.read(log), 10.0)
    assert known.restarts == {}
    known = exits.with_exit(known, program_messages.Exit(12.5, exits.CRASH, 1, said=("fatal",)))
    assert known.exits[-1].ran_s == 2.5
    exits.write(log, exits.with_start(known, 13.0))
    known = exits.with_start(exits.read(log), 20.0)
    assert known.restarts == {"crash": 1, "lost": 1}
    assert [one.why for one in known.exits] == ["crash", "lost"]
    known = exits.with_start(exits.with_exit(known, program_messages.Exit(21.0, exits.STOP, 0)), 22.0)
    assert known.restarts == {"crash": 1, "lost": 1}
    for number in range(30):
        known = exits.with_start(
            exits.with_exit(known, program_messages.Exit(float(number), exits.CRASH, 1)), float(number)
        )
    assert len(known.exits) == exits.KEPT
    assert known.restarts["crash"] == 31


def test_a_signal_is_logged_by_its_name() -> None:
    assert [exits.split_status(one) for one in (0, 7, None, -9, -1000)] == [
        (0, ""),
        (7, ""),
        (None, ""),
        (None, "SIGKILL"),
        (None, "signal 1000"),
    ]
