"""MIC offers a revision before it counts whom it waits for: whatever is read in between, the snapshot is that of
counting first.

Two machines take the same history: `Eager` counts within `serve`, before any offer; the product when the snapshot is
needed.
"""

import functools
from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from tests.security import cluster
from tests.support import builders
from tiercast_core import names
from tiercast_core.document import expansion
from tiercast_core.propagation import convergence, master, mirror
from tiercast_core.propagation.protocol import events, messages, objects

SHELLS, ICS = ("c1", "c2", "n1", "n2"), {"c1": "icc1", "n1": "icn1"}
SITES = {"c1": "central", "c2": "central", "n1": "north", "n2": "north"}
BODIES = {number: names.Digest(f"{number}" * 64) for number in range(1, 5)}
LEVELS, OUTCOMES = messages.Level, messages.Outcome
SOME = st.frozensets(st.sampled_from(SHELLS))
STEPS = st.one_of(
    st.fixed_dictionaries({
        "act": st.just("serve"), "revision": st.integers(1, 4), "asked": SOME, "leaving": SOME, "excused": SOME,
        "early": st.none() | SOME, "unconfirmed": st.booleans(), "expelled": SOME, "other": st.booleans(),
    }),
    st.fixed_dictionaries({"act": st.just("come"), "who": st.sampled_from(SHELLS), "acked": st.integers(0, 4)}),
    st.fixed_dictionaries({"act": st.just("ic"), "who": st.sampled_from(tuple(ICS))}),
    st.fixed_dictionaries({
        "act": st.sampled_from(("ack", "rollup")), "who": st.sampled_from(SHELLS), "revision": st.integers(1, 4),
        "level": st.sampled_from(LEVELS), "outcome": st.sampled_from((OUTCOMES.OK, *OUTCOMES)),
        "linked": st.booleans(), "full": st.booleans(),
    }),
    st.fixed_dictionaries({"act": st.sampled_from(("gone", "beat")), "who": st.sampled_from(SHELLS),
    "ic": st.booleans()}),
    st.fixed_dictionaries({"act": st.sampled_from(("tick", "read", "drain"))}),
)  # fmt: skip
HISTORY = st.lists(st.tuples(st.sampled_from((0.0, 0.0, 0.1, 0.1, 1.1, 6.0, 16.0)), STEPS), max_size=40)


class Eager(master.Master):
    """Counts in `serve`, before anything is offered."""

    _served_at = property(lambda _: None, lambda _, __: None)

    def serve(self, served: master.ServedState, now: float) -> tuple[master.Output, ...]:
        publish = self.publisher.publish

        def counted(content: mirror.Content) -> Any:
            self._sync_convergence_with_served(now)
            return publish(content)

        self.publisher.publish = counted
        try:
            return super().serve(served, now)
        finally:
            del self.publisher.publish


@functools.cache
def made() -> cluster.Cluster:
    return cluster.Cluster()


@functools.cache
def documents() -> tuple[expansion.Expanded, expansion.Expanded]:
    """With the IC of `north`, and without it."""
    plain: dict[str, Any] = builders.written(cluster.document())
    both = expansion.expand(builders.document(**plain))
    del plain["roles"][ICS["n1"]]
    plain["structure"]["north"]["n1"].remove(ICS["n1"])
    return both, expansion.expand(builders.document(**plain))


