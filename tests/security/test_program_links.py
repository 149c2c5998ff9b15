"""Whatever a program with its own user puts into its directories, root does not touch other files on its behalf."""

import contextlib
import hashlib
import json
import os
import pathlib
import pwd
import shutil
import tempfile
import types

import pytest

from nodeagent import testing
from nodeagent.main import leave_system
from nodeagent.roles import process_params, process_type
from nodeagent.roles.programs import executables, finished, program_files
from nodeagent.servershell.old_data import program_data
from nodeagent.servershell.requests import exec_file, exec_upload
from nodeagent.supervision import (
    accounts,
    active_state,
    instance_data,
    launcher,
    mount_namespace,
    saved_settings,
    shared_data,
)
from tiercast import errors
from tiercast.common import settings
from tiercast_cli.keys.render import output_file
from tiercast_cli.local.agent import clean
from tiercast_core import effects, role
from tiercast_core.document import standby
from tiercast_core.host import safe_files
from tiercast_core.settings import program_problems

pytestmark = pytest.mark.root
USER = pwd.getpwnam("daemon")
SECRET = b"#!/only/root/knows\n"
FILES = {"shop.conf": program_files.FileSpec(b"tax 7")}
MARKER = standby.Marker("copy", 1)


class Server:
    """A server with the role `shop`, and a directory that only root may enter."""

    def __init__(self, root):
        self.layout, self.guarded = settings.ServerDirectoryLayout(root / "server"), root / "guarded"
        self.state = self.layout.state / "shop"
        self.files = program_files.Files(self.state, "shop")
        for folder in (self.layout.nodes, self.files.directory, self.state / "data", self.guarded / "shop"):
            folder.mkdir(mode=0o700, parents=True)
        self.guarded.chmod(0o700)
        (self.state / "files/.problems").mkdir()
        (self.state / saved_settings.CACHE_FOLDER).mkdir()
        for name in ("file", "shop.conf", "shop/shop.conf", ".shop.done", ".stopped", ".data", ".drained"):
            (self.guarded / name).write_bytes(SECRET)
            (self.guarded / name).chmod(0o700)
        self.hand_over(USER.pw_name)

    def hand_over(self, user):
        for folder in (self.state, self.files.directory.parent, self.files.directory, self.state / "files/.problems"):
            accounts.chown_directory(folder, self.layout.root, accounts.find(user, None), self.state)

    def plant(self, name, kind):
        path = self.state / name
        if path.is_dir():
            shutil.rmtree(path)
        if kind == "hard link":
            path.hardlink_to(self.guarded / "file")
            return
        if kind == "fifo":
            os.mkfifo(path)
        else:
            path.symlink_to(self.guarded / "file" if kind == "link to a file" else self.guarded)
        os.lchown(path, USER.pw_uid, USER.pw_gid)

    def snapshot(self):
        paths = (self.guarded, *self.guarded.rglob("*"))
        return {path: (path.stat().st_mode, path.stat().st_uid, path.is_file() and path.read_bytes()) for path in paths}


@pytest.fixture
def server():
    with tempfile.TemporaryDirectory() as root:
        pathlib.Path(root).chmod(0o755)
        yield Server(pathlib.Path(root))


def install(server):
    server.files.stage(FILES)
    server.files.swap(FILES)
    assert (server.files.directory / "shop.conf").read_bytes() == b"tax 7"


def try_files(server):
    with server.files.scratch_directory() as folder:
        server.files.fill_scratch(folder, FILES)
        accounts.make_traversable(folder, server.layout.root, server.state)


def set_aside(server):
    (server.files.directory / "shop.conf").write_text("edited")
    install(server)


def record_success(server):
    params = process_params.ProcessParams(command=("true",), restart="never")
    target = types.SimpleNamespace(state=server.state, identity="shop", params=params)
    assert not finished.is_done(target)
    finished.mark_done(target)
    finished.clear_done(target)


def mark(server):
    data = instance_data.InstanceData(server.state, "", str(server.state / "data"))
    assert data.size_bytes() in {0, len(SECRET)}  # anybody can see the size of a hard link
    data.note_start()
    data.restore_marker_copy()
    data.mark(MARKER)
    data.note_stop()


def record_stop(server):
    assert instance_data.read_planned_stop(server.state) is None
    instance_data.write_planned_stop(server.state, instance_data.PlannedStop())
    instance_data.write_planned_stop(server.state, None)


