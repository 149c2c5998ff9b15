"""A coordinator with an etcd port over real TLS and the memory store, and a machine that runs etcdctl against it."""

import json
import os
import pathlib
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import anyio
import anyio.to_thread
import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from bench import ports
from coordinator.api.etcd import listener
from coordinator.mic import service
from tests.support import mic_world
from tiercast.api import base
from tiercast.common import clock
from tiercast_core import names
from tiercast_core.document import core_params, model
from tiercast_core.trust import authority, certificates

WAIT_S = 60.0
TODAY = clock.SystemClock().wall() - mic_world.Clock(0.0).wall()  # etcdctl looks at the dates of certificates


class Shop:
    """A MIC with its listener, and a machine with an identity that runs etcdctl."""

    def __init__(self, world: mic_world.World, served: service.Mic, directory: pathlib.Path, port: int) -> None:
        self.world = world
        self.mic = served
        self.directory = directory
        self.port = port
        self.server = ""
        self.listener: listener.Listener | None = None
        self.user = f"admin:{world.token.text}"

    def command(self, *words: str, user: str | None = None) -> tuple[list[str], dict[str, str]]:
        flags = [
            f"--endpoints=127.0.0.1:{self.port}",
            f"--cacert={self.directory / 'ca.pem'}",
            f"--cert={self.directory / 'cert.pem'}",
            f"--key={self.directory / 'key.pem'}",
            "--dial-timeout=30s",
            "--command-timeout=30s",
        ]
        who = self.user if user is None else user
        environment = {**os.environ, "ETCDCTL_API": "3", **({"ETCDCTL_USER": who} if who else {})}
        return ["etcdctl", *flags, *words], environment

    async def etcdctl(self, *words: str, stdin: str = "", user: str | None = None) -> tuple[int, str, str]:
        """(exit code, stdout, stderr)."""
        command, environment = self.command(*words, user=user)

        def run() -> Any:
            return subprocess.run(
                command,
                input=stdin,
                env=environment,
                capture_output=True,
                text=True,
                timeout=WAIT_S,
                check=False,
            )

        done = await anyio.to_thread.run_sync(run)
        return done.returncode, done.stdout, done.stderr

    async def good(self, *words: str, stdin: str = "") -> str:
        code, out, error = await self.etcdctl(*words, stdin=stdin)
        assert code == 0, (words, out, error)
        return out

    async def json(self, *words: str) -> Any:
        return json.loads(await self.good(*words, "-w", "json"))


async def identity(world: mic_world.World, served: service.Mic, directory: pathlib.Path, name: str) -> str:
    """Enrolls a machine and writes what etcdctl needs; answers the server's id."""
    key = ec.generate_private_key(ec.SECP256R1())
    csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, hashes.SHA256())
    request = base.Enroll(name, csr.public_bytes(serialization.Encoding.PEM).decode())
    code, answer = await world.ask(served, base.Verb.ENROLL, request)
    assert code == "", answer
    plain = serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    (directory / "key.pem").write_bytes(key.private_bytes(serialization.Encoding.PEM, *plain))
    (directory / "cert.pem").write_text(answer["certificate_pem"])
    (directory / "ca.pem").write_text(answer["ca_pem"])
    return str(answer["server_id"])


def with_port(port: int) -> model.Document:
    """The basic one, whose MIC answers etcd's clients here."""
    basic = mic_world.basic()
    mic = model.Role(type=core_params.MIC, order=1, params={"etcd_port": port})
    return msgspec.structs.replace(
        basic,
        servers={mic_world.C1: model.Server(interfaces={"lan": "127.0.0.1"})},
        roles={**basic.roles, names.RoleName("mic1"): mic},
    )


@asynccontextmanager
async def opened(directory: pathlib.Path) -> AsyncIterator[Shop]:
    port = ports.free()
    world = mic_world.World(TODAY, with_port(port))
    async with world.running() as (served, _tree):
        server = await identity(world, served, directory, "p1")
        key = certificates.new_key()
        cert = authority.issue_https(
            world.authority, certificates.public_pem(key), ["127.0.0.1"], ["localhost"], world.clock.wall()
        )
        made = listener.Listener(served)
        roots = b"".join(served.ctx.state.content.trust.content.roots)
        port = await made.listen("127.0.0.1", port, lambda: listener.Tls(cert, key, roots))
        try:
            shop = Shop(world, served, directory, port)
            shop.server, shop.listener = server, made
            yield shop
        finally:
            await made.close()
