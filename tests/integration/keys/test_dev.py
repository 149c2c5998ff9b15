"""`tiercast dev` and `tiercast.testing`, as docs/how-to/develop.md describes them."""

import contextlib
import os
import pathlib
import re
import shlex
import signal
import socket
import subprocess
import sys
import tempfile

import pytest

from bench.demo import cleanup
from tests.support import installation, manual
from tests.support.conditions import until

pytestmark = pytest.mark.system
START_S = 180


class User:
    """A user with no contexts, whose TMPDIR is too long for Unix sockets."""

    def __init__(self, root):
        self.root, self.config, self.temporary = root, root / "config", root / ("t" * 110)
        self.config.mkdir()
        self.temporary.mkdir()
        self.command = [str(installation.command())]
        self.environment = {
            "XDG_CONFIG_HOME": str(self.config),
            "TMPDIR": str(self.temporary),
            "PATH": os.environ["PATH"],
        }
        self.started = []

    def run(self, *words, **variables):
        argv, environment = [*self.command, *words], self.environment | variables
        return subprocess.run(argv, env=environment, cwd=self.root, capture_output=True, text=True, check=False)

    def start(self, *words, prefix=(), **options):
        """Start `tiercast dev`, and return its process and its output up to a line that starts with `Ctrl-C`."""
        process = subprocess.Popen(
            [*prefix, *self.command, "dev", *words],
            env=self.environment,
            cwd=self.root,
            stdout=subprocess.PIPE,
            text=True,
            **({"process_group": 0} | options),
        )
        self.started.append(process)
        text = ""
        while "Ctrl-C" not in text:
            text += process.stdout.readline() or pytest.fail(f"`tiercast dev` has exited: {text}")
        return process, text

    def processes(self):
        """Return the processes that work for this user. The server's own have their directory in the root."""
        return cleanup.belonging(self.root)

    def files(self):
        return [*self.temporary.iterdir(), *(path for path in self.config.rglob("*") if not path.is_dir())]


def exported(text):
    return dict(shlex.split(line)[1].split("=", 1) for line in text.splitlines() if line.startswith("export "))


@pytest.fixture
def user():
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as root:
        one = User(pathlib.Path(root))
        try:
            yield one
        finally:
            for process in one.started:
                with process:
                    process.kill()
            cleanup.sweep(one.root)


@pytest.mark.etcd
@pytest.mark.root
def test_a_user_without_root_starts_a_server_uses_it_from_another_terminal_and_presses_ctrl_c(user):
    # The capability only lets the user read the installation, wherever the checkout is.
    reads = ("--inh-caps=+dac_read_search", "--ambient-caps=+dac_read_search")
    user.command[:0] = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups", *reads]
    for folder in (user.root, user.config, user.temporary):
        os.chown(folder, 65534, 65534)
    keyboard, terminal = os.openpty()
    process, text = user.start(prefix=("setsid", "--ctty"), stdin=terminal, process_group=None)
    variables = exported(text)
    assert text.startswith("ready")
    assert re.search(rf"{variables['TIERCAST_SERVER']}/#login=\S+", text)

    assert user.run("kv", "put", "greeting", "hello").returncode == 0
    assert (
        user.run("python", "-c", "import tiercast; print(tiercast.Client().get('greeting').text)").stdout == "hello\n"
    )
    assert (
        subprocess.check_output(["etcdctl", "get", "greeting"], env=variables | user.environment)
        == b"greeting\nhello\n"
    )
    until(lambda: user.run("status", "--exit-code").returncode == 0, "the system converges")

    second = user.run(
        "dev",
        "--",
        "sh",
        "-c",
        '"$0" kv get greeting; echo "$ETCDCTL_USER"; exit 7',
        user.command[-1],
        ETCDCTL_USER="real",
    )
    assert (second.returncode, second.stdout) == (7, "\n")
    assert "greeting" in second.stderr
    assert "tca_" not in second.stderr

    directory = pathlib.Path(variables["TIERCAST_DIR"])
    visible = [
        *directory.parent.rglob("*.log"),
        *(pathlib.Path(f"/proc/{one.pid}/cmdline") for one in user.processes()),
    ]
    assert len(visible) > 6
    assert not [path for path in visible if variables["TIERCAST_TOKEN"].encode() in path.read_bytes()]

    os.write(keyboard, b"\x03")
    assert process.wait(START_S) == 0
    link_folder = directory.parents[1]
    assert (user.processes(), cleanup.belonging(link_folder), user.files(), link_folder.exists()) == ([], [], [], False)
    assert "no system is configured" in user.run("kv", "get", "greeting").stderr
    os.close(keyboard)
    os.close(terminal)


