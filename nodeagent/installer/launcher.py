"""The launcher, which is the `tiercast` command of an installed release. It runs the current version, and returns to
the previous version if a new server agent fails.

The launcher stays the parent process of `tiercast server run`. To switch versions, the agent records a *probation* in
the state file and exits with `SWITCH`. The new agent ends the probation once it has proved itself.

Invariants:

- The state file is replaced atomically, so a power cut leaves either the old or the new state.
- The launcher writes the state file only while no agent is running.
- Launchers and agents of different versions share the state file, so its keys never change their meaning.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import pathlib
import re
import signal
import sys
import time

TYPE_CHECKING = False  # `typing` would stay in memory for as long as the server runs
if TYPE_CHECKING:
    from typing import Any

VARIABLE = "TIERCAST_LAUNCHER"
"""The environment variable in which the launcher passes its pid to the agent."""
SWITCH = 75
"""The exit code with which an agent asks the launcher to start the version in the state file."""
START_S = 50.0  # shorter than the 60 s after which systemd's watchdog would end the launcher
TRIAL_S = 300.0  # longer than the agent's own limit, so it only ends an agent that hangs
STARTS = 3  # a power cut during probation is no fault of the new version, but a series of restarts may be
LOOK_S = 0.2
STATE, INSTALLED, LOCK = "state.json", "installed", "launcher.lock"
_FORWARDED = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_FROM_TERMINAL = (signal.SIGINT, 0x80)  # SI_KERNEL: the terminal has signalled the agent too
_CAUSE_CHARACTERS = 300

State = dict[str, "Any"]
"""`current` and `previous` are versions. `trial` exists while `current` is unproven, and has the keys `starts` and
`started`. `failure` has the `version` that was given up, and the `cause`.
"""


def installed(prefix: pathlib.Path) -> str:
    """Return the version that was last installed by hand, or an empty string."""
    with contextlib.suppress(OSError, ValueError):
        return (prefix / INSTALLED).read_text(encoding="ascii").strip()
    return ""


def is_complete(prefix: pathlib.Path, version: object) -> bool:
    return bool(version) and (prefix / "versions" / str(version) / "pyvenv.cfg").is_file()


def read(prefix: pathlib.Path) -> State:
    """Return the state. If the state file is missing or damaged, choose a version that exists."""
    with contextlib.suppress(OSError, ValueError):
        data = (prefix / STATE).read_bytes()
        import json  # noqa: PLC0415 every command starts with this module, and many installations have no state

        state = json.loads(data)
        if isinstance(state, dict) and is_complete(prefix, state.get("current")):
            return state
    if is_complete(prefix, version := installed(prefix)):
        return {"current": version}
    folders = sorted(prefix.glob("versions/[0-9]*"), key=lambda folder: -folder.stat().st_mtime)
    return {"current": next((folder.name for folder in folders if is_complete(prefix, folder.name)), "")}


def write(prefix: pathlib.Path, state: State) -> None:
    """Replace the state file durably. Raises `OSError` on failure."""
    import json  # noqa: PLC0415 as in `read`

    replace(prefix / STATE, json.dumps(state).encode(), 0o644)


def replace(path: pathlib.Path, data: bytes, mode: int) -> None:
    """Replace a file atomically and durably. Raises `OSError` on failure."""
    temporary = path.with_name(f".{path.name}.new")
    with temporary.open("wb") as file:
        file.write(data)
        file.flush()
        os.fchmod(file.fileno(), mode)
        os.fsync(file.fileno())
    temporary.replace(path)
    folder = os.open(path.parent, os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)


def given_up(state: State, cause: str) -> State:
    """Return the state after a failed probation."""
    failure = {"version": state["current"], "cause": cause[:_CAUSE_CHARACTERS]}
    return {"current": state["previous"], "failure": failure}


def lock(prefix: pathlib.Path) -> int | None:
    """Take the lock that belongs to the one server whose version the launcher manages. Return its descriptor, or None
    if another launcher has it or this user may not change the installation.
    """
    try:
        descriptor = os.open(prefix / LOCK, os.O_WRONLY | os.O_CREAT, 0o600)
    except OSError:
        return None
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        os.close(descriptor)
        return None
    return descriptor


def _versioned_command_line(prefix: pathlib.Path, version: str, arguments: list[str]) -> list[str]:
    folder = prefix / "versions" / version / "bin"
    # Programs call the other commands with their own PYTHONHOME or PYTHONPATH, which is meant for another Python.
    isolation = "-P" if arguments[:2] == ["server", "run"] else "-I"
    return [str(folder / "python"), isolation, str(folder / "tiercast"), *arguments]


def _run_command(command: list[str]) -> None:
    """Run a version's command in place of the launcher.

    Starting Python is a large part of a command's time, so the command runs in this process if the launcher is already
    on that version's own interpreter. The path of that interpreter keeps the version from being removed while it runs.
    """
    python, isolation, script, *arguments = command
    folder = pathlib.Path(python).parent.parent
    if isolation != "-I" or pathlib.Path(sys.executable).parent.resolve() != folder / "python" / "bin":
        os.execv(python, command)  # noqa: S606 an installed version
    import site  # noqa: PLC0415 the launcher itself runs without it

    sys.executable, sys.argv = python, [script, *arguments]
    sys.prefix = sys.exec_prefix = str(folder)
    site.main()
    exec(pathlib.Path(script).read_bytes(), {"__name__": "__main__"})  # noqa: S102 an installed version
    sys.exit()


class _AgentProcess:
    """One run of the server agent. During probation, the agent's log passes through the launcher, because its last line
    usually says why the agent has failed.
    """

    def __init__(self, command: list[str], *, is_on_probation: bool) -> None:
        self.last_line = ""
        self.was_stopped = False
        self._log: int | None = None
        actions = []
        if is_on_probation:
            self._log, writing = os.pipe()
            os.set_blocking(self._log, False)
            actions.append((os.POSIX_SPAWN_DUP2, writing, 2))
        environment = {name: value for name, value in os.environ.items() if name != "WATCHDOG_PID"}
        environment[VARIABLE] = str(os.getpid())
        self.pid = os.posix_spawn(command[0], command, environment, file_actions=actions, setsigmask=())
        for _, descriptor, _ in actions:
            os.close(descriptor)

    def wait(self) -> int | None:
        """Wait briefly for the agent to exit, and return its exit code or the negated number of its signal."""
        wanted = (*_FORWARDED, signal.SIGCHLD)
        if self._log is not None:
            time.sleep(LOOK_S)  # with a timeout, `sigtimedwait` returns garbage if the process is paused beyond it
        received = signal.sigwaitinfo(wanted) if self._log is None else signal.sigtimedwait(wanted, 0)
        if received is not None and received.si_signo != signal.SIGCHLD:
            self.was_stopped = True
            if (received.si_signo, received.si_code) != _FROM_TERMINAL:
                os.kill(self.pid, received.si_signo)
        code = None
        with contextlib.suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:  # in a container, all orphans are children
                code = os.waitstatus_to_exitcode(ended[1]) if ended[0] == self.pid else code
        self._copy_log()
        return code

    def _copy_log(self) -> None:
        with contextlib.suppress(OSError):
            while self._log is not None and (data := os.read(self._log, 65536)):
                lines = [line for line in data.decode(errors="replace").splitlines() if line.strip()]
                causes = [line for line in lines if not line.lstrip().startswith("hint:")]
                self.last_line = re.sub(r"^<\d>", "", causes[-1].strip()) if causes else self.last_line
                os.write(2, data)


def _feed_watchdog() -> None:
    """Restart the timer of systemd's watchdog. During probation, the launcher's own deadlines apply instead."""
    import socket  # noqa: PLC0415 every command starts with this module

    address = re.sub(r"^@", "\0", os.environ.get("NOTIFY_SOCKET", ""))
    with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        if address and "WATCHDOG_USEC" in os.environ:
            manager.sendto(b"WATCHDOG=1", socket.MSG_DONTWAIT, address)


def _run_on_probation(prefix: pathlib.Path, command: list[str]) -> tuple[int, str]:
    """Run an agent that is on probation. Return its exit code, and the cause if the probation has failed."""
    try:
        agent = _AgentProcess(command, is_on_probation=True)
    except OSError as error:
        return 1, f"the server agent cannot be started: {error.strerror}"
    began, cause, is_proven = time.monotonic(), "", False
    while (code := agent.wait()) is None:
        if is_proven or cause:
            continue
        _feed_watchdog()
        probation = read(prefix).get("trial")
        is_proven = probation is None
        limit_s = TRIAL_S if probation and probation.get("started") else START_S
        if not is_proven and time.monotonic() - began > limit_s:
            cause = f"the server agent did not become ready within {limit_s:.0f} s"
            os.kill(agent.pid, signal.SIGKILL)
    probation = read(prefix).get("trial")
    if agent.was_stopped:
        return (0 if code == SWITCH else code), ""
    if is_proven or probation is None or code == SWITCH or (code == 0 and probation.get("started")):
        return code, ""
    ending = f"was killed by signal {-code}" if code < 0 else f"exited with status {code}"
    return code, cause or f"the server agent {ending}{agent.last_line and f': {agent.last_line}'}"


def _run_without_probation(command: list[str]) -> int:
    agent = _AgentProcess(command, is_on_probation=False)
    while (code := agent.wait()) is None:
        pass
    return 0 if code == SWITCH and agent.was_stopped else code


def supervise(prefix: pathlib.Path, arguments: list[str]) -> int:
    """Run the server agent until it exits, and return `SWITCH` if the state now names another version."""
    state = read(prefix)
    if not state.get("trial") or not is_complete(prefix, state.get("previous")):
        return _run_without_probation(_versioned_command_line(prefix, state["current"], arguments))
    starts = state["trial"].get("starts", 0)
    code, cause = 1, f"the server agent was interrupted {STARTS} times before it became ready"
    if starts < STARTS:
        with contextlib.suppress(OSError):  # a full disk must not keep the server down
            write(prefix, {**state, "trial": {**state["trial"], "starts": starts + 1, "started": False}})
        code, cause = _run_on_probation(prefix, _versioned_command_line(prefix, state["current"], arguments))
    if not cause:
        return code
    journal = os.fstat(2)
    priority = "<3>" if os.environ.get("JOURNAL_STREAM") == f"{journal.st_dev}:{journal.st_ino}" else ""
    sys.stderr.write(f"{priority}version {state['current']} failed, returning to {state['previous']}: {cause}\n")
    with contextlib.suppress(OSError):
        write(prefix, given_up(state, cause))
        return SWITCH
    return _run_without_probation(_versioned_command_line(prefix, state["previous"], arguments))


def main() -> None:
    launcher, arguments = pathlib.Path(sys.argv[0]).resolve(), sys.argv[1:]
    prefix = launcher.parent.parent
    if not (version := read(prefix)["current"]):
        sys.exit(f"error: no version of Tiercast is installed in {prefix}; install a release again")
    if arguments[:2] != ["server", "run"] or "--help" in arguments or lock(prefix) is None:
        _run_command(_versioned_command_line(prefix, version, arguments))
    signal.pthread_sigmask(signal.SIG_BLOCK, (*_FORWARDED, signal.SIGCHLD))
    is_first_process = os.getpid() == 1 and "--stop-nodes" not in arguments
    code = supervise(prefix, [*arguments, "--stop-nodes"] if is_first_process else arguments)
    if code == SWITCH:  # the blocked signals stay pending for the next launcher
        os.execv(launcher, [str(launcher), *arguments])  # noqa: S606 this very program
    sys.exit(128 - code if code < 0 else code)


if __name__ == "__main__":
    main()
