"""The stories of the folder `standby`: which instance of a program is active, written as in `test_stories`.

A story begins with `group` (three servers) or `pair`. Each line is an event of `happen`, and the states of the
instances follow the arrow. `STORIES=rewrite pytest tests/scenarios` rewrites those states.
"""

import os
import pathlib

import pytest

from tests.simulation import standby_world
from tiercast_core.document import standby
from tiercast_core.propagation.failover import explanations, succession

STORIES = sorted((pathlib.Path(__file__).parent / "standby").glob("*.txt"))
ARROW = " -> "


def happen(world: standby_world.World, event: str) -> None:
    match event.split():
        case ["cut", server]:
            world.partition([server])
        case ["link", _]:
            world.heal()
        case ["kill" | "start" as verb, server]:
            world.power(server, on=verb == "start")
        case ["expel", server]:
            world.revoked.add(server)
            world.is_exempt = True
        case ["switch", server]:
            world.request(standby.Instance(server, f"r{server[1]}"))
        case ["mic", "ends"]:
            world.mic_up = False
        case ["mic", "starts"]:
            world.restart_mic()
        case ["swap"]:
            world.apply(standby_world.document(tuple(world.servers), (("n2", "n1"),), position=False))
    world.run({"wait": 12, "wait long": 45}.get(event, 2))


def retold(written: str) -> str:
    places = (("n1",), ("n2",), ("n3",)) if "\ngroup" in written else (("n1", "n2"),)
    world, lines = standby_world.World(("n1", "n2", "n3"), places), []
    for line in written.splitlines():
        event = line.partition(ARROW)[0].strip()
        if not event or event.startswith("#") or event in {"group", "pair"}:
            lines.append(line.rstrip())
            continue
        happen(world, event)
        states = ", ".join(f"{one.server.name} {one.modes.present.mode}" for one in world.programs())
        (mic,) = world.mic.participants.values()
        waits = explanations.wait_reason(mic.record, mic.view(world.now), succession.NO_INTENT) if world.mic_up else ""
        lines.append(f"{event:<12}{ARROW}{states}" + (f"; {waits}" if waits else ""))
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("path", STORIES, ids=lambda path: path.stem)
def test_the_story_goes_as_it_is_written(path: pathlib.Path) -> None:
    written = path.read_text(encoding="utf-8")
    reported = retold(written)
    if os.environ.get("STORIES") == "rewrite":
        path.write_text(reported, encoding="utf-8")
    assert reported == path.read_text(encoding="utf-8")