def test_a_directory_keeps_its_keys_through_a_kill_taken_ports_and_a_revoked_token(user):
    script = '"$0" kv put kept yes; sleep 1000 & env | sed "s/^/export /" | grep -E "TIERCAST|ETCD"; echo Ctrl-C; wait'
    process, text = user.start("--dir", "data", "--", "sh", "-c", script, *user.command)
    first = exported(text)
    refused = user.run("dev", "--dir", "data")
    assert (refused.returncode, str(process.pid) in refused.stderr) == (10, True)
    process.kill()
    until(lambda: not user.processes(), "nothing stays running", START_S)
    assert user.files() == []

    process, text = user.start("--dir", "data")
    assert exported(text) == first
    assert user.run("kv", "put", "last", "write").returncode == 0
    ports = re.findall(r":(\d+)$", text, re.MULTILINE)
    ports.append(user.run("python", "-c", PRINT_COORDINATOR_PORT).stdout)
    cleanup.sweep(user.root)  # a power cut, which leaves the file for discovery
    assert "no system is configured" in user.run("kv", "get", "kept").stderr

    with contextlib.ExitStack() as taken:
        for port in set(map(int, ports)):
            taken.enter_context(socket.create_server(("127.0.0.1", port)))
        process, text = user.start("--dir", "data")
        moved = exported(text)
        assert moved["TIERCAST_SERVER"] != first["TIERCAST_SERVER"]
        assert moved["TIERCAST_TOKEN"] == first["TIERCAST_TOKEN"]
        assert [user.run("kv", "get", key).stdout for key in ("kept", "last")] == ["yes\n", "write\n"]
        until(lambda: user.run("status", "--exit-code").returncode == 0, "the system converges")
        assert user.run("admin", "token", "revoke", moved["TIERCAST_TOKEN"].split("_")[1]).returncode == 0
        process.terminate()
        assert process.wait(START_S) == 0

    script = "trap '\"$0\" kv get kept; exit 3' TERM; echo Ctrl-C; sleep 1000 & wait"
    process, _ = user.start("--dir", "data", "--", "sh", "-c", script, *user.command)
    process.terminate()
    assert (process.stdout.read(), process.wait(START_S)) == ("yes\n", 3)
    assert (user.processes(), user.files()) == ([], [])


PRINT_COORDINATOR_PORT = """
import tiercast
from tiercast.connection import api_client
from tiercast.api import kv
print(tiercast.Client()._api.call(api_client.Ask(path="/api/admin/v1/kv/endpoints")).as_(kv.Endpoints).endpoints[0].port)
"""


WRITES_WITH_BOTH_CLIENTS = """
import asyncio, tiercast, tiercast.aio
client = tiercast.Client()
for value in ("1", "2", b"\\xff"):  # the later puts take the shortcut of the direct connection
    client.put("flags/checkout", value)
with client.lock("jobs/lock"), client.semaphore("jobs/pool", 2), client.register("jobs/service", ""):
    pass
entries = asyncio.run(tiercast.aio.Client(client).history("flags/checkout"))
assert entries == client.history("flags/checkout")
print([(entry.key, entry.account, entry.data) for entry in entries])
"""


@pytest.mark.etcd
def test_a_wrong_flag_is_traced_to_its_author_and_undone(user):
    variables = exported(user.start()[1]) | user.environment

    def run(*words):
        done = user.run(*words)
        assert done.returncode == 0, done.stderr
        return done.stdout

    written = [("/kv/flags/checkout", "dev", value) for value in (b"\xff", b"2", b"1")]
    assert run("python", "-c", WRITES_WITH_BOTH_CLIENTS) == f"{written}\n"
    for words in (("put", "flags/checkout", "on"), ("del", "--prefix", "flags/"), ("lock", "jobs/lock", "true")):
        subprocess.run(["etcdctl", *words], env=variables, check=True, capture_output=True)
    run("kv", "revert", "flags/checkout")
    rows = [line.split()[3:] for line in run("kv", "history", "--prefix").splitlines()[1:]]
    values = ("on", "(deleted)", "on", "\\xff", "2", "1")
    assert rows == [["dev", "/kv/flags/checkout", value] for value in values]
    assert run("kv", "del", "flags/checkout", "--purge") == "removed 1 key and 6 history entries\n"
    (user.root / "system.yaml").write_text(run("show", "active", "--document"))
    assert run("plan", "system.yaml").startswith("unchanged")


