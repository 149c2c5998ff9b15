"""The parameter `sandbox` with real processes. The server's directory lies in /tmp, which is the harder case."""

import collections
import json
import os
import pathlib
import pwd
import shutil
import socket
import subprocess
import sys
import tempfile

import pytest

from nodeagent import testing
from nodeagent.roles import job_type, process_type
from nodeagent.supervision import job_folder, launcher, orphans
from tests.support import conditions
from tiercast.api import job_messages
from tiercast_core import effects, role
from tiercast_core.document import model

pytestmark = [pytest.mark.integration, pytest.mark.root]
USER = pwd.getpwnam("daemon")
EVERYTHING = {"no_new_privileges": True, "private_tmp": True, "read_only_system": True}
STEPS = ("check", "pre_start", "command", "ready", "health", "post_stop")
UNPROTECTED = {"no_new_privileges": "0", "sees_host_tmp": "yes", "writes_outside": "yes"}
OBSERVE = """
answer() { if "$@" 2>/dev/null; then echo yes; else echo no; fi; }
{
echo no_new_privileges $(grep NoNewPrivs /proc/self/status | cut -f2)
echo sees_host_tmp $(answer test -e "$HOST_FILE" -o -e "$HOST_VAR_FILE")
echo writes_outside $(answer touch "$OUTSIDE/$0")
} > $0.new && mv $0.new $0.seen
"""


def create_folder(parent):
    folder = pathlib.Path(tempfile.mkdtemp(prefix="tiercast-test-", dir=parent))
    folder.chmod(0o755)
    return folder


@pytest.fixture
def folders():
    """Creates folders below the given parents, and deletes them after the test."""
    created = []
    yield lambda parent: created.append(create_folder(parent)) or created[-1]
    for folder in created:
        shutil.rmtree(folder)


@pytest.fixture
def root(folders):
    return folders("/tmp")


@pytest.fixture
def outside(folders):
    """A folder of the program's user that is neither temporary nor Tiercast's."""
    folder = folders("/var/lib")
    os.chown(folder, USER.pw_uid, USER.pw_gid)
    return folder


def service(script, **more):
    """Return a program that is ready once its script has succeeded."""
    command = ["sh", "-ec", f"{script}\ntouch {{state}}/started; exec sleep 600"]
    ready = {"exec": ["rm", "{state}/started"]}
    defaults = {"user": "daemon", "sandbox": EVERYTHING, "restart": "never", "health": {"exec": ["true"]}}
    return {"command": command, "ready": ready, **defaults, **more}


def refusal_of(action, params):
    with pytest.raises(role.RoleRefusedError) as refusal:
        action(params)
    return refusal.value


@pytest.mark.parametrize("user", ["daemon", "root"])
@pytest.mark.parametrize(
    ("settings", "effect"),
    [
        ({}, {}),
        ({"no_new_privileges": True}, {"no_new_privileges": "1"}),
        ({"private_tmp": True}, {"sees_host_tmp": "no"}),
        ({"read_only_system": True}, {"writes_outside": "no"}),
        (EVERYTHING, {"no_new_privileges": "1", "sees_host_tmp": "no", "writes_outside": "no"}),
    ],
)
def test_each_setting_applies_to_the_command_its_hooks_and_its_probes(folders, outside, settings, effect, user):
    root, hidden = folders("/tmp"), {"HOST_FILE": folders("/tmp"), "HOST_VAR_FILE": folders("/var/tmp")}
    params = {step: ["sh", "-c", OBSERVE, step] for step in STEPS}
    params["command"][2] += "exec sleep 600"
    params["ready"][2] += "test -e command.seen"
    params |= {probe: {"exec": params[probe], "interval": "100ms"} for probe in ("ready", "health")}
    params["environment"] = {name: str(path) for name, path in (hidden | {"OUTSIDE": outside}).items()}
    with testing.Node(process_type.TYPE, root) as node:
        node.start({**params, "user": user, "sandbox": settings})
        conditions.until((root / "state/role1/health.seen").exists, "the health probe has run")
    for step in STEPS:
        lines = (root / f"state/role1/{step}.seen").read_text().splitlines()
        assert dict(map(str.split, lines)) == UNPROTECTED | effect, step


def test_the_variable_of_a_grant_forces_no_new_privileges_even_for_a_frequent_probe(root):
    is_set = "grep -q 'NoNewPrivs:.1' /proc/self/status"
    health = {"exec": ["sh", "-c", f"{is_set}; echo $? $PPID >> probes"], "interval": "100ms"}
    forced = {"environment": {model.NO_NEW_PRIVILEGES_VARIABLE: "1"}, "sandbox": {"no_new_privileges": False}}
    probes = root / "state/role1/probes"
    with testing.Node(process_type.TYPE, root) as node:
        node.start(service(is_set, health=health, **forced))
        conditions.until(
            lambda: probes.exists() and len(set(probes.read_text().splitlines())) > 1,
            "a starter has run the probe",
        )
    assert {line.split()[0] for line in probes.read_text().splitlines()} == {"0"}


