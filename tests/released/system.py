"""Servers of one system as processes below one directory, controlled by the command line of an installed `tiercast`.

Of the product it uses the program alone, and besides the standard library. Every server has loopback addresses of its
own. Every process started here, directly or not, has the directory in its environment, command line or working
directory, and `end` kills all of them.
"""

import contextlib
import json
import os
import pathlib
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, Self

from tests.support import conditions

COMMAND_S = 180.0
POLL_S = 0.5
"""Most polls run a command, whose CPU time the servers would lack."""
SETTLED_S = 180.0
PRELOADED = (
    "tiercast_cli.start",
    "tiercast_cli.deferred",
    "tiercast_cli.main",
    "tiercast.connection.https",
    "tiercast_cli.status.status",
    "tiercast_cli.releases.revisions",
    "tiercast_cli.releases.apply",
    "tiercast_cli.releases.documents",
    "tiercast_cli.releases.rollout",
    "tiercast_cli.status.describe",
    "tiercast_cli.status.lists",
    "tiercast_cli.accounts.login",
    "tiercast_cli.releases.upgrade",
    "tiercast_cli.keys.kv",
    "tiercast_cli.local.coordinator.bootstrap",
    "coordinator.runtime.store.inspect",
    "tiercast_cli.local.agent.commands",
    "nodeagent.main.control_client",
    "nodeagent.main.stop_server",
    "nodeagent.roles.job_type",
    "cryptography.x509",
    "anyio",
    "encodings.idna",
    "locale",
)
"""Modules that most commands need; a program without one of them loads it under its own name."""


class WrongError(Exception):
    """An expectation does not hold."""


class Ran(NamedTuple):
    """A command that has ended."""

    words: tuple[str, ...]
    code: int
    out: str
    stderr: str

    def __str__(self) -> str:
        text = (self.stderr.strip() or self.out.strip())[-600:]
        return f"`tiercast {' '.join(self.words)[:300]}` ended with {self.code}: {text}"


def until[Found](poll: Callable[[], Found], what: str, within_s: float = SETTLED_S, pause_s: float = POLL_S) -> Found:
    """Return the first true result of `poll`. Raises `WrongError` with the last problem after the timeout."""
    try:
        return conditions.until(
            poll, what, within_s, pause_s=pause_s, ignoring=(WrongError, OSError, ValueError, KeyError)
        )
    except conditions.NotReachedError as error:
        raise WrongError(str(error)) from error


def python_of(program: str) -> str:
    """Return the interpreter that the first line of a `tiercast` command names, without its options."""
    return pathlib.Path(program).read_text(encoding="utf-8").removeprefix("#!").split()[0]


class Commands:
    """The command line of one program, run by a fork server."""

    def __init__(
        self, program: str, environment: Mapping[str, str], directory: pathlib.Path, inside: Iterable[str] = ()
    ) -> None:
        """The commands run in `directory` with `environment`. The prefix `inside` enters a network namespace."""
        self._environment, self._directory = dict(environment), directory
        own, other = socket.socketpair()
        script = str(pathlib.Path(__file__).with_name("fork_server.py"))
        self._server = subprocess.Popen(
            [*inside, python_of(program), "-P", script, str(other.fileno()), program, *PRELOADED],
            pass_fds=[other.fileno()],
            env=dict(environment),
            cwd=directory,
            start_new_session=True,
        )
        other.close()
        self._lines = own.makefile("rwb")
        self._connection = own
        self._one_at_a_time = threading.Lock()

    def run(
        self,
        words: Iterable[str],
        given: str = "",
        environment: Mapping[str, str] | None = None,
        within_s: float = COMMAND_S,
    ) -> Ran:
        """One command to its end, whatever its exit code; -14 where it has not ended in time."""
        reported = tuple(words)
        with tempfile.TemporaryDirectory(dir=self._directory) as place:
            streams = {name: pathlib.Path(place) / name for name in ("stdin", "stdout", "stderr")}
            for name, file in streams.items():
                file.write_text(given if name == "stdin" else "", encoding="utf-8")
            request = {
                "words": reported,
                "environment": {**self._environment, **(environment or {})},
                "directory": str(self._directory),
                "within_s": within_s,
                **{name: str(file) for name, file in streams.items()},
            }
            code = self._send_request(request)
            out, stderr = (streams[name].read_text(encoding="utf-8", errors="replace") for name in ("stdout", "stderr"))
        return Ran(reported, code, out, stderr)

    def _send_request(self, fields: dict[str, Any]) -> int:
        """The exit code."""
        with self._one_at_a_time:
            self._lines.write(json.dumps(fields).encode() + b"\n")
            self._lines.flush()
            return int(self._lines.readline())

    def end(self) -> None:
        self._lines.close()
        self._connection.close()
        self._server.kill()
        self._server.wait()


