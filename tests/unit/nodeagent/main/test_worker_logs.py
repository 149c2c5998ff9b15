"""The server agent of a container copies the logs of its worker processes."""

from nodeagent.main import worker_logs
from nodeagent.supervision import output


def append(path, data):
    with path.open("ab") as file:
        file.write(data)


def test_old_content_and_the_output_of_programs_are_skipped_and_a_new_log_is_read_from_its_start(tmp_path):
    append(tmp_path / "mic1@a.log", b"old\n")
    follower = worker_logs.Follower(tmp_path)
    for name in ("mic1@a.log", "shop1.log", "ws1@a.log", "ws1@a.log.1"):
        append(tmp_path / name, f"{name}\n".encode())
    assert list(follower.read_lines()) == [b"mic1@a.log\n", b"ws1@a.log\n"]
    assert list(follower.read_lines()) == []


def test_a_line_is_copied_only_when_it_is_complete(tmp_path):
    follower = worker_logs.Follower(tmp_path)
    append(tmp_path / "mic1@a.log", b"one\ntw")
    assert list(follower.read_lines()) == [b"one\n"]
    append(tmp_path / "mic1@a.log", b"o\n")
    assert list(follower.read_lines()) == [b"two\n"]


def test_a_rotation_neither_loses_nor_repeats_a_line(tmp_path):
    follower, path = worker_logs.Follower(tmp_path), tmp_path / "mic1@a.log"
    append(path, b"the first line\n")
    assert list(follower.read_lines()) == [b"the first line\n"]
    append(path, b"two\n")
    assert output.rotate(path, 1)
    append(path, b"three\n")
    assert list(follower.read_lines()) == [b"two\n", b"three\n"]


def test_the_last_lines_are_copied_before_the_agent_exits(tmp_path):
    with (tmp_path / "stderr").open("w") as stream, worker_logs.copying(tmp_path, stream):
        append(tmp_path / "mic1@a.log", b"stopped\n")
    assert (tmp_path / "stderr").read_text() == "stopped\n"
