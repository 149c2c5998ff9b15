"""A system of five servers as processes: each round it suffers every fault once, and the time until it is whole is
measured.

The time runs from the end of a fault until every program serves the newest revision and `status` says converged. A
monitor asks the programs themselves all the while; each fourth round is its control, with a MIC that lies.
"""

import functools
import pathlib
import random
import signal
import time
from collections.abc import Callable

from bench.demo import cleanup
from tests.soak import rounds
from tests.support import conditions, outage_system
from tiercast import errors

SMALL = {"n2": 24}
"""The server whose disk is filled, and its size in MiB."""
FULL_S, AWAY_S, CUT_S, FLAP_S, FROZEN_S = 5.0, 5.0, 8.0, 15.0, 10.0
STILL_S = 3.0  # shorter than a silence that MIC notices
CONTROL_EVERY = 4
LIE = """
import os
import msgspec
from tiercast_core.propagation import convergence
from nodeagent.supervision import fork_protocol
fork_protocol.ENVIRONMENT["PYTHONPATH"] = os.environ["PYTHONPATH"]  # for the node with MIC
_honest = convergence.Convergence._sync_from_ack
def _reached(self, server, ack, *, leaving):
    if ack is not None:
        ack = msgspec.structs.replace(ack, version=self.version, digest=self.digest)
    return _honest(self, server, ack, leaving=leaving)
convergence.Convergence._sync_from_ack = _reached
_activate = convergence.Convergence.activate
def activate(self, rollout, version, digest, request, now):
    _activate(self, rollout, version, digest, request, now)
    for server, facts in self.facts.items():  # those that have said nothing since are not asked for their acks
        self._evaluate(server, facts, now)
convergence.Convergence.activate = activate
"""
"""An old success counts for the new revision."""

Faults = Callable[[outage_system.System, random.Random], None]


def full_disk(system: outage_system.System, _rng: random.Random) -> None:
    """The disk of a server is full as a revision arrives; its programs go on."""
    before = processes(system, "n2")
    filler = system.fill("n2")
    system.apply("full")
    time.sleep(FULL_S)
    assert processes(system, "n2") == before, "the full disk has ended a healthy program"
    filler.unlink()


def processes(system: outage_system.System, name: str) -> set[int]:
    """All that runs on a server."""
    return {one.pid for one in cleanup.belonging(system.world.directory(name)) if not cleanup.is_fork_server(one.pid)}


def site_without_power(system: outage_system.System, _rng: random.Random) -> None:
    """All of a site during an apply."""
    system.apply("dark")
    system.world.cut_power(["n1", "n2"])
    time.sleep(AWAY_S)
    for name in ("n1", "n2"):
        system.world.start(name)


def read_only_disk(system: outage_system.System, _rng: random.Random) -> None:
    """The disk of a server takes nothing as a revision arrives; its programs go on, and `status` names the reason."""
    before = processes(system, "n2")
    with system.read_only("n2"):
        system.apply("firm")
        conditions.until(lambda: "disk_read_only" in system.world.run("status").out, "the reason")
        assert processes(system, "n2") == before, "the read-only disk has ended a healthy program"


def one_direction(system: outage_system.System, rng: random.Random) -> None:
    """The lines between a site and the master site let only one direction through, during an apply."""
    sides = [("n1", "n2"), outage_system.MICS]
    senders, others = sides if rng.random() < 0.5 else reversed(sides)
    system.network.cut([(one, other) for one in senders for other in others])
    system.apply("way")
    time.sleep(CUT_S)
    system.network.heal()


def frozen_machine(system: outage_system.System, _rng: random.Random) -> None:
    """All processes of a machine with `mic` stand still for so long that another MIC takes over."""
    with conditions.frozen(*processes(system, "c1")):
        conditions.until(lambda: _taken(system, "ice"), "a change is taken")
        time.sleep(FROZEN_S)