class System:
    """A context manager: leaving it ends everything."""

    def __init__(self, program: str | dict[str, str], root: pathlib.Path) -> None:
        """`program` is a path, or one for each server and one for the command line under the empty name."""
        self.programs = program if isinstance(program, dict) else {"": program}
        self.root = root
        self.shells: dict[str, subprocess.Popen[bytes]] = {}
        (self.root / "logs").mkdir(parents=True, exist_ok=True)
        self.environment = {
            "PATH": os.environ.get("PATH", os.defpath),
            "LANG": "C.UTF-8",
            "TIERCAST_QUICK_READINESS": "1",
            "HOME": str(self.root),
            "TIERCAST_DEFAULT_USER": "root",
            "TIERCAST_CONTEXT_FILE": str(self.root / "contexts.yaml"),
        }
        self._commands: dict[str, Commands] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.end()

    def program_of(self, server: str = "") -> str:
        return self.programs.get(server, self.programs[""])

    # --- the command line ---------------------------------------------------------------------------------------------

    def run(
        self,
        *words: object,
        given: str = "",
        environment: Mapping[str, str] | None = None,
        program: str = "",
        within_s: float = COMMAND_S,
    ) -> Ran:
        """One command to its end, whatever its exit code."""
        used = program or self.program_of()
        if used not in self._commands:
            self._commands[used] = Commands(used, self.environment, self.root)
        return self._commands[used].run(map(str, words), given, environment, within_s)

    def do(self, *words: object, codes: tuple[int, ...] = (0,), **more: Any) -> Ran:
        """One command. Raises `WrongError` on another exit code."""
        ran = self.run(*words, **more)
        if ran.code not in codes:
            raise WrongError(str(ran))
        return ran

    def ask(self, *words: object, codes: tuple[int, ...] = (0,), **more: Any) -> Any:
        """The JSON that a command prints. Raises `WrongError`."""
        ran = self.do(*words, "-o", "json", codes=codes, **more)
        try:
            return json.loads(ran.out)
        except ValueError as wrong:
            raise WrongError(f"{ran}: no JSON ({wrong})") from wrong

    # --- servers ------------------------------------------------------------------------------------------------------

    def directory(self, server: str) -> pathlib.Path:
        return self.root / server

    def background(self, log: str, server: str, *words: object) -> subprocess.Popen[bytes]:
        """A command of the program of that server that goes on."""
        return self.spawn(log, self.program_of(server), *words)

    def spawn(self, log: str, *command: object) -> subprocess.Popen[bytes]:
        """Start any program in the system's directory and environment, with its output in a log."""
        with (self.root / "logs" / f"{log}.log").open("ab") as file:
            return subprocess.Popen(
                list(map(str, command)),
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                env=self.environment,
                cwd=self.root,
                start_new_session=True,
            )

    def start(self, server: str, address: str, *more: object) -> None:
        """Run a server in the background."""
        words = ("server", "run", "--dir", self.directory(server), "--local-address", address, *more)
        self.shells[server] = self.background(server, server, *words)

    def stop(self, server: str) -> None:
        """Its nodes, then itself."""
        self.do("server", "stop", "--dir", self.directory(server), program=self.program_of(server))
        shell = self.shells.pop(server, None)
        if shell is not None:
            shell.wait(COMMAND_S)

    def stop_all(self) -> None:
        """As `stop`, all at once."""
        for server in reversed(list(self.shells)):
            words = ("server", "stop", "--no-wait", "--dir", self.directory(server))
            self.do(*words, program=self.program_of(server))
        for shell in self.shells.values():
            shell.wait(COMMAND_S)
        self.shells.clear()

    def detach(self, server: str) -> None:
        """End the ServerShell alone: its nodes go on, and the next one adopts them."""
        shell = self.shells.pop(server)
        shell.terminate()
        shell.wait(COMMAND_S)

    def kill(self, *servers: str) -> None:
        """Kill all processes of these servers, ServerShells first, so that none starts anything."""
        conditions.stopped(self.shells[server].pid for server in servers)
        for server in servers:
            shell = self.shells.pop(server)
            shell.kill()
            shell.wait()
        for server in servers:
            sweep(self.directory(server))

    def own(self, server: str) -> Any:
        """What a server says of itself."""
        return self.ask("server", "status", "--dir", self.directory(server))

    def converged(self, revision: int | None = None, within_s: float = SETTLED_S) -> Any:
        """The status, once every asked server is ready on the active revision."""

        def poll() -> Any:
            ran = self.do("status", "-o", "json", codes=(0, 5, 6, 7))
            if "no coordinator" in ran.stderr:
                raise WrongError(ran.stderr.strip())
            response = json.loads(ran.out)
            rollout = response["rollout"]
            if revision is not None and response["version"][1] != revision:
                raise WrongError(f"revision {response['version']} is active")
            if rollout["state"] != "converged":
                missing = json.dumps(rollout["blocking"] + rollout["absent"])
                raise WrongError(f"{rollout['state']}: {missing[:300]}")
            return response

        return until(poll, "the system has converged", within_s)

    def end(self) -> None:
        """Leave no process."""
        for commands in self._commands.values():
            commands.end()
        self._commands.clear()
        for shell in self.shells.values():
            with contextlib.suppress(ProcessLookupError):
                shell.kill()
            shell.wait()
        self.shells.clear()
        sweep(self.root)


