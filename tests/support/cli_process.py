"""Runs the command as a process of its own, against a web role over TLS and a scripted coordinator."""

import contextlib
import os
import pathlib
import pty
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Iterator

import anyio
import anyio.abc
import anyio.from_thread
import anyio.streams.tls
import anyio.to_thread
from aiohttp import web

from coordinator.api.http import server
from tests.support import fake_mic, terminal
from tiercast.common import clock
from tiercast.connection import contexts, https
from tiercast_core import names
from tiercast_core.host import metrics
from tiercast_core.trust import authority, certificates, tls

TIERCAST = [sys.executable, "-c", "from tiercast_cli.main import main; main()"]
RUNNING = fake_mic.rollout("running", ready=4, blocking=(fake_mic.LATE,), index=3)
WITHIN_S = 60.0


class System:
    """A WS over TLS with a certificate of its own authority, before a MIC that answers from a table."""

    def __init__(self, directory: pathlib.Path, mic: fake_mic.FakeUpstream | None = None) -> None:
        wall_s = clock.SystemClock().wall()
        self.authority = authority.create_authority(names.ClusterId("cluster"), wall_s)
        key_pem = certificates.new_key()
        public = certificates.public_pem(key_pem)
        cert_pem = authority.issue_https(self.authority, public, ["127.0.0.1"], [], wall_s)
        self.tls = tls.https_context(cert_pem, key_pem)
        self.mic = mic or fake_mic.FakeUpstream()
        self.port = 0
        self.contexts = directory / "contexts.yaml"

    async def start(self) -> web.AppRunner:
        app = server.application(self.mic, clock.SystemClock(), clock.SystemRandom(), metrics.Metrics())
        runner = await server.serve(app, "127.0.0.1", self.port, self.tls)
        self.port = runner.addresses[0][1]
        return runner

    @property
    def url(self) -> str:
        return f"https://127.0.0.1:{self.port}"

    def client_with_clock(self, clock: terminal.Clock, sleep: Callable[[float], None]) -> https.HttpsClient:
        """A command line whose time is another."""
        at = contexts.Context(self.url, self.authority.ca_pem.decode(), "token")
        return https.HttpsClient(at, clock, sleep)

    def known_as(self, *servers: str, ca_pem: bytes | None = None) -> None:
        contexts.write_context(self.contexts, "test", servers, ca_pem or self.authority.ca_pem, "token")

    @property
    def environment(self) -> dict[str, str]:
        return {**os.environ, contexts.VARIABLE: str(self.contexts), "TERM": "xterm"}

    def popen(
        self, *words: str, stdin: int = subprocess.DEVNULL, stderr: int = subprocess.PIPE
    ) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [*TIERCAST, *words],
            env=self.environment,
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=stderr,
            text=True,
        )

    async def run(self, *words: str) -> tuple[int, str, str]:
        with ended(self.popen(*words)) as process:
            out, stderr = await anyio.to_thread.run_sync(lambda: process.communicate(timeout=WITHIN_S))
        return process.returncode, out, stderr


@contextlib.asynccontextmanager
async def system(directory: pathlib.Path, mic: fake_mic.FakeUpstream | None = None) -> AsyncIterator[System]:
    made = System(directory, mic)
    runner = await made.start()
    made.known_as(made.url)
    try:
        yield made
    finally:
        await runner.cleanup()


@contextlib.contextmanager
def ended(process: subprocess.Popen[str]) -> Iterator[subprocess.Popen[str]]:
    """It does not outlive the test, however that goes."""
    with process:
        try:
            yield process
        finally:
            if process.poll() is None:
                process.kill()


class Screen:
    """The other end of a terminal."""

    def __init__(self) -> None:
        self.ours, self.theirs = pty.openpty()
        os.set_blocking(self.ours, False)
        self.seen = ""

    def shows(self, text: str) -> bool:
        with contextlib.suppress(BlockingIOError, OSError):
            self.seen += os.read(self.ours, 65536).decode(errors="replace")
        return text in self.seen

    def type(self, keys: str) -> None:
        os.write(self.ours, keys.encode())

    def close(self) -> None:
        os.close(self.ours)
