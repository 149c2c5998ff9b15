"""A head office and one branch as real processes, each server in a network of its own, with a replicated database.

The database is configured by the template of its page in the manual. Needs root.
"""

import itertools
import pathlib
import re
import subprocess
import threading
import time
from typing import Self

import msgspec
import yaml

from bench.demo import addresses, cluster
from tests.support import conditions, loaded_commands, store_network

PAGES = pathlib.Path(__file__).resolve().parents[2] / "docs" / "how-to"
HEAD_OFFICE = "c1"
_RANGES = itertools.count(0, 1_000_000)


class Database(msgspec.Struct, frozen=True):
    """How to talk to one kind of database. `{host}` and `{value}` are replaced in the commands."""

    page: str
    process: str
    prepare: tuple[str, ...]
    write: tuple[str, ...]
    acknowledgement: str
    read: tuple[str, ...]
    port: int


_REDIS = ("redis-cli", "-e", "-h", "{host}")
_PSQL = ("psql", "-h", "{host}", "-U", "postgres", "-Atc")
REDIS = Database(
    "standbys.md", "redis-server", (*_REDIS, "ping"), (*_REDIS, "sadd", "k", "{value}"), "1",
    (*_REDIS, "smembers", "k"), 6379
)  # fmt: skip
POSTGRESQL = Database(
    "standbys-postgresql.md", "postgres", (*_PSQL, "create table if not exists k (v int)"),
    (*_PSQL, "insert into k values ({value})"), "INSERT 0 1", (*_PSQL, "select v from k"), 5432,
)  # fmt: skip


class Site:
    """db1 starts active on n1, db2 is its standby on n2, and a program on the last server refers to the active one."""

    def __init__(
        self,
        database: Database,
        servers: int,
        *,
        lease_s: int = 15,
        stop_s: int = 5,
        release: pathlib.Path | None = None,
        places: dict[str, str] | None = None,
    ) -> None:
        """`release` is the `tiercast` command of release 0.2.0, with which all servers then start. `places` has the
        server of each database role at the start.
        """
        self.release = release
        self.database = database
        self.servers = [f"n{number}" for number in range(1, servers + 1)]
        self.network = store_network.Network([HEAD_OFFICE, *self.servers])
        self.hosts = self.network.hosts
        sites = {HEAD_OFFICE: "central", **dict.fromkeys(self.servers, "north")}
        # A fork server can run only this version's commands.
        self.world = (loaded_commands.World if release is None else cluster.World)(
            {name: addresses.ServerAddress(name, site, self.hosts[name]) for name, site in sites.items()}
        )
        block = re.search(r"```yaml\n(.*?)```", (PAGES / database.page).read_text(encoding="utf-8"), re.DOTALL)
        assert block is not None
        (self.template,) = yaml.safe_load(block[1])["templates"].values()
        self.template["params"]["lease"] = f"{lease_s}s"
        self.template["params"]["stop"]["timeout"] = f"{stop_s}s"
        if release is not None:
            del self.template["params"]["position"], self.template["params"]["data_directory"]
        self.places = places or {"db1": "n1", "db2": "n2"}

    def __enter__(self) -> Self:
        self.network.__enter__()
        inside = self.network.inside()
        self.world.inside = {**inside, "": inside[HEAD_OFFICE]}
        for name in self.world.inside if self.release else ():
            self._use(name, self.release)
        try:
            self._begin()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.world.cut_power(list(self.world.shells))
        self.world.__exit__()
        self.network.__exit__()

    def _begin(self) -> None:
        self.world.root.chmod(0o711)  # for a program that runs as another user
        words = [
            "--name",
            HEAD_OFFICE,
            "--address",
            self.hosts[HEAD_OFFICE],
            "--site",
            "central",
            "--master-domain",
            "acme",
        ]
        self.run("server", "init", *words, "--dir", str(self.world.directory(HEAD_OFFICE)))
        self.world.start(HEAD_OFFICE)
        conditions.until(lambda: self.world.run("status").code == 0, "the API responds")
        for name in self.servers:
            self.enroll(name)
        self.run("apply", self.document(), "--yes", "--wait", "all")
        if len(self.places) > 1:
            self.settle()
        self.query(min(self.places.values()), self.database.prepare)

    def enroll(self, name: str) -> None:
        identity = self.world.root / f"{name}.identity"
        identity.unlink(missing_ok=True)
        self.run("server", "enroll", name, "-o", str(identity))
        self.world.start(name, identity)

    def _use(self, name: str, release: pathlib.Path | None) -> None:
        replace = () if release is None else ("sh", "-c", 'shift; exec "$0" "$@"', str(release))
        self.world.inside[name] = (*self.network.inside()[name or HEAD_OFFICE], *replace)

    def install(self, name: str, release: pathlib.Path | None) -> None:
        """Restart a server's agent with another release, or with this version. A branch's programs keep running."""
        if name == HEAD_OFFICE:
            self.world.cut_power([name])
            self._use("", release)
        else:
            self.world.shells[name].kill()
            self.world.shells[name].wait()
        self._use(name, release)
        self.world.start(name)

    def document(self) -> str:
        """Write the document with the roles at `places`, and return its path."""
        north = {name: [f"ic{name}"] if name in {"n1", "n2"} else [] for name in self.servers}
        north[self.servers[-1]].append("app")
        app = {
            "command": ["sh", "-c", "echo {address:db2} > uses; exec sleep 100000"],
            "ready": {"after": "100ms"},
        }
        roles = {name: {"type": name[:-1], "order": 1} for name in ("mic1", "dc1", "ws1", "ic1")}
        roles |= {"icn1": {"type": "ic", "order": 1}, "icn2": {"type": "ic", "order": 2}}
        roles["app"] = {"type": "process", "params": app}
        for name, server in self.places.items():
            roles[name] = {"like": "db", "group": "db", "order": int(name[-1])}
            north[server].append(name)
        document = {
            "schema": "tiercast/1",
            "general": {"master_domain": "acme"},
            "domains": {"acme": {"fqdn": "acme.example"}, "branch": {"fqdn": "branch.acme.example"}},
            "sites": {
                "central": {"type": "master_communication", "domains": ["acme"]},
                "north": {"type": "communication", "domains": ["branch"]},
            },
            "servers": {name: {"interfaces": {"lan": host}} for name, host in self.hosts.items()},
            "templates": {"db": self.template},
            "roles": roles,
            "structure": {"central": {HEAD_OFFICE: ["mic1", "dc1", "ws1", "ic1"]}, "north": north},
        }
        path = self.world.root / "site.json"
        path.write_bytes(msgspec.json.encode(document))
        return str(path)

    def run(self, *words: str) -> cluster.Ran:
        ran = self.world.run(*words)
        assert ran.code == 0, f"{words}: {ran}"
        return ran

    def describe(self) -> dict:
        ran = self.world.run("describe", "db1", "-o", "json")
        return msgspec.json.decode(ran.out) if ran.code == 0 else {"instances": [], "voters": []}

    def settle(self, *, site_votes: bool = True) -> tuple[str, str]:
        """Wait until the voters are as expected, one instance is active and the other is synced. Return
        their servers.
        """
        servers = {}

        def is_settled() -> bool:
            described = self.describe()
            servers.update({one["does"]: one["server"] for one in described["instances"]})
            states = sorted(one["does"] for one in described["instances"])
            return states == ["active", "synced"] and described.get("voters", []) == (
                self.servers if site_votes else []
            )

        conditions.until(is_settled, "one instance is active and the other is synced", 120.0)
        return servers["active"], servers["synced"]

    def ask(self, server: str, command: tuple[str, ...], value: int = 0) -> str | None:
        """Probe a database that may be down. Return the client's output, or None if it fails or takes over 3 s."""
        try:
            done = self._client(server, command, value, timeout_s=3.0)
        except subprocess.TimeoutExpired:
            return None
        return done.stdout.strip() if done.returncode == 0 else None

    def query(self, server: str, command: tuple[str, ...]) -> str:
        """Return the output of a client that must succeed, even if a busy machine makes it slow."""
        done = self._client(server, command, 0, timeout_s=conditions.EFFECT_S)
        assert done.returncode == 0, f"{command} failed on {server}: {done.stderr}"
        return done.stdout.strip()

    def _client(
        self, server: str, command: tuple[str, ...], value: int, timeout_s: float
    ) -> subprocess.CompletedProcess[str]:
        """Run a client on the server's own machine."""
        words = [word.format(host=self.hosts[server], value=value) for word in command]
        return subprocess.run(
            [*self.network.inside()[server], *words],
            capture_output=True,
            text=True,
            timeout=timeout_s,
            check=False,
        )

    def consumer_uses(self, server: str) -> bool:
        """Whether the referring program was last started with the address of this server."""
        path = self.world.directory(self.servers[-1]) / "state" / "app" / "uses"
        return path.read_text(encoding="utf-8").strip() == self.hosts[server]


