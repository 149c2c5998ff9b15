"""Patroni with PostgreSQL over our API of etcd: it starts, changes the primary on demand, and replaces one that was
killed.
"""

import contextlib
import json
import os
import pathlib
import pwd
import shutil
import signal
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from typing import Any

import aiohttp
import anyio
import anyio.to_thread
import pytest

from bench import ports
from bench.demo import cleanup
from tests.integration import two_site_cluster
from tests.support import conditions, etcd_accounts, etcd_shop

pytestmark = [pytest.mark.anyio, pytest.mark.integration, pytest.mark.root, pytest.mark.patroni]
USER = "postgres"
"""PostgreSQL does not run as root."""
TTL_S = 60
STEP_S = 40
TICK_S = 0.05
BINARIES = max(pathlib.Path("/usr/lib/postgresql").glob("*/bin"), default=pathlib.Path())

CONFIGURATION: dict[str, Any] = {
    "scope": "demo",
    "bootstrap": {
        "dcs": {"ttl": TTL_S, "loop_wait": 1, "retry_timeout": 25},
        "initdb": [{"encoding": "UTF8"}, {"locale": "C"}, "no-sync"],
    },
}


class Node:
    """One Patroni with its PostgreSQL."""

    def __init__(self, base: pathlib.Path, name: str, port: int) -> None:
        self.name = name
        self.rest, self.sql = f"127.0.0.1:{ports.free()}", ports.free()
        self.base = base
        self._file = base / f"{name}.json"
        identity = {part: str(base / f"{part}.pem") for part in ("cert", "key")}
        accounts = {"superuser": {"username": USER}, "replication": {"username": "copy"}}
        self._file.write_text(json.dumps({
            **CONFIGURATION,
            "name": name,
            "restapi": {"listen": self.rest, "connect_address": self.rest},
            "etcd3": {"host": f"127.0.0.1:{port}", "protocol": "https", "use_proxies": True,
            "cacert": str(base / "ca.pem"), **identity},
            "postgresql": {
                "listen": f"127.0.0.1:{self.sql}",
                "connect_address": f"127.0.0.1:{self.sql}",
                "data_dir": str(base / name),
                "bin_dir": str(BINARIES),
                "pgpass": str(base / f"{name}.pass"),
                "authentication": accounts,
                "basebackup": [{"checkpoint": "fast"}],
                "pg_hba": ["local all all trust", "host all all 127.0.0.1/32 trust",
                "host replication all 127.0.0.1/32 trust"],
                "parameters": {"unix_socket_directories": str(base), "fsync": "off", "shared_buffers": "16MB"},
            },
        }))  # fmt: skip
        self._process: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with (self.base / f"{self.name}.log").open("ab") as log:
            self._process = subprocess.Popen(
                ["/usr/bin/patroni", str(self._file)],
                stdout=log,
                stderr=log,
                cwd=self.base,
                env={**os.environ, "HOME": str(self.base)},
                user=USER,
                group=pwd.getpwnam(USER).pw_gid,
                extra_groups=[],
            )

    def kill(self, how: signal.Signals = signal.SIGKILL) -> None:
        """Patroni and its PostgreSQL, whose other processes end by themselves, and at once after SIGQUIT."""
        if self._process is None:
            return
        self._process.kill()
        self._process.wait()
        self._process = None
        held = self.base / self.name / "postmaster.pid"
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):  # it has ended by itself
            os.kill(int(held.read_text().split()[0]), how)

    async def ask(self, statement: str) -> str:
        words = [
            "psql",
            "-h",
            str(self.base),
            "-p",
            str(self.sql),
            "-U",
            USER,
            "-d",
            "postgres",
            "-Atqc",
            statement,
        ]
        ran = await anyio.to_thread.run_sync(lambda: subprocess.run(words, capture_output=True, text=True, check=False))
        assert ran.returncode == 0, ran.stderr
        return ran.stdout.strip()


@pytest.fixture
def base() -> Iterator[pathlib.Path]:
    """A directory that `USER` may enter, unlike those of pytest."""
    made = pathlib.Path(tempfile.mkdtemp(prefix="tc-patroni-"))
    yield made
    two_site_cluster.until(lambda: not cleanup.belonging(made), lambda: f"all have ended: {cleanup.belonging(made)}")
    shutil.rmtree(made)  # PostgreSQL removes files of its own until it has ended


