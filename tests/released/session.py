"""Replays a session of a release with another program: `python -m tests.released.session TIERCAST VERSION [--states]
[--record]`.

There are two sessions: ordinary use (the release's record `session`), and with `--states` the troubled states
(the record `states`). The sessions of 0.1.0 start on a system that 0.1.0 created, so a later program must choose the
compatibility mode by itself. The others start on a new system, which is put into mode 0.2 for that release. All
releases from 0.3.0 on share their sessions, so one run is compared with the recording of each. The command prints every
difference that `upgrade_notes` does not name, and exits with 1 if there is any. With `--record`, TIERCAST must be the
released program, and the file of VERSION is written.
"""

import argparse
import contextlib
import json
import pathlib
import sys
import tempfile
from collections.abc import Iterable, Iterator
from typing import Any

from tests.released import (
    check,
    check_0_1,
    fixture,
    records,
    releases,
    session_player,
    session_script,
    session_states,
    session_switch,
    system,
    upgrade_notes,
)

GROWING = ("findings", "errors", "notes")
"""Lists that may get further entries, such as new warnings."""
GROUPS = ((releases.V0_1,), (releases.V0_2,), releases.ALL[2:])
"""The releases of one group play the same steps on the same kind of system."""


@contextlib.contextmanager
def _system(program: str, release: releases.Release, *, is_recording: bool) -> Iterator[tuple[system.System, str]]:
    """Run a system of one server, and yield it with the address of the server."""
    address = releases.V0_1.read("first")["servers"]["c1"]
    with (
        tempfile.TemporaryDirectory(prefix="tf-") as place,
        system.System(program, pathlib.Path(place)) as running,
    ):
        if release == releases.V0_1:
            check.unpack("first", running.root)
        else:
            names = ("--name", "c1", "--address", address, "--site", "central", "--master-domain", "acme")
            running.do("server", "init", "--dir", running.directory("c1"), *names)
        running.start("c1", address)
        system.until(lambda: running.run("status").code != 8, "the API responds")
        check_0_1.log_in_within(lambda: running.do("login", "ada", "--password-stdin", given="the first login\n"))
        running.converged()
        if release == releases.V0_2 and not is_recording:
            running.do("compat", "0.2", "-y")
            system.until((running.directory("c1") / "compatibility").exists, "c1 follows the mode")
        yield running, address


def play(program: str, release: releases.Release, *, is_recording: bool) -> dict[str, Any]:
    """Return the results of the ordinary session by the names of its steps."""
    with _system(program, release, is_recording=is_recording) as (running, address):
        player = session_player.Player(running, address)
        for chapter in session_script.CHAPTERS:
            chapter(player)
        if release == releases.V0_1 and not is_recording:
            session_switch.play(player)
        return player.steps


def play_states(program: str, release: releases.Release, chapters: int | None, *, is_recording: bool) -> dict[str, Any]:
    """Return the results of the session in troubled states, or of its first chapters."""
    with _system(program, release, is_recording=is_recording) as (running, address):
        player = session_player.Player(running, address, session_player.values)
        session_states.Script(player, release).play(chapters)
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


def compare(
    group: Iterable[releases.Release], name: str, steps: dict[str, Any], *, is_partial: bool = False
) -> Iterator[str]:
    """Describe how one run differs from the record `name` of each release. A partial run has only some chapters."""
    played = {step.partition(":")[0] for step in steps}
    for release in group:
        expected = release.read(name)
        if is_partial:
            expected = {step: result for step, result in expected.items() if step.partition(":")[0] in played}
        if (release, name) == (releases.V0_1, "session"):
            expected |= session_switch.expected()
        expected = upgrade_notes.corrected_in_0_10(upgrade_notes.expected(release, expected))
        yield from (f"{release}: {line}" for line in differences(expected, steps))


def main() -> int:
    system.isolate()
    by_version = {release.version: release for release in releases.ALL}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tiercast", type=pathlib.Path)
    parser.add_argument("version", choices=by_version)
    parser.add_argument("--record", action="store_true")
    parser.add_argument("--states", action="store_true")
    parser.add_argument("--chapters", type=int, help="With --states, play only the first N chapters.")
    arguments = parser.parse_args()
    release, program = by_version[arguments.version], str(arguments.tiercast.absolute())
    name = "states" if arguments.states else "session"
    if arguments.states:
        steps = play_states(program, release, arguments.chapters, is_recording=arguments.record)
    else:
        steps = play(program, release, is_recording=arguments.record)
    if arguments.record:
        lines = [f"{json.dumps(step)}: {json.dumps(result)}" for step, result in steps.items()]
        records.write(release.record_path(name), "{\n" + ",\n".join(lines) + "\n}\n")
        print(f"recorded {len(steps)} steps")
        return 0
    group = next(group for group in GROUPS if release in group)
    found = list(compare(group, name, steps, is_partial=bool(arguments.chapters)))
    print("\n".join(found) or f"all {len(steps)} steps give the results of {', '.join(map(str, group))}")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
