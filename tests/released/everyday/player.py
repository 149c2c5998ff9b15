"""Plays the steps of a sequence with one version of Tiercast, and describes the state after each step.

Invariant: the state is described only when every program has answered, so it does not depend on the machine's speed.
"""

import contextlib
import json
import pathlib
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from typing import Any

from tests.released import check_0_1, system
from tests.released.everyday import sequences

PROGRAM = pathlib.Path(__file__).with_name("program.py")
SETTLE_S = 60.0
ANY_STATE = (0, 5, 6, 7)
_READERS = (PROGRAM.stem, "newcomer", "batch", "service")
_TIMES = ("_s", "time", "started", "delivered", "ended", "updated", "created", "at")
VOLATILE = ("revision", "pid", "id", "host", "digest", *_TIMES)
PROSE = ("message", "reason", "hint", "detail", "postponed", "waits_for", "request")
_VARIABLES = "env | grep ^SHOP_ | sort"
_FAIL = f'[ "$SHOP_PORT" != {sequences.TAKEN_PORT} ] || exit 3'
SCRIPTS = {
    "batch": f'{_VARIABLES}; {_FAIL}; sleep "$2"; exit "$1"',
    "service": f"echo $({_VARIABLES}) >> starts; {_FAIL}; exec sleep 3600",
    "is-ready": f'{_FAIL}; tail -n 1 starts | grep -qw "SHOP_PORT=$SHOP_PORT"',
}


@contextlib.contextmanager
def start_system(program: str, address: str) -> Iterator[system.System]:
    with tempfile.TemporaryDirectory(prefix="tf-") as place, system.System(program, pathlib.Path(place)) as running:
        names = ("--name", "c1", "--address", address, "--site", "central", "--master-domain", "acme")
        running.do("server", "init", "--dir", running.directory("c1"), *names)
        running.start("c1", address)
        system.until(lambda: running.run("status").code != 8, "the API responds")
        check_0_1.log_in_within(lambda: running.do("login", "ada", "--password-stdin", given="the first login\n"))
        running.converged()
        (running.root / "schema.json").write_text(json.dumps(sequences.SCHEMA), encoding="utf-8")
        yield running


def _stabilise(value: Any, name: str = "") -> Any:
    """Replace each value that differs between two runs, and each sentence, with the name of its type."""
    if isinstance(value, dict):
        is_reader = "pid" in value  # its field `rejected` is a revision, and elsewhere a count
        return {
            key: bool(one) if is_reader and key == "rejected" else _stabilise(one, key) for key, one in value.items()
        }
    if isinstance(value, list):
        items = [_stabilise(one, name) for one in value]
        if name != "readers":
            return items
        items.sort(key=lambda row: row["state"])
        return {program: [row for row in items if row["program"] == program] for program in _READERS}
    if name in (*VOLATILE, *PROSE) or name.endswith(("revision", "_s")):
        return "number" if type(value) in {int, float} else type(value).__name__
    return value


