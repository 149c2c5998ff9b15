"""What programs left in the folder of their node is taken along once, and nothing of it is ever deleted."""

import io
import json
import pathlib
import shutil

import click
import pytest

from nodeagent.roles.programs import program_files
from nodeagent.servershell.old_data import program_data
from nodeagent.servershell.workers import node_folder
from tiercast import errors
from tiercast.common import settings
from tiercast_cli.local.agent import clean
from tiercast_core.host import error_count

NODE = "redis@10.0.0.1"


def old_node(root: pathlib.Path, *roles: str) -> pathlib.Path:
    """As the first release left it: programs worked in the folder of their node."""
    directory = root / "nodes" / NODE
    for role in roles:
        (directory / "files" / role).mkdir(parents=True)
        (directory / "files" / role / "redis.conf").write_text("port 6379", encoding="utf-8")
        (directory / "last-good").mkdir(exist_ok=True)
        good = {"name": role, "params": {"command": ["redis-server"], "files": {"redis.conf": "port 6379"}}}
        (directory / "last-good" / f"{role}.json").write_text(json.dumps(good), encoding="utf-8")
    (directory / "processes").mkdir(parents=True)
    for name in ("node.json", "process.json"):
        (directory / name).write_text("{}", encoding="utf-8")
    (directory / "dump.rdb").write_text("keys", encoding="utf-8")
    (directory / "appendonly").mkdir()
    (directory / "appendonly" / "1.aof").write_text("more keys", encoding="utf-8")
    return directory


def test_data_in_the_folder_of_a_node_moves_to_the_role_and_the_rest_goes(tmp_path: pathlib.Path) -> None:
    directory, state = old_node(tmp_path, "redis"), tmp_path / "state"
    program_data.migrate(directory, state)
    program_data.migrate(directory, state)
    assert (state / "redis" / "dump.rdb").read_text(encoding="utf-8") == "keys"
    assert (state / "redis" / "appendonly" / "1.aof").read_text(encoding="utf-8") == "more keys"
    node_folder.remove(directory)
    assert not directory.exists()
    files = program_files.Files(state / "redis", "redis")  # what was listed then is ours, and goes now
    files.stage({})
    files.swap({})
    assert list(files.directory.iterdir()) == []


def test_programs_that_shared_a_folder_go_on_sharing(tmp_path: pathlib.Path) -> None:
    directory, state = old_node(tmp_path, "redis", "web"), tmp_path / "state"
    program_data.migrate(directory, state)
    assert (state / "web" / "dump.rdb").read_text(encoding="utf-8") == "keys"
    assert (state / "redis" / "dump.rdb").samefile(state / "web" / "dump.rdb")


def test_data_is_never_put_over_data(tmp_path: pathlib.Path) -> None:
    directory, state = old_node(tmp_path, "redis"), tmp_path / "state"
    (state / "redis").mkdir(parents=True)
    (state / "redis" / "dump.rdb").write_text("newer keys", encoding="utf-8")
    program_data.migrate(directory, state)
    found = {path.read_text(encoding="utf-8") for path in (state / "redis").glob("dump.rdb*")}
    assert found == {"keys", "newer keys"}


def run_by_released(directory: pathlib.Path, role: str, data: str, files: dict[str, str]) -> None:
    """A program of 0.1.0 replaces its data by another file, as databases do; its listed files are written anew."""
    place = directory / "files" / role
    place.mkdir(parents=True, exist_ok=True)
    (directory / "last-good").mkdir(exist_ok=True)
    for name, text in files.items():
        (place / name).write_text(text, encoding="utf-8")
    good = {"name": role, "params": {"files": files}}
    (directory / "last-good" / f"{role}.json").write_text(json.dumps(good), encoding="utf-8")
    (directory / "temp.rdb").write_text(data, encoding="utf-8")
    (directory / "temp.rdb").rename(directory / "dump.rdb")


def test_what_is_of_no_known_program_stays_in_the_folder(tmp_path: pathlib.Path) -> None:
    directory = old_node(tmp_path)
    program_data.migrate(directory, tmp_path / "state")
    node_folder.remove(directory)
    assert sorted(path.name for path in directory.iterdir()) == ["appendonly", "dump.rdb"]


