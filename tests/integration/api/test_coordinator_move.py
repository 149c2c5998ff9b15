"""The coordinator and the only web role move to another server under programs that have `TIERCAST_SERVER`."""

import contextlib
import http.client
import json
import os
import pathlib
import ssl
import subprocess

import pytest

from bench.demo import addresses, cluster
from tests.support import conditions, installation
from tiercast.connection import contexts

pytestmark = [pytest.mark.system, pytest.mark.timeout(400)]
OLD, NEW = "127.0.87.1", "127.0.87.2"
PLACES = {name: addresses.ServerAddress(name, "central", address) for name, address in (("c1", OLD), ("c2", NEW))}
WAIT_S = 90
SCRIPTS = {
    "watch": """
        for changes in tiercast.Client().watch("shop/banner"):
            print(changes.events[-1].item.text if changes.events else "", flush=True)
    """,
    "new clients": """
        while True:
            client = tiercast.Client()
            print(client.get("shop/banner").text, flush=True)
            client.close()
            time.sleep(1)
    """,
    "asyncio": """
        async def main():
            client = tiercast.aio.Client()
            while True:
                print((await client.get("shop/banner")).text, flush=True)
                await asyncio.sleep(0.5)
        asyncio.run(main())
    """,
    "settings": """
        @dataclasses.dataclass
        class Shop:
            banner: str
        live = tiercast.Client().settings("shop/", Shop)
        while True:
            print(live.current.banner, flush=True)
            time.sleep(0.5)
    """,
}
IDLE = """
        client = tiercast.Client()
        for _ in range(5):
            client.get("shop/banner")
            time.sleep(0.2)
        print("one", flush=True)
        input()
"""


class System:
    def __init__(self, world, stack):
        self.world, self._stack, self.programs = world, stack, {}
        where = ("--address", OLD, "--site", "central", "--master-domain", "acme")
        self.must("server", "init", "--dir", str(world.directory("c1")), "--name", "c1", *where)
        world.start("c1")
        conditions.until(lambda: not world.run("status").code, "the system starts", WAIT_S)
        line = next(word for word in self.must("token", "create", "--server", "c2").split() if word.startswith("tc1."))
        self.must("server", "join", line, "--at", f"{OLD}:7401", "--dir", str(world.directory("c2")))
        world.start("c2")
        self.must("kv", "put", "shop/banner", "one")
        (self.context,) = contexts.read(world.context_file).contexts.values()
        (world.root / "ca.pem").write_text(self.context.ca)
        servers = {"c1": {"address": OLD}, "c2": {"address": NEW, "roles": ["coordinator", "web"]}}
        document = {"schema": "tiercast/2", "sites": {"central": {"servers": servers}}}
        (world.root / "system.json").write_text(json.dumps(document))

    def must(self, *words):
        ran = self.world.run(*words)
        assert ran.code == 0, ran
        return ran.out

    def create_token(self, name):
        return self.must("admin", "token", "create", name, "--scope", "kv:shop/:rw", "--scope", "reveal:shop/").split()[
            -1
        ]

    def start(self, name, argv, token):
        environment = {
            "PATH": os.environ["PATH"], "HOME": str(self.world.root / "nowhere"), "TIERCAST_CA": "ca.pem",
            "TIERCAST_SERVER": f"https://{OLD}:8443", "TIERCAST_TOKEN": token,
        }  # fmt: skip
        with self.log(name).open("ab") as log:
            process = subprocess.Popen(
                argv, env=environment, cwd=self.world.root, stdin=subprocess.PIPE, stdout=log, stderr=log
            )
        self.programs[name] = self._stack.enter_context(process)
        self._stack.callback(process.kill)

    def start_script(self, name, script, token):
        code = f"import asyncio, dataclasses, time, tiercast, tiercast.aio\nif True:{script}"
        self.start(name, [installation.python(), "-P", "-c", code], token)

    def log(self, name) -> pathlib.Path:
        return self.world.root / f"{name}.out"

    def wait_for(self, word, names):
        def missing():
            texts = {name: self.log(name).read_text() for name in names}
            return {name: text[-500:] for name, text in texts.items() if word not in text.split()}

        conditions.until(lambda: not missing(), lambda: f"every program prints {word}: {missing()}", WAIT_S)


@pytest.fixture
def system():
    with cluster.World(PLACES) as world, contextlib.ExitStack() as stack:
        yield System(world, stack)


def test_tiercasts_own_clients_follow_the_move_without_a_pause(system):
    token, tiercast = system.create_token("shop"), str(installation.command())
    (system.world.root / "banner.j2").write_text("{{ key('shop/banner') }}\n")
    for name, script in SCRIPTS.items():
        system.start_script(name, script, token)
    commands = {
        "kv exec": ("exec", "shop/", "--restart", "--", "sh", "-c", "echo $SHOP_BANNER; exec sleep 900"),
        "kv watch": ("watch", "shop/banner"),
        "kv render": ("render", "--watch", "banner.j2", "kv render.out"),
    }
    for name, words in commands.items():
        system.start(name, [tiercast, "kv", *words], token)
    system.start("lock", [tiercast, "kv", "lock", "shop/lock", "--", "sh", "-c", "echo one; read line"], token)
    system.start("events", [tiercast, "events", "-f"], system.context.token)
    system.wait_for("one", {*SCRIPTS, *commands, "lock"} - {"kv watch"})

    assert f"TIERCAST_SERVER must change to https://{NEW}:8443" in system.must("plan", "system.json")
    system.must("apply", "system.json", "--yes")
    system.must("kv", "put", "shop/banner", "two", "--urgent", "--no-wait")
    system.wait_for("two", [*SCRIPTS, *commands])
    system.programs["lock"].communicate(b"\n")
    assert system.programs["lock"].returncode == 0, system.log("lock").read_text()
    assert "shop/lock" not in system.must("kv", "get", "shop/", "--prefix")
    document = json.loads((system.world.root / "system.json").read_text()) | {"keys": {"publish": ["flags/"]}}
    (system.world.root / "system.json").write_text(json.dumps(document))
    system.must("apply", "system.json", "--yes")
    events = system.log("events").read_text
    conditions.until(lambda: "revision 5" in events(), lambda: f"the event arrives: {events()}", WAIT_S)


def test_the_move_pauses_for_the_clients_that_remain_and_one_command_continues_it(system):
    system.start_script("idle", IDLE, system.create_token("idle-program"))
    system.wait_for("one", ["idle"])
    headers = {"Authorization": f"Bearer {system.create_token('plain-http')}"}
    tls = ssl.create_default_context(cadata=system.context.ca)
    with contextlib.closing(http.client.HTTPSConnection(OLD, 8443, context=tls)) as plain:
        plain.request("GET", "/api/admin/v1/kv/endpoints", headers=headers)
        assert plain.getresponse().read()
        moving = system.world.run("apply", "system.json", "--yes")
        assert moving.code == 6, moving
        for words in ("paused", "idle-program at", "plain-http at", f"TIERCAST_SERVER=https://{NEW}:8443"):
            assert words in moving.out + moving.stderr
        plain.request("GET", "/api/admin/v1/kv/endpoints", headers=headers)
        assert plain.getresponse().headers["Tiercast-Moved-To"] == f"https://{NEW}:8443"

        assert "`tiercast rollout resume`" in moving.out + moving.stderr
        system.must("rollout", "resume")
        assert "done" in system.must("migration", "show", "--watch")
