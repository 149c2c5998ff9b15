"""For stories: a staged change of the kiosks' settings ends in its first stage."""

import pathlib
import signal

from tests.simulation.chain import registry
from tests.simulation.chain.actions import kiosks
from tests.simulation.linux.kernel import KERNEL

START_S = 200.0


def _words(value, *options):
    pathlib.Path("kiosk.yaml").write_text(f"mode: {value}", encoding="utf-8")
    pathlib.Path("kiosk.json").write_text('{"properties": {"mode": {"type": "string"}}}', encoding="utf-8")
    return (
        "kv",
        "apply",
        "kiosk.yaml",
        kiosks.FOLDER,
        "--schema",
        "kiosk.json",
        "--yes",
        *(options or ("--urgent", "--no-wait")),
    )


@registry.action(weight=0)
def start_kiosk_pilot(world):
    values = world.notes["kiosk values"]
    world.tiercast(*_words(values[0]), must=True)
    values.append(f"good {KERNEL.now:.1f}")
    command = world.start(_words(values[-1], "--stages", "1,rest", "--stage-time", "1h"), world.desk)
    KERNEL.run(START_S, lambda: world.notes[kiosks.KIOSK][-1].value == values[-1])
    KERNEL.end(command, -signal.SIGKILL)


@registry.action(weight=0, how=("abort", "put"))
def end_kiosk_pilot(world, how):
    """An abort or an urgent write brings back the first value."""
    put = ("put", f"{kiosks.FOLDER}mode", world.notes["kiosk values"][0], "--urgent", "--no-wait")
    world.tiercast("kv", *(put if how == "put" else ("abort", kiosks.FOLDER)), must=True)