class History:
    """What MIC serves, and the frames of its children; deterministic, so that two machines can be given the same."""

    def __init__(self) -> None:
        self.seq = self.link = 0
        self.links: dict[tuple[str, bool], names.LinkId] = {}
        """By server, and whether it is that of its IC."""
        self.rolled: dict[names.LinkId | None, int] = {}
        self.served = made().served()

    def serves(self, step: dict[str, Any]) -> master.ServedState:
        self.seq += 1
        revision, digest = step["revision"], BODIES[step["revision"]]
        target = objects.Target(
            1, self.seq, objects.RevisionPointer(revision, digest), None, names.RolloutId(f"r{revision}"), 1
        )
        if step["early"] is not None:
            early = objects.EarlyServers(servers=tuple(sorted(map(cluster.sid, step["early"]))))
            following = objects.RevisionPointer(revision + 1, BODIES[revision % 4 + 1])
            target = msgspec.structs.replace(target, prepared=following, early=early)
        if step["unconfirmed"]:
            back = objects.RevisionPointer(revision - 1, BODIES[(revision - 2) % 4 + 1])
            target = msgspec.structs.replace(target, unconfirmed=objects.Unconfirmed(back, 60.0))
        record = objects.Record(1, revision, "", digest, 2, "admin", "", 0.0)
        content = self.served.content.with_objects((
            mirror.SignedTarget(b"target %d" % self.seq, target),
            mirror.SignedRecord(b"record %d" % revision, record),
        ))  # fmt: skip
        if step["expelled"] != self._expelled(content):
            members = {name: "expelled" if name in step["expelled"] else "placed" for name in SHELLS}
            content = content.with_objects(tuple(
                made().admission(name, 100 * self.seq + at, cluster.STATE(state), SITES[name])
                for at, (name, state) in enumerate(members.items())
            ))  # fmt: skip
        request = {
            cluster.sid(name): convergence.TargetServer(
                names.ServerName(name), names.SiteName(SITES[name]), leaving=name in step["leaving"]
            )
            for name in sorted(step["asked"] | step["leaving"])
        }
        in_maintenance = frozenset(map(cluster.sid, step["excused"]))
        self.served = master.ServedState(content, documents()[step["other"]], target.rollout, request, in_maintenance)
        return self.served

    @staticmethod
    def _expelled(content: mirror.Content) -> frozenset[str]:
        states = {name: content.admissions[cluster.sid(name)].content.state for name in SHELLS}
        return frozenset(name for name, state in states.items() if state is cluster.STATE.EXPELLED)

    def inputs(self, step: dict[str, Any]) -> tuple[events.Input, ...]:
        who = step.get("who", "")
        match step["act"]:
            case "come":
                state = self.ack(step | {"revision": step["acked"]}) if step["acked"] else None
                hello = made().hello(cluster.KINDS.SHELL, "", who, ack=state)
                return self._come(who, hello, ic=False)
            case "ic":
                return self._come(who, made().hello(cluster.KINDS.IC, ICS[who], who), ic=True)
            case "ack":
                return self._frame_inputs(who, messages.Ack(self.ack(step)), ic=False)
            case "rollup":
                over = "c1" if SITES[who] == "central" else "n1"
                link, row = (
                    self.links.get((over, True)),
                    messages.Row(cluster.sid(who), step["linked"], self.ack(step)),
                )
                number = self.rolled[link] = self.rolled.get(link, 0) + 1
                return self._frame_inputs(over, messages.Rollup(number, step["full"], (row,)), ic=True)
            case "gone":
                link = self.links.pop((who, step["ic"]), None)
                return () if link is None else (events.Disconnected(link, "over"),)
            case "beat":
                return self._frame_inputs(who, messages.Heartbeat(b"", objects.SerialNumbers(), 0), ic=step["ic"])
            case _:
                return (events.Tick(),)

    def ack(self, step: dict[str, Any]) -> messages.AckState:
        self.seq += 1
        revision = step["revision"]
        level, outcome = step.get("level", LEVELS.READY), step.get("outcome", OUTCOMES.OK)
        epoch = names.Epoch(1, self.seq)
        return messages.AckState(names.Version(1, revision), BODIES[revision], level, outcome, epoch)

    def _come(self, who: str, hello: messages.Hello, *, ic: bool) -> tuple[events.Input, ...]:
        self.link += 1
        link = self.links[who, ic] = names.LinkId(self.link)
        return events.ChildConnected(link, cluster.sid(who), cluster.proof(who)), events.FrameReceived(link, hello)

    def _frame_inputs(self, who: str, frame: messages.AnyFrame, *, ic: bool) -> tuple[events.Input, ...]:
        link = self.links.get((who, ic))
        return () if link is None else (events.FrameReceived(link, frame),)


def snapshot(machine: master.Master) -> dict[str, Any]:
    """All that is known and counted."""
    return vars(machine.convergence) | {"expected": vars(machine.convergence.expected)}


@given(HISTORY)
def test_deferred_counting_gives_the_same_state_as_counting_before_the_offers(
    steps: list[tuple[float, dict[str, Any]]],
) -> None:
    history, now = History(), 1.0
    first = Eager, master.Master
    eager, later = (kind(cluster.CLUSTER, cluster.sid("c1"), made().served(), made().body_cache()) for kind in first)
    begin = [(0.0, {"act": "ic", "who": who}) for who in ICS]
    begin += [(0.0, {"act": "come", "who": who, "acked": 1}) for who in SHELLS]
    for passed, step in (*begin, *steps):
        now += passed
        if step["act"] == "read":
            assert snapshot(later) == snapshot(eager)
        elif step["act"] == "serve":
            served = history.serves(step)
            assert later.serve(served, now) == eager.serve(served, now)
        elif step["act"] == "drain":
            assert later.drain(now) == eager.drain(now)
        else:
            for event in history.inputs(step):
                assert later.handle(event, now) == eager.handle(event, now)
    assert later.deadline == eager.deadline
    assert snapshot(later) == snapshot(eager)