class Writer:
    """Writes a new number to every server that accepts it, and records what was acknowledged."""

    def __init__(self, site: Site) -> None:
        self._site = site
        self.acknowledged: list[tuple[float, float, str, int]] = []
        """When each write began and ended, its server, and its number."""
        self.counted_from = 0.0
        """Time before this moment does not count as a gap."""
        self._first = next(_RANGES)
        self._over = threading.Event()
        self._threads = [threading.Thread(target=self._run, args=(name,), daemon=True) for name in site.servers]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        conditions.until(lambda: len(self.acknowledged) > 5, "the database accepts writes")
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        for thread in self._threads:
            thread.join()

    def _run(self, server: str) -> None:
        database, number = self._site.database, self._first + self._site.servers.index(server)
        while not self._over.wait(0.1):
            number, began = number + 10, time.monotonic()
            if self._site.ask(server, database.write, number) == database.acknowledgement:
                self.acknowledged.append((began, time.monotonic(), server, number))

    def wait_for(self, server: str) -> None:
        """Wait until this server has acknowledged a few more writes."""
        start = len(self.acknowledged)
        conditions.until(
            lambda: sum(one[2] == server for one in self.acknowledged[start:]) > 3,
            f"{server} accepts writes",
            90.0,
        )

    @property
    def servers(self) -> list[str]:
        """The servers that have acknowledged writes, in turn. Two active instances show as a repeated alternation."""
        turns = [server for _began, _ended, server, _number in sorted(self.acknowledged)]
        return [server for index, server in enumerate(turns) if index == 0 or turns[index - 1] != server]

    @property
    def longest_gap_s(self) -> float:
        ends = sorted(ended for _began, ended, _server, _number in self.acknowledged)
        return round(max(later - max(earlier, self.counted_from) for earlier, later in itertools.pairwise(ends)), 1)

    def lost(self, server: str = "") -> int:
        """Return how many acknowledged writes are missing on a server, by default the last one that accepted any."""
        expected = {str(number) for *_, number in self.acknowledged}
        stored = self._site.query(server or self.servers[-1], self._site.database.read)
        return len(expected - set(stored.split()))