def majority_cut_off(system: outage_system.System, _rng: random.Random) -> None:
    """Two of three MICs, their packets lost in silence; a change follows as soon as one is taken."""
    system.network.unplug("c2", "c3")
    time.sleep(CUT_S)
    system.network.plug("c2", "c3")


def flapping(system: outage_system.System, rng: random.Random) -> None:
    """The lines of all MICs, each by itself."""
    until = time.monotonic() + FLAP_S
    while time.monotonic() < until:
        name = rng.choice(outage_system.MICS)
        system.network.unplug(name)
        time.sleep(rng.uniform(0.2, 1.5))
        system.network.plug(name)
        time.sleep(rng.uniform(0.1, 1.0))
    system.network.unplug(name)
    if system.in_etcd:  # the leader may have lengthened its lease to 40 s
        conditions.until(lambda: _taken(system, "flap"), "a change is taken")
    else:
        system.apply("flap")
    system.network.plug(name)


def frozen_agent(system: outage_system.System, _rng: random.Random) -> None:
    """A ServerShell does nothing during an apply, and its programs go on with the revision before."""
    shell = system.world.shells["n2"]
    conditions.stopped([shell.pid])
    try:
        system.apply("still")
        time.sleep(STILL_S)
    finally:
        shell.send_signal(signal.SIGCONT)


FAULTS: tuple[tuple[str, Faults], ...] = (
    ("full disk", full_disk),
    ("read-only disk", read_only_disk),
    ("site without power", site_without_power),
    ("one direction", one_direction),
    ("frozen machine", frozen_machine),
    ("majority cut off", majority_cut_off),
    ("flapping MICs", flapping),
)
CONTROL: tuple[tuple[str, Faults], ...] = (("standing still", frozen_agent),)


def play(seed: int, base: pathlib.Path, *, in_etcd: bool = False) -> rounds.Round:
    """Needs root."""
    control, rng = seed % CONTROL_EVERY == 0, random.Random(seed)
    counts: dict[str, float] = {}
    violations: list[str] = []
    with outage_system.System(SMALL, LIE if control else "", in_etcd=in_etcd) as system:
        try:
            with outage_system.Monitor(system.network, system.status) as monitor:
                conditions.until(lambda: monitor.shows(outage_system.BEGUN), "all is well at first")
                for name, fault in CONTROL if control else FAULTS:
                    counts[rounds.TIME + name] = _suffer(system, monitor, fault, rng)
            counts["programs compared with status"] = monitor.comparisons
            if control:
                counts = {"controls": 1, "lies seen in controls": len(monitor.lies)}
                violations += [] if monitor.lies else ["the monitor has not seen that MIC lies"]
            else:
                violations += monitor.lies
        except (AssertionError, errors.TiercastError, OSError) as wrong:
            violations.append(str(wrong)[:1000])
            logs = system.world.telling_logs()
            text = [f"--- {log}\n{log.read_text(errors='replace')[-3000:]}" for log in logs]
            (base / "logs").write_text("\n".join(text), encoding="utf-8")
    return rounds.Round(seed, 0.0, counts, tuple(violations))


def _suffer(system: outage_system.System, monitor: outage_system.Monitor, fault: Faults, rng: random.Random) -> float:
    """Seconds from the end of the fault until all is well at a revision that was made afterwards or meanwhile."""
    before = max(one.revision for one in monitor.replies.values())
    fault(system, rng)
    healed = time.monotonic()
    if fault is majority_cut_off:
        conditions.until(lambda: _taken(system), "a change is taken")
    conditions.until(lambda: monitor.shows(before + 1), f"r{before + 1} everywhere: {monitor.replies}")
    return round(time.monotonic() - healed, 2)


def _taken(system: outage_system.System, word: str = "back") -> bool:
    try:
        system.apply(word)
    except AssertionError:
        return False
    return True


SUITE = rounds.Suite("five servers on two sites through every outage; the time until all is well", play)
IN_ETCD = rounds.Suite("the same with the store in etcd", functools.partial(play, in_etcd=True))
