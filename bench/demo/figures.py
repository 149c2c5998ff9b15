"""Measures the memory of the demo's processes, the convergence time and the start-up time of the command line."""

import re

from bench.demo import addresses, documents, engine, observe, story
from tiercast.common import limits

STARTS = 5
CHANGES = 5
_GREETING = "{{port: 9002, greeting: {}}}"
_CONVERGED = re.compile(r", (\d+) ms \(")


def show(position: story.Story) -> None:
    """Measure and print the memory use, the convergence time and the CLI's start-up time. Raises `UnseenError` if a
    command fails.
    """
    greeter = documents.CORRECTED.programs["greetc2"]
    server = addresses.PLACES[greeter.server]
    processes = {
        f"server agent of {server.name}": (server.address, limits.PORT_SHELL),
        f"worker process of {server.name} with one greeter": observe.endpoint(greeter),
        "worker process with the coordinator": addresses.MIC,
        "worker process with the ws, dc and ic roles": addresses.WS,
    }
    with position.show.step("measure memory use and speed"):
        listeners = observe.holders(processes.values())
        for name, endpoint in processes.items():
            resident = observe.resident_kib(listeners[endpoint].pid) / 1024
            position.show.detail(f"{name}: {resident:.1f} MiB in memory")
        starts = sorted(position.run("version").took_s for _ in range(STARTS))
        took = sorted(_converged_ms(position))
        position.show.seen(
            f"time from apply to convergence with the {engine.title(position.engine)} store: {took[len(took) // 2]} ms "
            f"(median of {CHANGES} in-place changes; {took[0]} to {took[-1]} ms)"
        )
        position.show.detail(f"`tiercast version`: {starts[len(starts) // 2] * 1000:.0f} ms (median of {STARTS})")


def _converged_ms(position: story.Story) -> list[int]:
    """Apply several revisions that each change one greeting. Return the milliseconds from each activation until all
    six servers had acknowledged it, as measured by the coordinator.
    """
    result, greeting = [], "how do you do"
    for number in range(CHANGES):
        new = f"how do you do ({number})"
        edit = documents.Edit(_GREETING.format(greeting), _GREETING.format(new))
        edition = documents.Edition(documents.CORRECTED.revision + 1 + number, (edit,), {})
        position.edit(edition)
        closing = story.converged(position.world.run(*position.apply_argv(edition, "all")))
        took = _CONVERGED.search(closing)
        if took is None:
            raise observe.UnseenError(f"the last line of `tiercast apply` contains no duration: {closing!r}")
        result.append(int(took[1]))
        greeting = new
    return result