def migrate(server):
    node = server.layout.nodes / "shop@1"
    (node / "files" / "shop").mkdir(parents=True)
    for name in ("files/shop/shop.conf", "dump"):
        (node / name).write_text("of 0.1.0")
    (node / "last-good").mkdir()
    (node / "last-good" / "shop.json").write_text('{"params": {"files": {"shop.conf": ""}}}')
    program_data.migrate(node, server.layout.state)


def download(server):
    with os.fdopen(exec_file.open_within(server.state, "data/file"), "rb") as file:
        return file.read()


def upload(server):
    partial = server.layout.root / "partial"
    with (
        partial.open("w+b") as file,
        exec_upload._open_directory(server.state, pathlib.Path("data"), 0o644) as folder,
    ):
        exec_upload._move_to_destination(file, partial, folder, "file", 0o644)


def check_command(server):
    try:
        return executables.check(str(server.state / "data/file"), "", server.state, {})
    except role.RoleRefusedError as refusal:
        return refusal.detail


def plan_sandbox(server):
    private = server.layout.nodes / "private"
    mounts = effects.Mounts(str(private), True, (str(server.state),), data_directory=f"{server.state}/data")
    binds = mount_namespace.plan_binds(mounts, f"{server.state}/data")
    assert not any(bind.source.path.is_relative_to(server.guarded) for bind in binds)


def render(server):
    file = output_file.OutputFile(server.state / "data/file")
    file.remove_leftovers()
    with file.stage(b"tax 7") as new:
        new.install(True)
    assert file.is_reload_pending()
    file.record_reload()


def pass_on_problem(server):
    assert "root" not in program_problems.read(server.state)
    program_problems.clear(server.state)


def withdraw_settings(server):
    saved_settings.remove_withdrawn(server.layout.root)


def give_back(server):
    with safe_files.open_folder(server.state, server.state) as folder:
        for name, handle in folder.handles():
            if name == "data":
                folder.give_from_root(name, handle, USER.pw_uid, USER.pw_gid)


def delete(server):
    clean.delete_removed_role_data(server.layout, "shop", frozenset(), sure=True)
    assert not server.state.exists()


FOLDERS = ("files", "files/shop")
OPERATIONS = {
    install: (*FOLDERS, "files/shop/shop.conf", "files/shop/.shop.conf.new~", "files/.shop.json"),
    set_aside: ("files/shop.aside",),
    try_files: (*FOLDERS, "files/.shop.json"),
    lambda server: server.files.changed_names(FILES): (*FOLDERS, "files/shop/shop.conf"),
    lambda server: server.hand_over("nobody"): (*FOLDERS, "data"),
    lambda server: accounts.make_traversable(server.files.directory, server.layout.root, server.state): FOLDERS,
    record_success: ("files", "files/.shop.done", "files/.shop.done.new"),
    mark: ("files", "files/.data", "files/.data.new", "files/.fingerprint", "data", "data/.tiercast-marker"),
    record_stop: ("files", "files/.stopped"),
    migrate: (*FOLDERS, "files/.shop.json", "files/shop/shop.conf", "dump", "dump.2.new"),
    download: ("data", "data/file"),
    upload: ("data", "data/file"),
    render: ("data", "data/file", "data/.file.reload", "data/.file.4194305.new"),
    pass_on_problem: ("files", "files/.problems", "files/.problems/0"),
    withdraw_settings: ("files", "files/.settings", "files/.settings/0.json"),
    check_command: ("data", "data/file"),
    plan_sandbox: ("data",),
    give_back: ("data",),
    delete: (*FOLDERS, "data"),
    lambda server: leave_system.remove_path(server.layout.state): ("data",),
}
CASES = [
    pytest.param(operation, name, id=f"{operation.__name__}-{name}")
    for operation, names in OPERATIONS.items()
    for name in names
]


@pytest.mark.parametrize("kind", ["link to a folder", "link to a file", "hard link", "fifo"])
@pytest.mark.parametrize(("operation", "name"), CASES)
def test_an_operation_neither_changes_nor_reveals_the_files_of_root(server, operation, name, kind):
    before = server.snapshot()
    server.plant(name, kind)
    try:
        outcome = repr(operation(server))
    except errors.NotFoundError as error:
        outcome = str(error)
        assert operation is download
    except (OSError, errors.RefusedError) as error:
        outcome = str(error)
        assert name in outcome
    assert "/only/root" not in outcome
    assert server.snapshot() == before


