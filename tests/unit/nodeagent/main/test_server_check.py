"""`server check` reports what is wrong with a machine before it becomes a server, and how to fix it."""

import json
import pathlib
import resource
import socket

import pytest

from nodeagent.main import check_machine, join_client
from tests.support import mic_world
from tiercast.common import limits

ADDRESS = "127.0.84.1"


def rows(
    root: pathlib.Path, address: str | None = ADDRESS, wall: float = 1_790_000_000.0
) -> dict[str, check_machine.CheckResult]:
    clock = mic_world.Clock()
    clock.now = wall - 1_700_000_000.0
    return {one.what: one for one in check_machine.run_checks(check_machine.CheckOptions(root, address, None), clock)}


def test_a_good_machine_passes_and_the_check_leaves_nothing_behind(tmp_path: pathlib.Path) -> None:
    found = rows(tmp_path / "not" / "there" / "yet")
    failing = {one.what for one in found.values() if one.state == check_machine.FAIL}
    assert failing <= {"file system", "directory"}  # temporary files may be in memory, and deep
    assert found[f"port {limits.PORT_MIC}"].state == check_machine.OK
    assert "ms (median" in found["fsync"].detail
    assert list(tmp_path.iterdir()) == []


def test_an_address_of_another_machine_fails(tmp_path: pathlib.Path) -> None:
    for elsewhere in ("192.0.2.1", "2001:db8::1", "nonsense"):
        found = rows(tmp_path, elsewhere)
        assert found["address"].state == check_machine.FAIL
        assert not [what for what in found if what.startswith("port")]
    assert rows(tmp_path, "0.0.0.0")["address"].state == check_machine.FAIL
    assert rows(tmp_path, None)["address"].state == check_machine.WARN


def test_a_port_that_is_taken_fails_and_says_how_to_find_out_by_whom(tmp_path: pathlib.Path) -> None:
    with socket.create_server((ADDRESS, limits.PORT_IC)):
        row = rows(tmp_path)[f"port {limits.PORT_IC}"]
    assert (row.state, row.detail) == (check_machine.FAIL, "already in use, but needed for the site relay")
    assert "ss -lptn" in row.hint


def test_a_clock_from_before_this_program_fails(tmp_path: pathlib.Path) -> None:
    assert rows(tmp_path, wall=1_000_000_000.0)["clock"].state == check_machine.FAIL


def test_a_directory_too_deep_for_sockets_fails(tmp_path: pathlib.Path) -> None:
    assert rows(pathlib.Path("/var/lib/tiercast"))["directory"].state == check_machine.OK
    row = rows(tmp_path / ("d" * 100))["directory"]
    assert (row.state, row.hint) == (check_machine.FAIL, "pass a shorter path with --dir")


def test_a_disk_in_memory_fails(monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path) -> None:
    monkeypatch.setattr(check_machine, "_file_system", lambda _place: "tmpfs")
    row = rows(tmp_path)["file system"]
    assert row.state == check_machine.FAIL
    assert "in memory only" in row.detail


def test_a_disk_that_does_not_sync_fails_and_a_slow_one_is_warned_of(
    monkeypatch: pytest.MonkeyPatch, tmp_path: pathlib.Path
) -> None:
    def broken(_place: pathlib.Path) -> float:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr(check_machine, "_fsync_ms", broken)
    assert rows(tmp_path)["fsync"].detail.startswith("failed in")
    monkeypatch.setattr(check_machine, "_fsync_ms", lambda _place: 30.0)
    assert rows(tmp_path)["fsync"].state == check_machine.WARN


def test_too_few_descriptors_fail(tmp_path: pathlib.Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (512, hard))
    try:
        assert rows(tmp_path)["descriptors"].state == check_machine.FAIL
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


def test_a_server_that_does_not_answer_the_clock_query_fails_the_check(tmp_path: pathlib.Path) -> None:
    request = check_machine.CheckOptions(tmp_path, None, join_client.parse_address(f"{ADDRESS}:1"))
    found = {one.what: one for one in check_machine.run_checks(request, mic_world.Clock())}
    assert found[f"clock of {ADDRESS}:1"].state == check_machine.FAIL


def test_it_exits_1_where_something_fails_and_says_it_in_json_and_as_a_table() -> None:
    bad = (
        check_machine.CheckResult("a", "ok", "fine", "never shown"),
        check_machine.CheckResult("disk", "fail", "full", "empty it"),
    )
    assert (check_machine.exit_code(bad), check_machine.exit_code(bad[:1])) == (1, 0)
    assert json.loads(check_machine.as_json(bad))["ok"] is False
    assert check_machine.as_table(bad) == "a     ok    fine\ndisk  fail  full\n            empty it"