class Player:
    """One sequence on one folder. The methods that a step names return the step's own result."""

    def __init__(self, running: system.System, folder: str) -> None:
        self._system, self._folder, self._directory = running, folder, running.root / folder
        self._programs: dict[str, subprocess.Popen[str]] = {}
        self._service: subprocess.Popen[str] | None = None
        self._revisions: list[int] = []
        self._keys: dict[str, str] = {}
        self._no_wait = ("--urgent", "--no-wait") if "--urgent" in running.do("kv", "put", "--help").out else ()
        """The upgrade step for scripts that rely on an immediate write. A later `--wait` still waits."""
        self._directory.mkdir()
        shutil.copyfile(PROGRAM, self._directory / PROGRAM.name)
        for name, script in SCRIPTS.items():
            (self._directory / name).write_text(f"#!/bin/sh\n{script}\n", encoding="utf-8")
            (self._directory / name).chmod(0o755)

    def play(self, step: sequences.Step) -> dict[str, Any]:
        earlier = str(self._revisions[len(self._revisions) // 2]) if self._revisions else ""
        words = [one.replace(sequences.FOLDER, self._folder) for one in step.words]
        words = [earlier if one == sequences.EARLIER_REVISION else one for one in words]
        result = getattr(self, step.action)(*words, **({"given": step.given} if step.given else {}))
        return (result or {}) | self._describe()

    def replace_keys(self, keys: list[str]) -> None:
        """Make the folder equal to that of the other version, except for the union, which may be incomplete."""
        wanted = dict(one.split("=", 1) for one in keys if not one.startswith("storage/"))
        self._system.do("kv", "del", f"{self._folder}storage/", "--prefix", "--yes", *self._no_wait, codes=(0, 1))
        for name in self._keys.keys() - wanted.keys():
            self._system.do("kv", "del", self._folder + name, *self._no_wait, codes=(0, 1))
        for name, text in wanted.items() - self._keys.items():
            self._system.do("kv", "put", self._folder + name, text, *self._no_wait)
        self._describe()

    def close(self) -> None:
        self.stop_programs()
        self.stop_service()

    # --- steps --------------------------------------------------------------------------------------------------------

    def command(self, *words: str, given: str = "") -> dict[str, Any]:
        opt_outs = () if "--auto-revert" in words else self._no_wait
        ran = self._system.run(*words[:2], *opt_outs, *words[2:], "-o", "json", given=given)
        if "no such option" in ran.stderr.lower():  # both versions would agree on that
            raise system.WrongError(str(ran))
        return {"exit": ran.code, "json": _stabilise(json.loads(ran.out or "null"))}

    def change_secret(self, *words: str, given: str = "") -> None:
        """A key changes too, because the programs would otherwise take up to 25 s to notice."""
        self._system.do(*words, *(self._no_wait[1:] if words[1] == "put" else ()), given=given)
        self._system.do("kv", "put", f"{self._folder}rotations", len(self._revisions), *self._no_wait)

    def start_program(self, model: str, *flags: str) -> dict[str, Any]:
        process = self._start(system.python_of(self._system.program_of()), PROGRAM.name, self._folder, model, *flags)
        if process.stdout.readline():
            self._programs[f"{model} {len(self._programs) + 1}"] = process
            return {"exit": None}
        process.communicate()
        return {"exit": process.returncode}

    def stop_programs(self) -> None:
        while self._programs:
            self._programs.popitem()[1].communicate(timeout=SETTLE_S)

    def run_batch(self, code: str, seconds: str, *options: str) -> dict[str, Any]:
        process = self._start_exec(*options, "--", "./batch", code, seconds)
        variables = process.communicate(timeout=SETTLE_S)[0].splitlines()
        return {"exit": process.returncode, "variables": variables}

    def run_batch_offline(self, *options: str) -> dict[str, Any]:
        with socket.socket() as silent:  # it refuses connections, and no other program can take its port
            silent.bind(("127.0.0.1", 0))
            contexts = json.loads((self._system.root / "contexts.yaml").read_bytes())
            contexts["contexts"][contexts["current"]]["server"] = f"https://127.0.0.1:{silent.getsockname()[1]}"
            (file := self._directory / "offline.yaml").touch(0o600)
            file.write_text(json.dumps(contexts), encoding="utf-8")
            process = self._start_exec(*options, "--", "./batch", "0", "0", TIERCAST_CONTEXT_FILE=str(file))
            variables = process.communicate(timeout=SETTLE_S)[0].splitlines()
        return {"exit": process.returncode, "variables": variables}

    def start_service(self, *options: str) -> None:
        (self._directory / "starts").write_bytes(b"")
        self._service = self._start_exec("--restart", *options, "--", "./service")

    def stop_service(self) -> dict[str, Any] | None:
        if (service := self._service) is None:
            return None
        self._service = None
        service.terminate()
        service.communicate(timeout=SETTLE_S)
        return {"exit": service.returncode}

    # --- processes and their state ------------------------------------------------------------------------------------

    def _start(self, *command: str, **variables: str) -> subprocess.Popen[str]:
        with (self._system.root / "logs" / "programs.log").open("ab") as log:
            streams = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": log}
            environment = self._system.environment | variables
            return subprocess.Popen(command, cwd=self._directory, env=environment, text=True, **streams)

    def _start_exec(self, *words: str, **variables: str) -> subprocess.Popen[str]:
        command = (self._system.program_of(), "kv", "exec", self._folder, "--env-prefix", "SHOP_")
        return self._start(*command, *words, **variables)

    def _read_starts(self) -> list[str]:
        return (self._directory / "starts").read_text(encoding="utf-8").splitlines()

    def _has_service_settled(self) -> bool:
        """After a wrong value, the service has ended, or runs with earlier values again."""
        if self._service is None or self._service.poll() is not None:
            return True
        ports = [word for line in self._read_starts() for word in line.split() if word.startswith("SHOP_PORT=")]
        wanted = f"SHOP_PORT={self._keys['port']}"
        if self._keys["port"] == str(sequences.TAKEN_PORT):
            return wanted in ports and ports[-1] != wanted
        return ports[-1:] == [wanted]

    def _list_settled_readers(self) -> dict[str, Any] | None:
        if not self._has_service_settled():
            return None
        ran = self._system.do("kv", "readers", self._folder, "-o", "json", codes=ANY_STATE)
        rows = json.loads(ran.out)["readers"]
        running = {one.pid for one in (*self._programs.values(), self._service) if one and one.poll() is None}
        answered = {row["pid"] for row in rows if row["state"] != "waiting"}
        has_stale_row = any(row["pid"] not in running and row["state"] in {"current", "waiting"} for row in rows)
        if has_stale_row or not running <= answered:
            raise system.WrongError(f"of the processes {running}, `kv readers` shows {rows}")
        return {name: sorted(row["state"] for row in rows if row["program"] == name) for name in _READERS}

    def _describe(self) -> dict[str, Any]:
        found = self._system.ask("kv", "get", self._folder, "--prefix", codes=(0, 1))
        self._keys = {item["key"].partition(self._folder)[2]: item["value"] for item in found["items"]}
        self._revisions.append(found["revision"])
        readers = system.until(self._list_settled_readers, "every program has answered", SETTLE_S, pause_s=0.2)
        state = {"keys": sorted(map("=".join, self._keys.items())), "readers": readers, "programs": {}}
        for name, process in self._programs.items():
            print(file=process.stdin, flush=True)
            state["programs"][name] = json.loads(process.stdout.readline())
        if self._service is not None:
            state["service"] = {"exit": self._service.poll(), "starts": self._read_starts()}
        return state
