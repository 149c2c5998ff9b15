"""Real etcd clusters on free ports of this machine, for tests that use them and tests that break them."""

import atexit
import contextlib
import functools
import pathlib
import shutil
import signal
import ssl
import subprocess
import tempfile
import urllib.error
import urllib.request
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from typing import Self

import msgspec
import trustme

from bench import ports
from coordinator.store.backends.etcd import access
from coordinator.store.backends.etcd import store as etcd
from tests.support import conditions, etcd_releases
from tiercast import errors
from tiercast.common import clock
from tiercast_core import names

HOST = "127.0.0.1"
CLIENT_PORT, PEER_PORT = 2379, 2380  # on machines of their own
START_S = 90.0
ANSWER_S = 30.0
LOGIN = "/v3/auth/authenticate"
ROOT_PASSWORD = "root-pw"
CLOCK, RANDOM = clock.SystemClock(), clock.SystemRandom()


class Cluster:
    """One or three members; leaving the context ends all of them."""

    def __init__(
        self,
        directory: pathlib.Path,
        members: int | Mapping[str, str] = 1,
        *,
        tls: bool = False,
        flags: Sequence[str] = (),
        quick: bool = True,
    ) -> None:
        """`members`: how many on this machine, or the addresses of other machines by name."""
        self.directory = directory
        self.program = "etcd"
        self.guarded = False
        """Only root may ask it everything."""
        here = isinstance(members, int)
        self.hosts = {f"e{number}": HOST for number in range(members)} if here else {**members}
        self.names = list(self.hosts)
        count = len(self.names)
        given = ports.several(2 * count, HOST) if here else [*[CLIENT_PORT] * count, *[PEER_PORT] * count]
        self.client_ports = dict(zip(self.names, given[:count], strict=True))
        self.peer_ports = dict(zip(self.names, given[count:], strict=True))
        self.inside: Mapping[str, Sequence[str]] = {}
        """What starts a program on the machine of a member."""
        self.flags = [*flags]
        if quick:  # for tests: elections take a tenth of a second, and writes do not wait for the disk
            self.flags += ["--heartbeat-interval", "50", "--election-timeout", "500", "--unsafe-no-fsync"]
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.ca_pem = ""
        directory.mkdir(parents=True, exist_ok=True)
        if tls:
            self.ca_pem = self._certify()

    def __enter__(self) -> Self:
        try:
            for name in self.names:
                self.start(name)
            self.ready()
        except BaseException:
            self.end()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    # --- acts ---------------------------------------------------------------------------------------------------------

    def start(self, name: str) -> None:
        """Start or restart a member with its data."""
        scheme = "https" if self.ca_pem else "http"
        client = f"{scheme}://{self.endpoint(name)}"
        peers = {one: f"http://{self.hosts[one]}:{port}" for one, port in self.peer_ports.items()}
        argv = [
            *self.inside.get(name, ()), self.program, "--name", name, "--data-dir", str(self.data(name)), "--log-level",
            "error",
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peers[name], "--initial-advertise-peer-urls", peers[name],
            "--initial-cluster", ",".join(f"{one}={url}" for one, url in peers.items()),
            *self._tls_flags(), *self.flags,
        ]  # fmt: skip
        with (self.directory / f"{name}.log").open("ab") as log:
            self.processes[name] = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self, *killed: str) -> None:
        for name in killed or self.names:
            process = self.processes.pop(name)
            process.kill()
            process.wait()

    def become(self, program: str) -> None:
        """Stop all members and start them as another release, with the data they have."""
        self.kill()
        self.program = program
        for name in self.names:
            self.start(name)

    def save_snapshot(self, file: pathlib.Path) -> None:
        """Back up the cluster with etcdctl, in the calling thread's network."""
        words = ["--endpoints", self.endpoint(self.names[0]), "--command-timeout", f"{ANSWER_S}s"]
        if self.ca_pem:
            (self.directory / "ca.pem").write_text(self.ca_pem, encoding="utf-8")
            words += ["--cacert", str(self.directory / "ca.pem")]
        if self.guarded:
            words += ["--user", f"root:{ROOT_PASSWORD}"]
        _etcdctl(*words, "snapshot", "save", str(file))

    def restore_snapshot(self, file: pathlib.Path, token: str = "etcd-cluster") -> None:
        """Restart all members from a backup. Another `token` gives the cluster a new id."""
        self.kill()
        peers = {one: f"http://{self.hosts[one]}:{port}" for one, port in self.peer_ports.items()}
        for name in self.names:
            shutil.rmtree(self.data(name))
            _etcdctl(
                "snapshot", "restore", str(file), "--name", name, "--data-dir", str(self.data(name)),
                "--initial-cluster", ",".join(f"{one}={url}" for one, url in peers.items()),
                "--initial-advertise-peer-urls", peers[name], "--initial-cluster-token", token,
            )  # fmt: skip
        for name in self.names:
            self.start(name)
        self.ready()

    def freeze(self, *frozen: str) -> None:
        """Stop them; none answers any more when this returns."""
        conditions.stopped(self.processes[name].pid for name in frozen)

    def thaw(self, *frozen: str) -> None:
        for name in frozen:
            self.processes[name].send_signal(signal.SIGCONT)

    def end(self) -> None:
        for process in self.processes.values():
            process.kill()
            process.wait()
        self.processes.clear()

    def ready(self) -> None:
        """Wait until every running member knows a leader."""
        for name in self.processes:
            log = self.directory / f"{name}.log"
            conditions.until(
                functools.partial(self.leads, name),
                lambda log=log: f"{log.stem} is ready: {log.read_text()[-2000:]}",
                START_S,
                pause_s=0.02,
            )

    def leads(self, name: str) -> str:
        """The leader that this member follows; empty where it has none."""
        try:
            return str(self.ask(name, "/v3/maintenance/status").get("leader", ""))
        except OSError:
            return ""

    def leader(self) -> str:
        """The name of the member that leads."""
        name = next(iter(self.processes))
        lead = self.leads(name)
        members = self.ask(name, "/v3/cluster/member/list")["members"]
        return str(next(one["name"] for one in members if one["ID"] == lead))

    def ask(self, at: str, path: str, **fields: object) -> dict:  # type: ignore[type-arg]
        """Send one request directly, without the program under test."""
        scheme = "https" if self.ca_pem else "http"
        context = ssl.create_default_context(cadata=self.ca_pem) if self.ca_pem else None
        url = f"{scheme}://{self.endpoint(at)}{path}"
        request = urllib.request.Request(url, msgspec.json.encode(fields))
        if self.guarded and path != LOGIN:
            token = self.ask(at, LOGIN, name="root", password=ROOT_PASSWORD)["token"]
            request.add_header("Authorization", token)
        with urllib.request.urlopen(request, timeout=ANSWER_S, context=context) as answer:
            return dict(msgspec.json.decode(answer.read()))

    def revoke_leases(self) -> None:
        """End the leases that earlier tests have left. Their expiry would raise the revision during a later test."""
        for lease in self.ask(self.names[0], "/v3/lease/leases").get("leases", ()):
            with contextlib.suppress(urllib.error.HTTPError):  # it has just expired
                self.ask(self.names[0], "/v3/lease/revoke", ID=lease["ID"])

    # --- addresses and access -----------------------------------------------------------------------------------------

    def data(self, name: str) -> pathlib.Path:
        return self.directory / f"{name}.data"

    def endpoint(self, name: str) -> str:
        return f"{self.hosts[name]}:{self.client_ports[name]}"

    def access(self, prefix: str, user: str = "", password: str = "") -> access.Access:
        endpoints = tuple(self.endpoint(name) for name in self.names)
        return access.Access(access.Address(endpoints, prefix), self.ca_pem, user, password)

    async def store(
        self, prefix: str, cluster: str = "c1", *, patience_s: float = START_S, grpc: bool = True, **more: str
    ) -> etcd.EtcdStore:
        """Open the store below the prefix, and create it if there is none.

        The opening may take `patience_s` longer than the product allows. Later calls have the usual timeouts.
        """
        made = etcd.EtcdStore(self.access(prefix, **more), names.ClusterId(cluster), CLOCK, RANDOM, create=True)
        if grpc:
            made.gateway.enable_grpc()
        try:
            with patient(made, patience_s):
                await made.ensure_connected()
        except BaseException:
            await made.close()
            raise
        return made

    # --- TLS ----------------------------------------------------------------------------------------------------------

    def _certify(self) -> str:
        authority = trustme.CA()
        issued = authority.issue_cert("localhost", *dict.fromkeys(self.hosts.values()))
        issued.private_key_pem.write_to_path(self.directory / "key.pem")
        issued.cert_chain_pems[0].write_to_path(self.directory / "cert.pem")
        return authority.cert_pem.bytes().decode()

    def _tls_flags(self) -> list[str]:
        if not self.ca_pem:
            return []
        place = self.directory
        return ["--cert-file", str(place / "cert.pem"), "--key-file", str(place / "key.pem")]