def test_a_person_removes_the_data_of_one_role_that_has_gone(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layout = settings.ServerDirectoryLayout(tmp_path)
    program_data.migrate(old_node(tmp_path, "redis"), layout.state)
    (layout.state / "mic1").mkdir()
    status = json.dumps({"nodes": [{"node": "web+db@10.0.0.1", "roles": [{"role": "web"}]}]}).encode()
    assert clean.running_roles(status) == {"web", "db"}
    assert "redis " in clean.format_leftover_table(layout, clean.running_roles(status))
    with pytest.raises(errors.InUseError):
        clean.delete_removed_role_data(layout, "redis", frozenset({"redis"}), sure=True)
    for other in ("mic1", "nobody", "../ledger"):
        with pytest.raises(errors.NotFoundError):
            clean.delete_removed_role_data(layout, other, frozenset(), sure=True)
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    with pytest.raises(click.Abort):
        clean.delete_removed_role_data(layout, "redis", frozenset(), sure=False)
    assert "removed" in clean.delete_removed_role_data(layout, "redis", frozenset(), sure=True)
    assert not (layout.state / "redis").exists()
    assert clean.format_leftover_table(layout, frozenset()) == "no removed role has left data on this server"


def test_the_version_before_finds_data_that_was_taken_along(tmp_path: pathlib.Path) -> None:
    directory, state = tmp_path / "nodes" / "web@1", tmp_path / "state"
    (directory / "files" / "web").mkdir(parents=True)
    (directory / "data").write_text("1")
    program_data.migrate(directory, state)
    (directory / "data").write_text("2")  # by the version before
    (directory / "files" / "web").mkdir(parents=True)
    program_data.migrate(directory, state)
    assert (state / "web" / "data").read_text() == "2"
    assert not (state / "web" / "data.2").exists()
    node_folder.remove(directory)
    assert not directory.exists()
    assert (state / "web" / "data").read_text() == "2"


def shared_node(root):
    """Two programs of one node, after their files were moved as 0.2.0 moved them: all into the folder of `api`."""
    layout = settings.ServerDirectoryLayout(root)
    program_data.migrate(old_node(root, "api", "db", "web"), layout.state)
    assert not (layout.state / "api" / "dump.rdb").is_symlink()
    return layout


def data_of(layout, role):
    return [(layout.state / role / name).read_text() for name in ("dump.rdb", "appendonly/1.aof")]


def test_shared_data_is_deleted_only_with_its_last_user(tmp_path):
    layout = shared_node(tmp_path)
    (layout.state / "api" / "private").write_text("of api")
    clean.delete_removed_role_data(layout, "api", frozenset({"web"}), sure=True)
    assert not list(tmp_path.rglob("private"))
    assert data_of(layout, "db") == data_of(layout, "web") == ["keys", "more keys"]
    assert (tmp_path / "nodes" / NODE / "dump.rdb").read_text() == "keys"  # for a downgrade to 0.1.0
    clean.delete_removed_role_data(layout, "web", frozenset(), sure=True)
    assert data_of(layout, "db") == ["keys", "more keys"]
    clean.delete_removed_role_data(layout, "db", frozenset(), sure=True)
    assert not list(layout.state.iterdir())


def test_shared_data_leaves_the_folder_of_a_removed_role_when_its_neighbour_starts(tmp_path):
    layout = shared_node(tmp_path)
    program_data.prepare(layout.nodes, layout.state, ["db"], {"db"})
    assert data_of(layout, "api") == ["keys", "more keys"]
    shutil.rmtree(layout.state / "api")
    assert data_of(layout, "db") == data_of(layout, "web") == ["keys", "more keys"]


@pytest.mark.parametrize("use", ["link", "directory", "relative path"])
def test_a_folder_that_a_running_role_refers_to_is_not_deleted(tmp_path, use):
    layout = shared_node(tmp_path)
    parameters = {
        "directory": {"directory": str(layout.state / "api")},
        "relative path": {"command": ["cat", "{state}/../api/x"]},
    }
    if use == "link":
        (layout.state / "db" / "files" / "cache").symlink_to("../../api/appendonly")
    else:
        (layout.nodes / NODE / "last-good" / "db.json").write_text(json.dumps({"params": parameters[use]}))
    with pytest.raises(errors.InUseError):
        clean.delete_removed_role_data(layout, "api", frozenset({"db"}), sure=True)
    assert not (layout.state / "api" / "dump.rdb").is_symlink()


def test_the_count_of_connection_errors_does_not_keep_the_folder_of_a_removed_worker(tmp_path):
    folder = tmp_path / "nodes" / "ws1@10.0.0.1"
    folder.mkdir(parents=True)
    error_count.write(str(folder), 0)
    node_folder.remove(folder)
    assert not folder.exists()
