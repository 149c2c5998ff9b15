"""Replays a recorded command sequence: `python -m tests.released.session TIERCAST [--states] [--record]`.

There are two sequences: ordinary use (the previous release's record `session`), and with `--states` the troubled states
(the record `states`). The command prints every difference that `upgrade_notes` does not name, and exits with 1 if there
is any. With `--record`, TIERCAST must be the released program, and the record is written.
"""

import argparse
import contextlib
import json
import pathlib
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

from tests.released import (
    check_0_1,
    fixture,
    records,
    releases,
    session_player,
    session_script,
    session_states,
    system,
    upgrade_notes,
)

GROWING = ("findings", "errors", "notes")
"""Lists that may get further entries, such as new warnings."""


@contextlib.contextmanager
def _system(program: str) -> Iterator[tuple[system.System, str]]:
    """Run a system of one server, and yield it with the address of the server."""
    address = releases.V0_1.read("first")["servers"]["c1"]
    with (
        tempfile.TemporaryDirectory(prefix="tf-") as place,
        system.System(program, pathlib.Path(place)) as running,
    ):
        names = ("--name", "c1", "--address", address, "--site", "central", "--master-domain", "acme")
        running.do("server", "init", "--dir", running.directory("c1"), *names)
        running.start("c1", address)
        system.until(lambda: running.run("status").code != 8, "the API responds")
        check_0_1.log_in_within(lambda: running.do("login", "ada", "--password-stdin", given="the first login\n"))
        running.converged()
        yield running, address


def play(program: str) -> dict[str, Any]:
    """Return the results of the ordinary session by the names of its steps."""
    with _system(program) as (running, address):
        player = session_player.Player(running, address)
        for chapter in session_script.CHAPTERS:
            chapter(player)
        return player.steps


def play_states(program: str, chapters: int | None) -> dict[str, Any]:
    """Return the results of the session in troubled states, or of its first chapters."""
    with _system(program) as (running, address):
        player = session_player.Player(running, address, session_player.values)
        session_states.Script(player).play(chapters)
        return player.steps


def differences(recorded: Any, current: Any, where: str = "") -> Iterator[str]:
    """Describe everything in `recorded` that is missing or different in `current`. Further fields are allowed."""
    if recorded == session_player.PRESENT:
        return
    if isinstance(recorded, dict) and isinstance(current, dict):
        for key, value in recorded.items():
            path = f"{where}: {key}" if where else key
            yield from differences(value, current[key], path) if key in current else (f"{path} is missing",)
    elif isinstance(recorded, list) and isinstance(current, list) and where.endswith(GROWING):
        lost = [item for item in recorded if all(any(differences(item, other)) for other in current)]
        yield from (f"{where} lacks {fixture.short(item)}" for item in lost)
    elif isinstance(recorded, list) and isinstance(current, list) and len(recorded) == len(current):
        for index, pair in enumerate(zip(recorded, current, strict=True)):
            yield from differences(*pair, f"{where}[{index}]")
    elif recorded != current:
        yield f"{where} is {fixture.short(current)} instead of {fixture.short(recorded)}"


def compare(name: str, steps: dict[str, Any], *, is_partial: bool = False) -> Iterator[str]:
    """Describe how one run differs from the record `name`. A partial run has only some chapters."""
    expected = upgrade_notes.expected(releases.PREVIOUS.read(name))
    if is_partial:
        played = {step.partition(":")[0] for step in steps}
        expected = {step: result for step, result in expected.items() if step.partition(":")[0] in played}
    return differences(expected, steps)


def main() -> int:
    system.isolate()
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tiercast", type=pathlib.Path)
    parser.add_argument("--record", action="store_true")
    parser.add_argument("--states", action="store_true")
    parser.add_argument("--chapters", type=int, help="With --states, play only the first N chapters.")
    arguments = parser.parse_args()
    release, program = releases.PREVIOUS, str(arguments.tiercast.absolute())
    name = "states" if arguments.states else "session"
    steps = play_states(program, arguments.chapters) if arguments.states else play(program)
    if arguments.record:
        lines = [f"{json.dumps(step)}: {json.dumps(result)}" for step, result in steps.items()]
        records.write(release.record_path(name), "{\n" + ",\n".join(lines) + "\n}\n")
        print(f"recorded {len(steps)} steps")
        return 0
    found = list(compare(name, steps, is_partial=bool(arguments.chapters)))
    print("\n".join(found) or f"all {len(steps)} steps give the results of {release}")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
