"""Several watches of `kv render` with a real coordinator, whose clock advances only when a test says so."""

import contextlib
import itertools
import os
import stat
import subprocess
import sys

import pytest

import tiercast
from tests.support import conditions, direct_world
from tiercast.api import base, kv, readers, secrets, staged_changes
from tiercast.common import key_secrets

pytestmark = pytest.mark.integration
V = base.Verb
FOLDERS = (f"proxy{number}/" for number in itertools.count())
STAGE_S = 0.2
COMMAND = """if True:
    from tiercast_cli import main
    from tiercast_cli.keys.render import schedule, secret_values
    schedule._FIRST_RETRY_S, secret_values.CHECK_S = 0.05, 0.2
    main.main()
"""
RELOAD = """[ ! -e stopped ] || exit 1
cat out >> loaded
until [ ! -e ../closed ] || grep -q good out; do sleep 0.05; done
! grep -q wrong out"""
LOOP = "{% for name, value in keys('').items() %}{{ name }}={{ value }} {% endfor %}\n\n"


@pytest.fixture(scope="module")
def system(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch, direct_world.running(tmp_path_factory.mktemp("render")) as running:
        for name, seconds in {"PROOF_S": 0.1, "ASK_S": 0.1, "REPORT_S": 0.3}.items():
            patch.setattr(f"tiercast_core.propagation.keys.turns.{name}", seconds)
        patch.setattr("coordinator.keys.guarded.SCHEMA_COST", 0)
        patch.setattr("coordinator.settings.staged.controller.POLL_S", 0.1)
        running.mic.ctx.kv.pace = type(running.mic.ctx.kv.pace)(10**6, 0.001)
        yield running


class Proxies:
    def __init__(self, system, directory, stack):
        self.system, self.directory, self.stack, self.prefix = system, directory, stack, next(FOLDERS)
        self.client = stack.enter_context(contextlib.closing(system.client()))
        system.request(V.KV_TXN, kv.Txn(folder=self._guard(), schema=kv.SchemaChange(prefix=self.prefix, text="{}")))
        self.client.put(f"{self.prefix}backend", "good")
        self.token = system.new_token(self.prefix[:-1], scopes=(f"kv:{self.prefix}:r", f"reveal:{self.prefix}"))

    def _guard(self):
        found = self.system.request(V.KV_GET, kv.Range(key=self.prefix, prefix=True))
        return kv.FolderGuard(prefix=self.prefix, revision=found["revision"], count=len(found["items"]))

    def launch(self, name, template=LOOP, options=("--watch", "--", "sh", "-c", RELOAD)):
        (own := self.directory / name).mkdir(exist_ok=True)
        (own / "t.j2").write_text(template)
        login = {"TIERCAST_SERVER": self.system.url, "TIERCAST_CA": str(self.system.ca), "TIERCAST_TOKEN": self.token}
        command = [sys.executable, "-c", COMMAND, "kv", "render", "t.j2", "out", "--key-prefix", self.prefix, *options]
        with (own / "messages").open("w") as messages:
            process = self.stack.enter_context(
                subprocess.Popen(command, env=os.environ | login, cwd=own, stderr=messages)
            )
        self.stack.callback(process.terminate)
        return process

    def start(self, names):
        for name in names:
            self.launch(name)
        self.await_readers(*["current"] * len(names))

    def stage(self, backend):
        key = f"{self.prefix}backend"
        write = staged_changes.Write(key=key, value=backend, revision=self.client.get(key).mod_revision)
        request = staged_changes.NewChange(folder=self._guard(), writes=(write,), stages=(), stage_s=STAGE_S)
        self.system.request(V.KV_STAGE, request)

    def store_secret(self, password):
        self.system.request(V.SECRET_PUT, secrets.Put(name=f"{self.prefix}password", value=password))
        for marker in key_secrets.to_markers({f"/kv/{self.prefix}password": f"s{key_secrets.SECRET}"}):
            self.client.txn(success=[tiercast.Put(marker, "")])

    def await_readers(self, *texts):
        def match():
            listed = self.system.request(V.KV_READERS, readers.ListReaders(prefix=self.prefix))["readers"]
            found[:] = sorted(f"{one['state']}: {one['reason']}{one['postponed']}" for one in listed)
            return len(found) == len(texts) and all(map(str.startswith, found, texts, strict=False))

        found = []
        conditions.until(match, lambda: f"the readers are {texts}, not {found}")

    def having(self, text, file="out"):
        return sorted(path.parent.name for path in self.directory.glob(f"*/{file}") if text in path.read_text())


@pytest.fixture
def proxies(system, tmp_path):
    with contextlib.ExitStack() as stack:
        yield Proxies(system, tmp_path, stack)


def test_one_proxy_tries_a_wrong_value_and_gets_its_earlier_file_back(proxies):
    proxies.start("abc")
    proxies.stage("wrong")
    staged = proxies.system.mic.ctx.kv.owned.staged
    conditions.until(lambda: staged[f"/kv/{proxies.prefix}".encode()].change.state == staged_changes.WENT_BACK)
    proxies.await_readers(*["current"] * 3)
    assert len(proxies.having("wrong", "loaded")) == 1
    assert proxies.having("put back the earlier content", "messages") == proxies.having("wrong", "loaded")


def test_the_earlier_file_stays_while_the_stored_value_is_rejected(proxies):
    proxies.start("a")
    proxies.client.txn(success=[tiercast.Put(f"{proxies.prefix}backend", "wrong")])
    proxies.await_readers("rejected: the reload command exited with code 1")
    assert proxies.having("backend=good") == ["a"]
    proxies.client.txn(success=[tiercast.Put(f"{proxies.prefix}backend", "other")])
    proxies.await_readers("current")
    assert proxies.having("backend=other") == ["a"]


def test_waiting_and_new_proxies_keep_the_earlier_value_and_still_get_other_changes(proxies):
    proxies.start("ab")
    (proxies.directory / "closed").touch()
    proxies.stage("new")
    (first,) = conditions.until(lambda: proxies.having("new", "loaded"))
    proxies.launch("c")
    proxies.await_readers("waiting: ", *["waiting: its turn comes after"] * 2)
    proxies.client.txn(success=[tiercast.Put(f"{proxies.prefix}member", "1")])
    conditions.until(lambda: proxies.having("backend=good member=1") == sorted({*"abc"} - {first}))
    (proxies.directory / "closed").unlink()
    proxies.await_readers(*["current"] * 3)
    assert proxies.having("backend=new member=1") == list("abc")


def test_a_stopped_daemon_passes_its_turn_on_and_rejects_nothing(proxies):
    proxies.start("ab")
    for name in "ab":
        (proxies.directory / name / "stopped").touch()
    proxies.stage("new")
    proxies.await_readers(*["waiting: the reload command fails with the previous values too"] * 2)
    for name in "ab":
        (proxies.directory / name / "stopped").unlink()
    proxies.await_readers("current", "current")
    assert proxies.having("backend=new", "loaded") == ["a", "b"]


def test_a_loop_gets_the_secrets_of_its_folder_and_their_rotation_in_a_private_file(proxies):
    proxies.start("a")
    (file := proxies.directory / "a" / "out").chmod(0o664)
    for password in ("first", "second"):
        proxies.store_secret(password.encode())
        conditions.until(lambda password=password: proxies.having(f"backend=good password={password} ", "loaded"))
        proxies.await_readers("current")
    assert stat.S_IMODE(file.stat().st_mode) == 0o660


def test_a_template_without_the_right_to_a_secret_names_the_scope(proxies):
    proxies.store_secret(b"hunter2")
    assert proxies.launch("a", "{{ key('password', '') }}", ()).wait() == 0
    assert (proxies.having("hunter2"), stat.S_IMODE((proxies.directory / "a/out").stat().st_mode)) == (["a"], 0o600)
    proxies.token = proxies.system.new_token(f"{proxies.prefix[:-1]}-reader", scopes=(f"kv:{proxies.prefix}:r",))
    assert proxies.launch("b", LOOP, ()).wait() == 9
    assert (proxies.having(f"reveal:{proxies.prefix}", "messages"), proxies.having("good")) == (["b"], [])