def test_a_role_shares_one_private_tmp_that_is_removed_with_the_role(root):
    name = f"{root.name}.note"
    hooks = {
        "pre_start": ["sh", "-c", f"echo pre_start | tee /tmp/{name} > /var/tmp/{name}"],
        "health": {"exec": ["test", "-s", f"/tmp/{name}"]},
        "post_stop": ["sh", "-c", f"cat /tmp/{name} /var/tmp/{name} > notes"],
    }
    with testing.Node(process_type.TYPE, root) as node:
        node.start(service(f"echo command >> /tmp/{name}; test $(stat -c %a /tmp) = 1777", **hooks))
        assert not any(pathlib.Path(parent, name).exists() for parent in ("/tmp", "/var/tmp"))
        assert len(list(root.rglob(name))) == 2
    assert (root / "state/role1/notes").read_text().split() == ["pre_start", "command", "pre_start"]
    assert not list(root.rglob(name))


def test_the_private_tmp_of_a_killed_worker_process_is_removed_without_following_links(root, outside):
    (outside / "kept").touch()
    private = orphans.private_tmp_path(root, "shop")
    (private / "tmp").mkdir(parents=True)
    (private / "tmp/link").symlink_to(outside)
    orphans.kill_all(root, "shop")
    assert private.exists()
    orphans.kill_all(root)
    assert (private.exists(), (outside / "kept").exists()) == (False, True)


def test_each_run_of_a_job_starts_with_an_empty_private_tmp(root, outside):
    script = f"cat /tmp/note; ! touch {outside}/file 2>/dev/null; grep -c 'NoNewPrivs:.1' /proc/self/status"
    params = {"command": ["sh", "-ec", script], "pre_start": ["sh", "-c", "echo run >> /tmp/note"]}
    folder = job_folder.Folder(root, "role1")
    with testing.Node(job_type.TYPE, root) as node:
        node.start({**params, "user": "daemon", "sandbox": EVERYTHING})
        for number in (1, 2):
            run = f"{number:016x}"
            assert folder.submit(job_folder.Request(number, run, job_messages.REQUEST)) == ""
            conditions.until(lambda run=run: folder.result(run).is_finished, "the run has finished")
            assert (folder.result(run).output, list(outside.iterdir())) == ("run\n1\n", [])


@pytest.mark.parametrize("parent", ["/tmp", "/var/tmp", "/var/lib"])
@pytest.mark.parametrize("link_parent", [None, "/tmp", "/var/lib"])
def test_a_program_reaches_what_tiercast_gives_it(folders, parent, link_parent):
    root, data, directory = folders(parent), folders(parent), folders(parent)
    if link_parent:
        (link := folders(link_parent) / "server").symlink_to(root)
        root = link
    for path in (root / "releases/app", root / "run/view.sock", directory / "page"):
        path.parent.mkdir(exist_ok=True)
        path.write_text("given")
    script = f"""
        grep given page {{files}}/conf {{secret:db}} {root}/releases/app $TIERCAST_SOCKET -c | grep -c :1 > {{state}}/count
        touch {data}/row /dev/shm/{data.name}; rm /dev/shm/{data.name}; echo logged > /dev/stderr
        for path in page {root}/releases/app {root}/identity; do if touch $path; then exit 1; fi; done
    """  # noqa: E501 verbatim text
    with testing.Node(process_type.TYPE, root, second_schema=True) as node:
        given = {"files": {"conf": "given"}, "secrets": {"db": node.secret(b"given")}}
        node.start(service(script, user="root", directory=str(directory), data_directory=str(data), **given))
    assert ((root / "state/role1/count").read_text(), (data / "row").exists()) == ("5\n", True)


def test_a_program_can_use_the_notify_socket_and_a_socket_of_the_server(root):
    (root / "run").mkdir()
    script = (
        "import os, socket, time; socket.socket(socket.AF_UNIX).connect(os.environ['TIERCAST_SOCKET']);"
        "socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'READY=1', '\\0' + os.environ['NOTIFY_SOCKET'][1:]);"
        "time.sleep(600)"
    )
    command = [os.path.realpath(sys.executable), "-c", script]
    with socket.socket(socket.AF_UNIX) as listener, testing.Node(process_type.TYPE, root) as node:
        listener.bind(str(root / "run/view.sock"))
        listener.listen()
        report = node.start({"command": command, "ready": {"notify": True}, "sandbox": EVERYTHING})
        assert report.health is role.Health.HEALTHY


def test_a_change_of_the_sandbox_or_of_its_data_directory_restarts_the_program(root, outside):
    with testing.Node(process_type.TYPE, root) as node:
        node.start(service("true", sandbox={}))
        assert node.change(service("true", sandbox={}, data_directory="{state}/data")) == "hot"
        assert node.change(service("true", data_directory="{state}/data")) == "restart"
        assert node.change(service("true", data_directory=str(outside))) == "restart"


def test_a_program_can_replace_a_data_directory_inside_its_state_directory(root):
    with testing.Node(process_type.TYPE, root) as node:
        hook = ["sh", "-c", "mkdir data.1 && ln -s data.1 data"]
        node.start(service("touch data/row; mv data.1 data.2", pre_start=hook, data_directory="{state}/data"))
    assert (root / "state/role1/data.2/row").exists()


