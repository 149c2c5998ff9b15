"""Selects the demo's storage backend: the built-in store, or a private etcd with one or three members.

The demo never uses an existing etcd. Its own etcd has separate addresses and its own directory, and stops with
the demo.
"""

import enum
import http.client
import json
import shutil

from bench.demo import cluster as demo_cluster
from bench.demo import observe
from tiercast import errors

CLIENT_PORT, PEER_PORT = 2379, 2380
PREFIX = "/demo"
_HOSTS = ("127.0.10.11", "127.0.10.12", "127.0.10.13")
_NAMES = ("e1", "e2", "e3")


class Kind(enum.StrEnum):
    RAFT = "raft"
    ETCD = "etcd"
    ETCD3 = "etcd3"


_MEMBERS = {Kind.RAFT: 0, Kind.ETCD: 1, Kind.ETCD3: 3}
_TITLES = {Kind.RAFT: "raft", Kind.ETCD: "etcd (1 member)", Kind.ETCD3: "etcd (3 members)"}


def title(kind: Kind) -> str:
    """Return the name of the storage backend for display."""
    return _TITLES[kind]


def endpoints(kind: Kind) -> set[observe.Endpoint]:
    """Return the addresses on which the backend will listen."""
    return {(host, port) for host in _HOSTS[: _MEMBERS[kind]] for port in (CLIENT_PORT, PEER_PORT)}


def check(kind: Kind) -> None:
    """Raise `NotFoundError` if etcd is needed but not installed."""
    if _MEMBERS[kind] and shutil.which("etcd") is None:
        raise errors.NotFoundError(
            "etcd is not installed on this machine",
            hint="install etcd; on Debian, run `apt-get install etcd-server`",
        )


def words(kind: Kind) -> list[str]:
    """Return the options that select this backend in `server init`."""
    hosts = _HOSTS[: _MEMBERS[kind]]
    return ["--store", f"etcd://{','.join(f'{host}:{CLIENT_PORT}' for host in hosts)}{PREFIX}"] if hosts else []


def start(world: demo_cluster.World, kind: Kind) -> None:
    """Start every etcd member, or do nothing for the built-in store. Use `leads` to wait for a leader."""
    members = list(zip(_NAMES, _HOSTS, strict=True))[: _MEMBERS[kind]]
    if not members:
        return
    cluster = ",".join(f"{name}=http://{host}:{PEER_PORT}" for name, host in members)
    binary = shutil.which("etcd")
    assert binary is not None, "the preflight check has found etcd"
    for name, host in members:
        client, peer = f"http://{host}:{CLIENT_PORT}", f"http://{host}:{PEER_PORT}"
        world.launch(
            name,
            [
                binary, "--name", name, "--data-dir", str(world.directory(name)), "--log-level", "warn",
                "--listen-client-urls", client, "--advertise-client-urls", client,
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                "--initial-cluster", cluster, "--initial-cluster-token", str(world.root),
            ],
        )  # fmt: skip


def leads(kind: Kind) -> bool:
    """Return whether every member of the demo's etcd cluster reports a leader. This is always true for the built-in
    store.
    """
    return all(_has_leader(host) for host in _HOSTS[: _MEMBERS[kind]])


def _has_leader(host: str) -> bool:
    link = http.client.HTTPConnection(host, CLIENT_PORT, timeout=2)
    try:
        link.request("POST", "/v3/maintenance/status", b"{}")
        return "leader" in json.loads(link.getresponse().read())
    except OSError, ValueError, http.client.HTTPException:
        return False
    finally:
        link.close()