def _etcdctl(*words: str) -> None:
    subprocess.run(["env", "ETCDCTL_API=3", "etcdctl", *words], check=True, capture_output=True)


@contextlib.contextmanager
def patient(store: etcd.EtcdStore, patience_s: float = START_S) -> Iterator[None]:
    """Move the deadline of the store's calls, for the steps of a test that must succeed on a busy machine."""
    store.gateway.patience_s = patience_s
    try:
        yield
    finally:
        store.gateway.patience_s = 0.0


async def when_available[Result](call: Callable[[], Awaitable[Result]]) -> Result:
    """Return the result of a store call once etcd has recovered from a fault. The call must be safe to repeat."""
    results = []

    async def succeeds() -> bool:
        with contextlib.suppress(errors.NoQuorumError, errors.UnknownOutcomeError):
            results.append(await call())
        return bool(results)

    await conditions.eventually(succeeds, "etcd is available", START_S)
    return results[0]


def guard(cluster: Cluster, user: str, password: str) -> None:
    """Enable authentication: root, and this user with access to /mine only."""
    name = cluster.names[0]
    password_of = {"root": ROOT_PASSWORD, user: password}
    for one, secret in password_of.items():
        cluster.ask(name, "/v3/auth/user/add", name=one, password=secret)
    for role, granted in (("root", None), ("own", {"key": b"/mine/", "range_end": b"/mine0"})):
        cluster.ask(name, "/v3/auth/role/add", name=role)
        if granted is not None:
            permission = {"permType": "READWRITE", **granted}
            cluster.ask(name, "/v3/auth/role/grant", name=role, perm=permission)
    cluster.ask(name, "/v3/auth/user/grant", user="root", role="root")
    cluster.ask(name, "/v3/auth/user/grant", user=user, role="own")
    cluster.ask(name, "/v3/auth/enable")
    cluster.guarded = True


@contextlib.contextmanager
def running(directory: pathlib.Path, members: int = 1, **more: object) -> Iterator[Cluster]:
    """A cluster that is ended and removed at the end of the context."""
    made = Cluster(directory, members, **more)  # type: ignore[arg-type]
    try:
        with made:
            yield made
    finally:
        shutil.rmtree(directory, ignore_errors=True)


_SHARED: dict[int, Cluster] = {}


def shared(members: int) -> Cluster:
    """A cluster for all tests that break nothing, each with a prefix of its own; several members are of the newest
    release.
    """
    if members not in _SHARED:
        made = Cluster(pathlib.Path(tempfile.mkdtemp(prefix="tc-etcd-")) / "c", members)
        if members > 1:
            made.program = etcd_releases.newest()
        atexit.register(shutil.rmtree, made.directory.parent, ignore_errors=True)
        atexit.register(made.end)
        _SHARED[members] = made.__enter__()
    _SHARED[members].revoke_leases()
    return _SHARED[members]
