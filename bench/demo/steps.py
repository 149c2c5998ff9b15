"""The steps of the demo. Each step raises `UnseenError` as soon as a check fails."""

import json
import subprocess
import time
from typing import Any

from bench.demo import addresses, cleanup, documents, engine, observe, role_changes, settings, story
from bench.demo.observe import UnseenError
from tiercast.common import limits

OTHERS = [name for name in addresses.PLACES if name != addresses.FIRST.name]
NORTH = [server.name for server in addresses.of_site(story.NORTH)]


def begin(position: story.Story) -> None:
    """Create the first server."""
    first = addresses.FIRST
    lines = engine.words(position.engine)
    with position.show.step(
        f"create the first server, {first.name}: `server init{''.join(f' {item}' for item in lines)}`, `server run`"
    ):
        engine.start(position.world, position.engine)
        position.until(lambda: engine.leads(position.engine), "etcd has a leader")
        words = ["--name", first.name, "--address", first.address, "--site", first.site]
        words += ["--master-domain", "acme", "--dir", str(position.world.directory(first.name))]
        position.run("server", "init", *words, *lines)
        position.world.start(first.name)
        position.until(lambda: _status(position), "the API responds")
        position.hold(addresses.MIC)
        position.show.seen(
            f"revision {documents.BASIC} is the initial document, with the roles mic, dc and ws on {first.name}"
        )
        position.show.detail(
            f"the coordinator has pid {position.fixed[addresses.MIC].pid}, the web role has pid "
            f"{observe.holder(addresses.WS).pid}",
        )


def join(position: story.Story) -> None:
    """Join the other servers, each with its own join token. They stay unassigned until a revision lists them."""
    with position.show.step(f"join five more servers, {' '.join(OTHERS)}: `token create`, `server join`, `server run`"):
        joins = [(name, _start_join(position, name)) for name in OTHERS]
        for name, (running, words, begun) in joins:
            story.good(position.world.ended(running, words, begun))
            position.world.start(name)
        position.until(lambda: _parked(position) == OTHERS, "all five servers are connected and unassigned")
        position.show.seen(
            "all five servers are connected and unassigned (parked), because the document does not list them yet"
        )


def _start_join(position: story.Story, name: str) -> tuple[subprocess.Popen[str], tuple[str, ...], float]:
    """Start `server join` in the background. Five of these commands run concurrently."""
    line = position.run("token", "create", "--server", name, "-o", "name").last
    where = ["--at", f"{addresses.MIC[0]}:{addresses.MIC[1]}", "--dir", str(position.world.directory(name))]
    local = ["--local-address", addresses.PLACES[name].address]
    begun = time.monotonic()
    running = position.world.begin("server", "join", line, *where, *local)
    return running, ("server", "join"), begun


def _status(position: story.Story) -> dict[str, Any]:
    """Return the system's status, or an empty result if the API does not respond."""
    ran = position.world.run("status", "-o", "json")
    values: dict[str, Any] = {} if ran.code else json.loads(ran.out)
    return values


def _parked(position: story.Story) -> list[str]:
    return sorted(item["server"] for item in _status(position).get("parked", []) if item["linked"])


def example(position: story.Story) -> None:
    """Apply the example document, which extends the initial system to two sites."""
    edition = documents.EXAMPLE
    with position.show.step("`tiercast apply two-sites.yaml --wait all`: two sites, six servers"):
        with observe.Watch(lambda: observe.holders([addresses.WS]).get(addresses.WS)) as web:
            ran = position.world.run(*position.apply_argv(edition, "all"))
            closing = story.converged(ran)
        position.see(edition)
        position.held()
        pids = [process.pid for process in web.seen if isinstance(process, observe.Process)]
        if len(pids) != 2:
            raise UnseenError(f"the web role should have restarted once, but had the pids {pids}")
        # A client that was delayed while WS was unavailable reports nothing about it.
        client = "reconnected and kept waiting" if "retrying" in ran.stderr else "was not affected"
        position.hold(addresses.WS, *((server.address, limits.PORT_SHELL) for server in addresses.PLACES.values()))
        position.show.seen(closing)
        position.show.detail(
            f"the coordinator did not restart and still has pid {position.fixed[addresses.MIC].pid}",
            f"the web role restarted once, pid {pids[0]} -> {pids[1]}; the client {client}",
            *_changed_lines(edition),
        )


def _changed_lines(edition: documents.Edition) -> list[str]:
    return [
        f"{role} on {program.server}, port {program.port}, serves {program.answer(role, edition.revision)!r}"
        for role, program in edition.programs.items()
    ]