async def members(session: aiohttp.ClientSession, node: Node) -> dict[str, str]:
    """As this node sees them: `leader`, or the state of a replica."""
    try:
        async with session.get(f"http://{node.rest}/cluster") as response:
            found = json.loads(await response.text())["members"]
    except aiohttp.ClientError, KeyError:
        return {}
    return {one["name"]: one["role"] if one["role"] == "leader" else one["state"] for one in found}


async def wait_for_members(session: aiohttp.ClientSession, node: Node, holds: Callable[[dict[str, str]], bool]) -> None:
    async def is_reached() -> bool:
        return holds(await members(session, node))

    await conditions.eventually(is_reached, f"{node.name} sees the expected members", pause_s=TICK_S)


async def wait_for_result(node: Node, statement: str, expected: str) -> None:
    async def is_reached() -> bool:
        return await node.ask(statement) == expected

    await conditions.eventually(is_reached, f"`{statement}` returns {expected}", pause_s=TICK_S)


async def replicated(primary: Node) -> None:
    """A replica is `running` before it streams. Promoted then, it lacks commits, and the former primary cannot follow
    it.
    """
    written = await primary.ask("select pg_current_wal_lsn()")
    await wait_for_result(primary, f"select count(*) > 0 from pg_stat_replication where flush_lsn >= '{written}'", "t")


async def read_key(shop: etcd_shop.Shop, name: str) -> dict[str, Any]:
    (item,) = (await shop.json("get", f"/service/demo/{name}"))["kvs"]
    return item


async def pass_one_ttl(shop: etcd_shop.Shop, *running: Node) -> None:
    """Advance the store's clock, which otherwise stands still, by more than a lease's TTL. After each step, wait until
    the running nodes have renewed their leases.
    """
    leases = [(await read_key(shop, f"members/{node.name}"))["lease"] for node in running]

    async def are_renewed() -> bool:
        left_s = [(await shop.json("lease", "timetolive", f"{lease:x}"))["ttl"] for lease in leases]
        return min(left_s) > TTL_S - STEP_S

    for _ in range(TTL_S // STEP_S + 1):
        shop.world.clock.now += STEP_S
        await conditions.eventually(are_renewed, "Patroni renews its leases", pause_s=5 * TICK_S)


@pytest.mark.system
async def test_a_primary_is_elected_changed_and_replaced(tmp_path: pathlib.Path, base: pathlib.Path) -> None:
    async with (
        etcd_shop.opened(tmp_path) as shop,
        aiohttp.ClientSession() as session,
    ):
        await etcd_accounts.as_program(shop, tmp_path / "program", "kv:/kv//service/:rw")
        for path in (tmp_path / "program").iterdir():
            shutil.copy(path, base)
        first, second = (Node(base, name, shop.port) for name in ("first", "second"))
        for path in (base, *base.iterdir()):
            shutil.chown(path, USER, USER)
        try:
            first.start()
            await wait_for_members(session, first, lambda seen: "first" in seen)
            second.start()
            await wait_for_members(session, first, lambda seen: seen.get("first") == "leader")
            await first.ask("create table kept (value int); insert into kept values (1)")
            follows = {"streaming", "running"}
            await wait_for_members(session, first, lambda seen: seen.get("second") in follows)
            await replicated(first)
            leader = await read_key(shop, "leader")
            await pass_one_ttl(shop, first, second)
            assert (await read_key(shop, "leader"))["create_revision"] == leader["create_revision"]
            change = {"leader": "first", "candidate": "second"}
            async with session.post(f"http://{first.rest}/switchover", json=change) as response:
                assert response.status == 200, await response.text()
            await wait_for_members(
                session, second, lambda seen: seen.get("second") == "leader" and seen.get("first") in follows
            )
            # Patroni names the leader before its promotion has ended.
            await wait_for_result(second, "select pg_is_in_recovery()", "f")
            await second.ask("insert into kept values (2)")
            await replicated(second)
            second.kill()
            await pass_one_ttl(shop, first)
            await wait_for_members(session, first, lambda seen: seen.get("first") == "leader")
            assert await first.ask("select sum(value) from kept") == "3"
        except BaseException:
            print(*(path.read_text()[-4000:] for path in base.glob("*.log")), sep="\n\n")
            raise
        finally:
            first.kill(signal.SIGQUIT)
            second.kill(signal.SIGQUIT)
