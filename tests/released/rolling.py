"""Upgrades a running system server by server: `python -m tests.released.rolling OLD NEW [--adopt] [--back] [--order
n3,c1]`.

OLD and NEW are two programs, for example of `tests.support.released_program` and `.venv/bin/tiercast`. The fixture
`six` runs with OLD: two sites of three servers, three MICs, two ICs each site. After each server the system must
converge, take a change by either command line, answer at both web roles, and pass a revocation on. `--adopt` restarts
ServerShells alone, and brings the nodes to the new program with `server refresh`. Exit 0 if everything held.
"""

import argparse
import contextlib
import functools
import pathlib
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from tests.released import check, check_0_1, system

ORDER = ("n3", "n1", "n2", "c3", "c2", "c1")
WITHIN_S = 90.0
WEB = ("https://127.0.54.1:8443", "https://127.0.54.2:8443")
READS = (["whoami"], ["status"], ["history"], ["servers"], ["describe", "n3"], ["kv", "usage"])


class Rolling:
    """One system, and what did not hold."""

    def __init__(self, running: system.System, manifest: dict[str, Any], programs: dict[str, str]) -> None:
        self.system, self.manifest, self.programs = running, manifest, programs
        self.failures: list[str] = []

    def begin(self) -> None:
        """All servers with the old program, an administrator logged in."""
        for name, address in self.manifest["servers"].items():
            self.system.start(name, address)
        system.until(lambda: self.system.run("status").code != 8, "the API answers")
        check_0_1.log_in(self.system, self.manifest["logins"]["ada"])
        self.system.converged()

    def step(self, name: str, act: Callable[[], object]) -> None:
        """A failure is recorded, and the next step is tried."""
        begun = time.monotonic()
        try:
            act()
        except Exception as wrong:  # noqa: BLE001 whatever goes wrong between versions is a finding
            self.failures.append(f"{name}: {str(wrong)[:700]}")
        word = "FAILED" if self.failures and self.failures[-1].startswith(f"{name}: ") else "ok"
        print(f"  {word:<7}{name} ({time.monotonic() - begun:.1f} s)", flush=True)

    def starts(self) -> dict[str, int]:
        """How often the counting role of each server was started."""
        return {name: check_0_1.starts(self.system.root, name) for name in self.manifest["starts"]}

    def replace(self, server: str, program: str, *, adopt: bool) -> None:
        """Let the server run the other program; nothing restarts that need not. Raises `WrongError`."""
        before = self.starts()
        if adopt:
            self.system.detach(server)
        else:
            self.system.stop(server)
        self.system.programs[server] = program
        self.system.start(server, self.manifest["servers"][server])
        system.until(lambda: self.system.own(server)["level"] == "ready", f"{server} is ready", WITHIN_S)
        if adopt and program == self.programs["new"]:
            self.system.do("server", "refresh", "--dir", self.system.directory(server), program=program)
        self.system.converged(None, WITHIN_S)
        expected = {name: count + (not adopt and name.startswith(f"{server}/")) for name, count in before.items()}
        if self.starts() != expected:
            raise system.WrongError(f"programs were restarted (got {self.starts()}, have {expected})")

    def change(self, program: str) -> None:
        """Another greeting, applied by that command line; every server must take it."""
        word, file = self.document(program)
        self.system.do("apply", file, "-y", "-m", word, "--timeout", "60s", codes=(0, 6), program=program)
        self.system.converged(None, WITHIN_S)

    def ship(self, program: str) -> None:
        """Another greeting, distributed first and activated then; and back to the one before."""
        before = self.system.ask("status", program=program)["digest"]
        word, file = self.document(program)
        self.system.do("apply", "--prepare", file, "-y", "-m", word, program=program)
        self.system.do("apply", "--prepared", "-y", program=program)
        self.system.do("rollback", "-y", program=program)
        after = self.system.converged(None, WITHIN_S)["digest"]
        if after != before:
            raise system.WrongError(f"a rollback leads elsewhere (got {after}, have {before})")

    def document(self, program: str) -> tuple[str, pathlib.Path]:
        """The active document with another greeting."""
        text = self.system.ask("show", "active", "--document", program=program)["files"][0]["text"]
        word = f"word {time.monotonic():.3f}"
        lines = [
            line.partition('greeting: "')[0] + f'greeting: "{word}"}}}}' if 'greeting: "' in line else line
            for line in text.splitlines()
        ]
        file = self.system.root / "next.yaml"
        file.write_text("\n".join(lines) + "\n", encoding="utf-8")
        return word, file

    def upgraded(self) -> None:
        """MIC knows that every server runs the new program."""

        def is_reported() -> bool:
            program = self.programs["new"]
            version = self.system.ask("version", program=program)["tiercast"]
            return {one["program"] for one in self.system.ask("servers", program=program)} == {version}

        system.until(is_reported, "all servers count as upgraded", WITHIN_S)

    def read(self, program: str, url: str) -> None:
        for words in READS:
            self.system.do(*words, "--server", url, "-o", "json", program=program)
        self.system.do("kv", "put", "rolling", str(time.monotonic()), "--server", url, program=program)

    def revoke(self) -> None:
        """Every server must take the new trust, and remark nothing."""
        name = f"ghost{time.monotonic_ns()}"
        self.system.do("server", "enroll", name, "-o", self.system.root / name)
        self.system.do("server", "expel", name, "-y")

        def taken() -> bool:
            return not self.system.converged(None, WITHIN_S)["remarked"]

        system.until(taken, "no server has a remark", WITHIN_S)

    def run_daily_commands(self) -> None:
        """What people do every day, by both command lines."""
        for which, program in self.programs.items():
            self.step(f"a change by the {which} command line", functools.partial(self.change, program))
            self.step(f"shipped by the {which} command line", functools.partial(self.ship, program))
            for url in WEB:
                act = functools.partial(self.read, program, url)
                self.step(f"reads by the {which} command line at {url[8:]}", act)
        self.step("a revocation", self.revoke)


