"""Starts, awaits and stops the server agent of a development server."""

import contextlib
import os
import signal
import sys
import time

from tiercast import errors
from tiercast.common import settings
from tiercast.connection import api_client, contexts, https
from tiercast_cli.local.dev import directory, processes

READY_S = 120.0  # a start takes a few seconds on an idle machine
STOP_S = 120.0  # longer than the agent waits for its programs
ORPHANED_STOP_S = 2.0  # after SIGKILL, nobody waits for programs that stop slowly
LOG_LINES = 5
_POLL_S = 0.02


class StoppedError(Exception):
    """A signal has ended the start."""

    def __init__(self, number: int) -> None:
        self.number = number


class Agent:
    """The server agent's process. It loads its code while the caller prepares the server's directory."""

    def __init__(self, supervisor: processes.Supervisor, place: directory.Directory) -> None:
        self._supervisor, self._place = supervisor, place
        argv = (sys.executable, "-P", "-m", "nodeagent.main.dev_agent", str(place.server.root))
        level = f"{settings.PREFIX}LOG_LEVEL"
        environment = {"LANG": "C.UTF-8", "PATH": os.environ.get("PATH", os.defpath), level: os.environ.get(level, "")}
        environment[f"{settings.PREFIX}DEFAULT_USER"] = "root"  # programs run as the developer, whoever that is
        environment[settings.QUICK_READINESS] = environment[settings.DEVELOPMENT] = "1"
        with place.agent_log.open("wb") as log:
            self._process = supervisor.start_service(argv, environment, log)

    @property
    def returncode(self) -> int | None:
        """The agent's exit status, or None while it runs."""
        return self._process.returncode

    def start(self, system: contexts.Context) -> None:
        """Let the agent run, and wait until the coordinator responds. Raises `StoppedError` or `TiercastError`."""
        assert self._process.stdin is not None
        with contextlib.suppress(BrokenPipeError), self._process.stdin as pipe:
            pipe.write(b"\n")
        deadline = time.monotonic() + READY_S
        with contextlib.closing(https.HttpsClient(system)) as client:
            while True:
                if number := self._supervisor.wait(_POLL_S):
                    raise StoppedError(number)
                if self.returncode is not None:
                    raise self.failure("the server has exited during its start")
                if time.monotonic() > deadline:
                    raise self.failure(f"the server did not become ready within {READY_S:.0f} s")
                with contextlib.suppress(errors.TiercastError):
                    client.call(api_client.Ask(path="/readyz", patient=False, timeout_s=5.0))
                    return

    def failure(self, message: str) -> errors.TiercastError:
        """Return an error with the last lines of the server's logs, which a temporary directory does not keep."""
        lines = [
            f"  {log.name}: {line}"
            for log in (self._place.agent_log, *sorted(self._place.server.logs.glob("*.log")))
            for line in log.read_text(encoding="utf-8", errors="replace").splitlines()[-LOG_LINES:]
        ]
        return errors.TiercastError("\n".join((message, *lines)))

    def stop(self, *, is_orphaned: bool) -> None:
        """Stop the server's programs and the agent in order. A further signal cuts the wait short."""
        deadline = time.monotonic() + (ORPHANED_STOP_S if is_orphaned else STOP_S)
        if self.returncode is None:
            os.kill(self._process.pid, signal.SIGTERM)
        while self.returncode is None and (left_s := deadline - time.monotonic()) > 0:
            if self._supervisor.wait(left_s):
                return