# --- processes --------------------------------------------------------------------------------------------------------


def belonging(directory: pathlib.Path) -> list[int]:
    """Ids of the processes that have this directory in their environment, arguments or working directory."""
    mark, found = os.fsencode(str(directory)), []
    for entry in pathlib.Path("/proc").iterdir():
        if not entry.name.isdecimal() or int(entry.name) == os.getpid():
            continue
        try:
            words = [
                *(entry / "environ").read_bytes().split(b"\0"),
                *(entry / "cmdline").read_bytes().split(b"\0"),
            ]
            words.append(os.fsencode(str((entry / "cwd").readlink())))
        except OSError:
            continue
        if any(mark + b"/" in word + b"/" for word in words):
            found.append(int(entry.name))
    return found


def sweep(directory: pathlib.Path) -> None:
    """Kill all of them until none is left; a busy disk may hold one up."""

    def is_none_left() -> bool:
        left = belonging(directory)
        for process in left:
            with contextlib.suppress(ProcessLookupError):
                os.kill(process, signal.SIGKILL)
        return not left

    conditions.until(is_none_left, lambda: f"the processes {belonging(directory)} of {directory} end", pause_s=0.05)


def isolate() -> None:
    """Start the calling program again in a network namespace of its own where that is possible; else return."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if "--here" in sys.argv:
        sys.argv.remove("--here")
        return
    if os.geteuid() != 0 or not shutil.which("unshare") or not shutil.which("ip"):
        return
    if subprocess.run(["unshare", "--net", "true"], capture_output=True, check=False).returncode:
        return
    inner = 'ip link set lo up && exec "$0" "$@"'
    words = [sys.executable, *sys.orig_argv[1:], "--here"]
    os.execvp("unshare", ["unshare", "--net", "sh", "-c", inner, *words])


def problems(root: pathlib.Path, most: int = 5) -> list[str]:
    """Warnings and errors in the logs of servers and nodes, each once."""
    hidden = {"time", "level", "log", "event", "server", "node", "source", "request", "link", "peer"}
    seen: dict[str, str] = {}
    for file in sorted((*root.glob("logs/*.log"), *root.glob("*/logs/*.log"))):
        where = f"{file.parent.parent.name}/{file.name}"
        for line in file.read_text(encoding="utf-8", errors="replace").splitlines():
            try:
                response = json.loads(line)
            except ValueError:
                if "rror" in line:
                    seen.setdefault(line[:300], where)
                continue
            if isinstance(response, dict) and response.get("level") in {"warning", "error"}:
                facts = {key: response[key] for key in response if key not in hidden}
                reply = f"{response.get('log')}: {response.get('event')} {json.dumps(facts, ensure_ascii=False)}"
                seen.setdefault(reply[:400], where)
    return [f"{where}: {what}" for what, where in list(seen.items())[:most]]