def brief(programs: dict[str, str]) -> list[str]:
    """One server is replaced whole and goes back, one with a MIC and an IC node by node; what did not hold."""
    with _system(programs) as rolling:
        old, new = programs["old"], programs["new"]
        rolling.step("n3 runs the new program", lambda: rolling.replace("n3", new, adopt=False))
        rolling.step("c3 is brought to the new program", lambda: rolling.replace("c3", new, adopt=True))
        rolling.step("a change by the old command line", lambda: rolling.change(old))
        rolling.step("a revocation", rolling.revoke)
        rolling.step("n3 runs the old program", lambda: rolling.replace("n3", old, adopt=False))
        rolling.step("a change by the new command line", lambda: rolling.change(new))
        return rolling.failures


@contextlib.contextmanager
def _system(programs: dict[str, str]) -> Iterator[Rolling]:
    """The fixture, running with the old program; nothing of it is left afterwards."""
    root = pathlib.Path(tempfile.mkdtemp(prefix="tf-"))
    try:
        manifest = check.unpack("six", root)
        with system.System({"": programs["old"]}, root) as running:
            rolling = Rolling(running, manifest, programs)
            rolling.begin()
            yield rolling
    finally:
        system.sweep(root)
        shutil.rmtree(root, ignore_errors=True)


def play(programs: dict[str, str], order: Sequence[str], *, adopt: bool, back: bool) -> list[str]:
    """The whole way; what did not hold."""
    with _system(programs) as rolling:
        for which, servers in (("new", order), ("old", order[::-1] if back else ())):
            for server in servers:
                print(f"{server} runs the {which} program", flush=True)
                act = functools.partial(rolling.replace, server, programs[which], adopt=adopt)
                rolling.step("replaced", act)
                if (which, server) == ("new", servers[-1]):
                    rolling.step("all servers count as upgraded", rolling.upgraded)
                rolling.run_daily_commands()
        return rolling.failures


def main() -> int:
    words = argparse.ArgumentParser(description=__doc__)
    words.add_argument("old")
    words.add_argument("new")
    words.add_argument("--adopt", action="store_true")
    words.add_argument("--back", action="store_true")
    words.add_argument("--order", default=",".join(ORDER))
    words.add_argument("--brief", action="store_true", help="A part of it, in half a minute.")
    system.isolate()
    given = words.parse_args()
    programs = {name: str(pathlib.Path(getattr(given, name)).absolute()) for name in ("old", "new")}
    if given.brief:
        failures = brief(programs)
    else:
        failures = play(programs, given.order.split(","), adopt=given.adopt, back=given.back)
    print("\n".join(failures) or "everything held", flush=True)
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