@pytest.mark.parametrize("owner", [0, USER.pw_uid])
def test_only_a_link_of_root_makes_a_data_directory_elsewhere_writable(root, outside, owner):
    params = service("touch data/row", data_directory="{state}/data")
    with testing.Node(process_type.TYPE, root) as node:
        node.start(service("true"))
        (root / "state/role1/data").symlink_to(outside)
        os.lchown(root / "state/role1/data", owner, -1)
        if owner:
            assert "does not belong to root" in refusal_of(node.change, params).detail
        else:
            node.change(params)
    assert (outside / "row").exists() == (owner == 0)


def test_a_program_that_cannot_work_in_its_sandbox_is_rejected_with_the_cause(root, folders):
    command = shutil.copy("/bin/true", folders("/tmp"))
    causes = {
        f"private_tmp hides the command {command}": {"pre_start": [command]},
        f"{root.name}/data does not exist": {"data_directory": f"/var/lib/{root.name}/data"},
        "if it kept /tmp writable": {"data_directory": "/tmp"},
        "if it kept / writable": {"data_directory": "/"},
    }
    with testing.Node(process_type.TYPE, root) as node:
        for cause, more in causes.items():
            refusal = refusal_of(node.start, service("true", **more))
            assert (refusal.code, cause in refusal.detail) == ("sandbox_unavailable", True), refusal.detail
    assert not list(root.rglob("*.private-tmp"))


SERVER = """
import json, sys
from coordinator import role
from tiercast_core.support import syscalls
from nodeagent import testing
from nodeagent.roles import process_type

exec(sys.argv[3])
with testing.Node(process_type.TYPE, sys.argv[1]) as node:
    try:
        print(node.start(json.loads(sys.argv[2])).health)
    except role.RoleRefusedError as refusal:
        print(refusal.code, refusal.detail)
    print(open("/proc/self/mountinfo").read())
"""
WITHOUT_CAPABILITY = ["setpriv", "--bounding-set=-sys_admin"]


def run_server(wrapper, root, params, setup=""):
    """Run a role in a process of its own. Return the result of its start, and the mounts of that process."""
    command = [*wrapper, sys.executable, "-c", SERVER, root, json.dumps(params), setup]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout.split("\n", 1)


@pytest.mark.parametrize(
    ("setting", "wrapper", "setup", "cause"),
    [
        ("private_tmp", WITHOUT_CAPABILITY, "", "CAP_SYS_ADMIN"),
        ("read_only_system", WITHOUT_CAPABILITY, "", "CAP_SYS_ADMIN"),
        ("read_only_system", [], "syscalls._MOUNT_SETATTR = 9999", "Linux 5.12"),
        ("no_new_privileges", [], "syscalls._PR_SET_NO_NEW_PRIVS = 9999", "no_new_privileges"),
    ],
)
def test_a_server_that_cannot_provide_a_setting_rejects_the_role(root, setting, wrapper, setup, cause):
    params = service("touch ran", sandbox={setting: True}, check=["touch", "ran"])
    result, _mounts = run_server(wrapper, root, params, setup)
    assert (result.split()[0], cause in result) == ("sandbox_unavailable", True), result
    assert not list(root.rglob("ran"))


def test_a_command_does_not_run_if_its_sandbox_fails_after_the_check(root):
    mounts = effects.Mounts(str(root / "private"), read_only_system=True, state_directories=(str(root),))
    command = effects.Command(("/bin/touch", "ran"), {}, str(root), os.devnull, effects.Bounds(mounts=mounts))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("tiercast_core.support.syscalls._MOUNT_SETATTR", 9999)
        with pytest.raises(OSError, match=r"Linux 5\.12"):
            launcher.LinuxLauncher().spawn(command)
    assert not (root / "ran").exists()


def count_mounts(table):
    """Count the rows of a mount table by mount point and options."""
    return collections.Counter(tuple(row.split()[4:6]) for row in table.strip().splitlines())


def test_submounts_are_read_only_and_no_mount_reaches_the_machine(root, outside):
    disk, own = root / "state/role1/disk", root / "state/role1/own"
    for path in (disk, own):
        path.mkdir(parents=True)
    mounts = f'mount -t tmpfs none {outside} && mount -t tmpfs none {disk} && mount --make-rshared / && exec "$@"'
    wrapper = ["unshare", "--mount", "sh", "-c", mounts, "sh"]
    script = f"if touch {outside}/file; then exit 1; fi; mountpoint disk; touch disk/row; mount -t tmpfs none own"
    save_mounts = f"import shutil; shutil.copyfile('/proc/self/mountinfo', '{root}/mounts')"
    result, table = run_server(wrapper, root, service(script, user="root"), save_mounts)
    assert result == "healthy"
    before, during = (count_mounts(one) for one in ((root / "mounts").read_text(), table))
    assert not during - before
    # A concurrent test that deletes its mount point removes that mount from every namespace.
    assert not [point for point, _options in before - during if pathlib.Path(point).exists()]