# `kv render` has no state directory, so it cannot tell the administrator's account from a program's user.
@pytest.mark.parametrize("operation", [one for one in OPERATIONS if one not in {download, render}])
def test_every_operation_succeeds_behind_a_link_of_the_administrator(server, operation):
    for number, path in enumerate((server.layout.state, server.layout.root)):
        path.symlink_to(path.rename(server.guarded.with_name(f"disk{number}")))
        os.lchown(path, 4242, 4242)  # the administrator's own account
    operation(server)
    assert not server.layout.root.joinpath("partial").exists()


def test_a_record_cannot_name_a_file_outside_the_directory(server):
    before, digest = server.snapshot(), hashlib.sha256(SECRET).hexdigest()
    names = {str(server.guarded / "file"): digest, "../../../../../guarded/shop.conf": "", "\0": "", "": ""}
    (server.state / "files" / ".shop.json").write_text(json.dumps(names))
    install(server)
    assert server.snapshot() == before


@pytest.mark.parametrize("mode", [0o700, 0o755])
def test_a_marker_cannot_name_a_data_directory_of_another_user(server, mode):
    server.guarded.chmod(mode)
    before, forged = server.snapshot(), {"marker": MARKER, "data_directory": str(server.guarded)}
    instance_data._write(server.state, instance_data.MARKER, forged)
    data = instance_data.InstanceData(server.state, None, None)
    assert (server.guarded in data.folders) == (mode == 0o755)
    with contextlib.suppress(safe_files.UnsafePathError):
        data.mark(MARKER)
    assert server.snapshot() == before


def test_a_program_may_link_its_data_directory_to_a_folder_of_its_own(server):
    disk = server.guarded.with_name("disk")
    disk.mkdir()
    (disk / "dump").write_text("sales")
    os.chown(disk, USER.pw_uid, USER.pw_gid)
    (server.state / "data").rmdir()
    (server.state / "data").symlink_to(disk)
    data = instance_data.InstanceData(server.state, "", str(server.state / "data"))
    data.mark(MARKER)
    assert (data.marker(), data.size_bytes()) == (MARKER, 5)


def test_a_folder_that_is_replaced_after_it_was_opened_redirects_nothing(server):
    before = server.snapshot()
    with safe_files.open_folder(server.state / "data", server.state) as folder:
        (server.state / "data").rename(server.state / "earlier")
        server.plant("data", "link to a folder")
        folder.replace("file", b"new")
    assert (server.state / "earlier" / "file").read_bytes() == b"new"
    assert server.snapshot() == before


def test_a_new_user_gets_the_files_that_are_only_linked_among_themselves(server):
    first = server.state / "data" / "first"
    first.touch()
    os.chown(first, USER.pw_uid, USER.pw_gid)
    (server.state / "second").hardlink_to(first)
    server.hand_over("nobody")
    assert first.owner() == "nobody"


def test_data_of_0_1_0_moves_to_another_file_system(server):
    with tempfile.TemporaryDirectory(dir="/dev/shm") as memory:
        source = pathlib.Path(memory, "tree")
        source.mkdir()
        (source / "dump").write_text("sales")
        before = server.snapshot()
        with safe_files.open_folder(server.state / "data", server.state) as folder:
            folder.move_in(source, "tree")
            assert folder.names() == ["tree"]
    assert (server.state / "data/tree/dump").read_text() == "sales"
    assert server.snapshot() == before


def test_a_program_cannot_claim_the_files_of_a_removed_role(server):
    payroll = server.layout.state / "payroll"
    (payroll / "files" / "payroll").mkdir(parents=True)
    (payroll / "wages").write_text("private")
    (server.state / "wages").symlink_to(payroll / "wages")
    os.lchown(server.state / "wages", USER.pw_uid, USER.pw_gid)
    shared_data.move_out_of_removed(server.layout.state, {"shop"})
    with pytest.raises(errors.InUseError, match="shop/wages"):
        clean.delete_removed_role_data(server.layout, "payroll", frozenset(), sure=True)
    assert (server.state / "wages").is_symlink()


def test_shared_data_of_0_1_0_is_still_rescued_after_the_role_has_got_a_user(server):
    (server.layout.state / "old").mkdir()
    (server.layout.state / "old" / "prices").write_text("shared")
    shared_data.replace_link(server.state / "prices", server.layout.state / "old" / "prices")
    server.hand_over("nobody")
    shared_data.move_out_of_removed(server.layout.state, {"shop"})
    assert not (server.state / "prices").is_symlink()


def test_a_program_cannot_supply_the_files_of_its_worker_process(server):
    node = server.layout.nodes / "shop@1"
    node.mkdir()
    server.plant(active_state.FOLDER, "link to a folder")
    (node / active_state.FOLDER).symlink_to(server.state / active_state.FOLDER)  # as 0.6.0 did
    program_data.remove_program_links(server.layout.nodes)
    assert not list(node.iterdir())


