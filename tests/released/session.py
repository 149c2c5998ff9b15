"""Replays the session of a release with another program: `python -m tests.released.session TIERCAST VERSION [--record]`.

The session of 0.1.0 starts on a system that 0.1.0 created, so a later program must choose the compatibility mode by itself. The
session of 0.2.0 starts on a new system. The command prints every difference from `session.json` in the folder of the release,
and exits with 1 if there is any. With `--record`, TIERCAST must be the released program, and the file is written.
"""

import argparse
import json
import pathlib
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

from tests.released import (
    check,
    check_0_1,
    fixture,
    releases,
    session_player,
    session_script,
    session_switch,
    system,
)

GROWING = ("findings", "errors")
"""Lists that may get further entries, such as new warnings."""


def play(program: str, release: releases.Release, *, switch: bool = False) -> dict[str, Any]:
    """Return the results of all steps by name. With `switch`, continue with the steps of `session_switch`."""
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
        check_0_1.log_in_within(
            lambda: running.do("login", "ada", "--password-stdin", given="the first login\n")
        )
        running.converged()
        player = session_player.Player(running, address)
        for chapter in session_script.CHAPTERS:
            chapter(player)
        if switch:
            session_switch.play(player)
        return player.steps


def expected(release: releases.Release) -> dict[str, Any]:
    """Return the results that a later program must give."""
    first = releases.V0_1.read("session")
    return {**release.read("session"), **{name: first[name] for name in session_script.CORRECTED}}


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


def main() -> int:
    system.isolate()
    by_version = {release.version: release for release in releases.ALL}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tiercast", type=pathlib.Path)
    parser.add_argument("version", choices=by_version)
    parser.add_argument("--record", action="store_true")
    arguments = parser.parse_args()
    release = by_version[arguments.version]
    switch = release == releases.V0_1 and not arguments.record
    steps = play(str(arguments.tiercast.absolute()), release, switch=switch)
    if arguments.record:
        lines = [f"{json.dumps(name)}: {json.dumps(result)}" for name, result in steps.items()]
        (release.folder / "session.json").write_text("{\n" + ",\n".join(lines) + "\n}\n", encoding="utf-8")
        print(f"recorded {len(steps)} steps")
        return 0
    found = list(differences(expected(release) | (session_switch.expected() if switch else {}), steps))
    print("\n".join(found) or f"all {len(steps)} steps give the results of {release}")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