def change(position: story.Story) -> None:
    """Apply one revision that reloads, restarts, moves and starts roles, and check that it has no other effect."""
    edition = documents.CHANGE
    with position.show.step(
        f"apply revision {edition.revision}: some roles reload in place, one restarts, one moves, and one is new"
    ):
        position.show.detail(*position.edit(edition))
        plan = position.run("plan", str(position.file(edition))).out.strip().splitlines()
        position.show.detail("the plan:", *(f"  {line}" for line in plan))
        closing = story.converged(position.world.run(*position.apply_argv(edition, "all")))
        old = position.programs
        before = position.see(edition)
        lines = [
            role_changes.fate(role, old.get(role), program, before.get(role), position.processes[role])
            for role, program in edition.programs.items()
        ]
        position.held()
        unchanged_count = lines.count("")
        position.show.seen(
            closing,
            *filter(None, lines),
            f"{unchanged_count} roles, the coordinator, the web role and all server agents kept their pids",
        )


def cut(position: story.Story) -> None:
    """Simulate a power cut by killing all processes of the site north."""
    with position.show.step("simulate a power cut at the site north: kill every process of its servers"):
        killed = position.world.cut_power(NORTH)
        for role, program in position.programs.items():
            if story.is_north(program):  # the kernel can close a socket a moment after its process has ended
                endpoint = observe.endpoint(program)
                position.until(lambda at=endpoint: not observe.answers(at), f"the killed {role} stops responding")  # type: ignore[misc]  # a bound default
        for server in addresses.of_site(story.NORTH):
            del position.fixed[server.address, limits.PORT_SHELL]
        position.show.seen(f"killed {killed} processes; nothing at north responds")


def without_north(position: story.Story) -> None:
    """Apply a revision while the site north is offline."""
    edition = documents.WITHOUT_NORTH
    with position.show.step(f"apply revision {edition.revision} while north is offline: `apply --wait reachable`"):
        position.show.detail(*position.edit(edition))
        ran = position.run(*position.apply_argv(edition, "reachable"))
        if not ran.last.startswith("reached: ") or not all(name in ran.last for name in NORTH):
            raise UnseenError(f"apply should have reported {', '.join(NORTH)} as offline, but printed {ran.last!r}")
        before = position.see(edition, central=True)
        position.kept({role: before[role] for role in position.processes})
        position.held()
        position.show.seen(ran.last, "every program at central runs the new revision, and none restarted")


def come_back(position: story.Story) -> None:
    """Apply another revision and restart the site north. Check that the site goes directly to the newest revision
    and skips the one that it missed.
    """
    edition = documents.CORRECTED
    missed = documents.WITHOUT_NORTH.revision
    with position.show.step(f"apply revision {edition.revision}, then power north back on, two revisions behind"):
        position.show.detail(*position.edit(edition))
        begun, words = time.monotonic(), position.apply_argv(edition, "all")
        waiting = position.world.begin(*words)
        position.until(lambda: _central_runs(edition), "central runs the new revision")
        position.show.seen("every program at central runs the new revision; `apply --wait all` is waiting for north")
        back = time.monotonic()
        address, port = observe.endpoint(edition.programs["greetn1"])
        with observe.Watch(lambda: observe.line(address, port)) as watched:
            for name in NORTH:
                position.world.start(name)
            position.closing = story.converged(position.world.ended(waiting, words, begun))
        took_s = time.monotonic() - back
        text = ", then ".join(repr(line) for line in watched.seen)
        if any(f"revision {missed}" in str(line) for line in watched.seen):
            raise UnseenError(
                f"the site north should have skipped revision {missed}, but its role greetn1 served {text}"
            )
        before = position.see(edition)
        position.kept({role: process for role, process in before.items() if role in position.processes})
        position.held()
        position.show.seen(
            f"all of north runs revision {edition.revision}, {took_s:.1f} s after power was restored",
            f"greetn1 served {text}; north skipped revision {missed}",
            "nothing at central restarted",
        )


def _central_runs(edition: documents.Edition) -> bool:
    central = {role: program for role, program in edition.programs.items() if not story.is_north(program)}
    try:
        observe.seen(central, edition.revision)
    except UnseenError:
        return False
    return True


def stop(position: story.Story) -> None:
    """Stop all servers with `server stop`, and check that they exit cleanly."""
    with position.show.step(
        "run `server stop` on all six servers: the worker processes stop first, then the server agents"
    ):
        commands = [("server", "stop", "--dir", str(position.world.directory(name))) for name in addresses.PLACES]
        begun = time.monotonic()
        for running, words in [(position.world.begin(*words), words) for words in commands]:
            story.good(position.world.ended(running, words, begun))
        statuses = position.world.ends()
        position.world.stop_helpers()
        left = cleanup.belonging(position.world.root)
        if left or any(statuses.values()):
            raise UnseenError(f"the servers did not stop cleanly (exit codes {statuses}, remaining processes {left})")
        position.show.seen("every server agent exited with code 0, and no process is left")


STEPS = (
    begin, join, example, change, settings.publish, cut, without_north, settings.change_without_north, come_back,
    settings.reach_north, settings.reject, settings.stop_at_pilot,
)  # fmt: skip