def test_a_program_cannot_supply_the_records_of_a_core_role(server):
    (server.layout.state / "relay").mkdir()
    for name in ("relay", "shop"):
        (server.layout.state / name / "head").touch()
    assert safe_files.find_core_role_files(server.layout.state, "head") == [server.layout.state / "relay" / "head"]


@pytest.mark.parametrize("kind", ["link to a folder", "link to a file", "fifo"])
@pytest.mark.parametrize("name", ["data", "data/file"])
def test_a_renewal_is_not_read_from_a_folder_that_a_program_has_created(server, name, kind):
    server.plant(name, kind)
    with pytest.raises(safe_files.UnsafePathError):
        active_state.read_owned(server.state / "data" / "file", 0)


def test_a_program_does_not_start_in_a_directory_that_its_user_cannot_reach(server):
    (server.guarded / "shop").chmod(0o755)
    server.plant("data", "link to a folder")
    bounds = effects.Bounds(user=USER.pw_uid, group=USER.pw_gid)
    command = effects.Command(
        argv=("/bin/true",), environment={}, directory=f"{server.state}/data/shop", log_path=os.devnull, bounds=bounds
    )  # fmt: skip
    with pytest.raises(OSError, match="data/shop"):
        launcher.LinuxLauncher().spawn(command)


def test_a_running_program_that_replaces_its_files_gets_a_refusal_that_names_the_path(server):
    before = server.snapshot()
    script = f"mv files earlier; ln -s {server.guarded} files; touch started; exec sleep 600"
    params = {"user": "daemon", "command": ["sh", "-c", script], "ready": {"exec": ["test", "-f", "started"]}}
    with testing.Node(process_type.TYPE, server.layout.root) as node:
        node.start(params)
        with pytest.raises(role.RoleRefusedError) as refusal:
            node.change({**params, "files": {"shop.conf": "tax 7"}})
    assert refusal.value.code == "cannot_write"
    assert "state/role1/files" in refusal.value.detail
    assert server.snapshot() == before


@pytest.mark.parametrize("name", ["file", "missing"])
def test_the_check_of_a_command_reveals_nothing_that_is_closed_to_its_user(server, name):
    closed = server.guarded / name
    params = {"user": "daemon", "command": [str(closed)]}
    assert executables.problems(process_type.TYPE.read(params)) == ()
    with testing.Node(process_type.TYPE, server.layout.root) as node:
        with pytest.raises(role.RoleRefusedError) as refusal:
            node.start(params)
        assert refusal.value.detail.startswith(f"the user daemon has no permission to reach or execute {closed}")
        with pytest.raises(role.RoleRefusedError) as refusal:
            node.start({**params, "command": [name], "environment": {"PATH": str(server.guarded)}})
        assert refusal.value.code == "command_missing"
        script = {"text": f"#!{closed}\n", "mode": "0700"}
        with pytest.raises(role.RoleRefusedError) as refusal:
            node.start({**params, "command": ["{files}/run"], "files": {"run": script}})
        assert refusal.value.code == "cannot_start"


def test_a_command_is_checked_with_the_group_of_its_program(server):
    command = pathlib.Path(shutil.copy("/bin/sleep", server.guarded.parent))
    shutil.chown(command, "root", "bin")
    command.chmod(0o750)
    params = {"user": "daemon", "command": [str(command), "600"], "ready": {"exec": ["true"]}}
    with testing.Node(process_type.TYPE, server.layout.root) as node:
        node.start({**params, "group": "bin"})
        with pytest.raises(role.RoleRefusedError) as refusal:
            node.change(params)
    assert refusal.value.code == "command_not_executable"


def test_a_program_inherits_neither_groups_nor_descriptors_of_root(server):
    script = "(id -G; ls /proc/$$/fd) > seen; touch started; exec sleep 600"
    params = {"user": "daemon", "command": ["sh", "-c", script], "ready": {"exec": ["test", "-f", "started"]}}
    groups = os.getgroups()
    os.setgroups([0, 4242])
    try:
        with (
            (server.guarded / "file").open() as file,
            testing.Node(process_type.TYPE, server.layout.root) as node,
        ):
            os.set_inheritable(file.fileno(), True)
            node.start(params)
    finally:
        os.setgroups(groups)
    assert (server.layout.state / "role1/seen").read_text().split() == [str(USER.pw_gid), "0", "1", "2"]