WRITES_A_TYPO = """
import asyncio, tiercast, tiercast.aio
async def put(value):
    await tiercast.aio.Client(client).put("shop/port", value)
client = tiercast.Client()
for write in (lambda value: client.put("shop/port", value), lambda value: asyncio.run(put(value))):
    write("8080")
    try:
        write("808O")
    except tiercast.errors.UsageError as error:
        print(error.message)
with client.lock("shop/lock"):
    print(client.get("shop/port").text)
"""


@pytest.mark.etcd
def test_a_schema_from_kv_configure_rejects_a_typo_from_every_client(user):
    variables = exported(user.start()[1]) | user.environment
    schema = '{"properties": {"port": {"type": "integer"}}, "additionalProperties": false}'
    (user.root / "shop.json").write_text(schema, encoding="utf-16")
    for value in ("typo", "1"):
        user.run("kv", "put", "shop/port", value)
    configure = ("kv", "configure", "shop/", "--publish", "--history", "--schema", "shop.json", "--yes")
    assert user.run(*configure).returncode == 0
    assert "publish" in user.run("show", "active", "--document").stdout
    assert user.run(*configure).stdout.startswith("unchanged")

    message = "the schema rejects shop/port: expected an integer (rule `type`)"
    assert message in user.run("kv", "revert", "shop/port").stderr
    assert user.run("python", "-c", WRITES_A_TYPO).stdout == f"{message}\n{message}\n8080\n"
    valid, typo, lock = (
        subprocess.run(["etcdctl", *words], env=variables, check=False, capture_output=True, text=True)
        for words in (("put", "shop/port", "80"), ("put", "shop/port", "8O"), ("lock", "shop/lock", "true"))
    )
    assert (valid.returncode, lock.returncode, message in typo.stderr) == (0, 0, True)

    assert user.run("kv", "configure", "shop/", "--no-history", "--yes").returncode == 64  # it belongs to that of /kv/
    assert user.run("kv", "configure", "shop/{site}/", "--history", "--yes").returncode == 64
    assert user.run("kv", "configure", "shop/", "--no-schema", "--yes").returncode == 0
    assert user.run("kv", "put", "shop/port", "808O").returncode == 0


def test_a_directory_with_other_content_is_rejected_and_left_alone(user):
    (user.root / "data" / "identity").mkdir(parents=True)
    assert user.run("dev", "--dir", "data").returncode == 10
    assert [path.name for path in (user.root / "data").iterdir()] == ["identity"]


def test_the_test_suite_of_the_manual_passes_although_the_user_has_another_system(user):
    (example,) = manual.python_examples("how-to/develop.md")
    (user.root / "test_example.py").write_text(example)
    other = {"TIERCAST_SERVER": "https://127.0.0.1:1", "TIERCAST_TOKEN": "other", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    argv = [sys.executable, "-m", "pytest", "-W", "error", "test_example.py"]
    done = subprocess.run(
        argv, env=user.environment | other, cwd=user.root, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout
    assert (user.processes(), user.files()) == ([], [])


def test_the_server_of_a_test_suite_is_not_discovered_and_stops_when_the_suite_is_killed(user):
    program = (
        "import dataclasses, tiercast.testing\nwith tiercast.testing.server() as client:\n"
        " client.settings('empty/', dataclasses.make_dataclass('Shop', [('size', int, 1)])); print(flush=True); input()"
    )
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(
        [installation.python(), "-c", program], env=user.environment, cwd=user.root, **pipes
    ) as suite:
        assert suite.stdout.readline() == b"\n"
        assert "no system is configured" in user.run("kv", "get", "greeting").stderr
        suite.send_signal(signal.SIGKILL)
    until(lambda: not user.processes(), "nothing stays running", START_S)
    assert user.files() == []


@pytest.mark.etcd
@pytest.mark.extended
def test_the_plain_etcd_port_is_open_only_on_request_and_keeps_its_password(user):
    words, script = ("dev", "--dir", "data"), 'echo "$ETCDCTL_ENDPOINTS $ETCDCTL_USER" && etcdctl put a 1'
    first, second = (user.run(*words, "--etcd-plain-port", "0", "--", "sh", "-c", script) for _ in range(2))
    assert re.fullmatch(r"http://127.0.0.1:\d+ dev:\S+\nOK\n", first.stdout), first
    assert second.stdout == first.stdout, second
    assert re.fullmatch(r"https://\S+ \nOK\n", user.run(*words, "--", "sh", "-c", script).stdout)
    with socket.create_server(("127.0.0.1", 0)) as other:
        taken = user.run(*words, "--etcd-plain-port", str(other.getsockname()[1]), "--", "true")
    assert (taken.returncode != 0, "cannot listen" in taken.stderr) == (True, True)
