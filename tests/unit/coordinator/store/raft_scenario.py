"""Builds members of the Raft core, and exchanges single messages with them."""

from coordinator.store.backends.raft import core, log, messages

ONE, TWO, THREE, FOUR, FIVE = ("m1", "m2", "m3", "m4", "m5")


def entries(first: int, *terms: int) -> tuple[log.Entry, ...]:
    return tuple(log.Entry(first + at, term, log.COMMAND, b"%d" % term) for at, term in enumerate(terms))


def member(
    *terms: int, members: tuple[str, ...] = (ONE, TWO, THREE), term: int = 0, vote: str | None = None
) -> core.Core:
    """A member whose log holds entries of these terms."""
    raft_log = log.Log(log.NOTHING, entries(1, *terms))
    node = core.Core(ONE, members, raft_log, (term or max(terms, default=0), vote), lambda: 0.5)
    node.start(0.0)
    return node


def receive(
    machine: core.Core, sender: str, message: messages.Message, now: float = 0.1
) -> tuple[messages.Output, ...]:
    return machine.handle(messages.Received(sender, message), now)


def sent(outputs: tuple[messages.Output, ...]) -> list[tuple[str, messages.Message]]:
    return [(o.to, o.message) for o in outputs if isinstance(o, messages.Send)]


def append(term: int, prev: tuple[int, int], *terms: int, commit: int = 0, round_: int = 0) -> messages.AppendEntries:
    return messages.AppendEntries(term, log.Position(*prev), entries(prev[0] + 1, *terms), commit, round_)


def leader(*terms: int, members: tuple[str, ...] = (ONE, TWO, THREE)) -> core.Core:
    """Return a newly elected leader whose initial no-op entry is durable."""
    node = member(*terms, members=members)
    node.handle(messages.Tick(), 9.0)
    needed = len(members) // 2
    for other in members[1 : 1 + needed]:
        receive(node, other, messages.VoteResponse(node.term + 1, granted=True, pre=True), 9.0)
    for other in members[1 : 1 + needed]:
        receive(node, other, messages.VoteResponse(node.term, granted=True), 9.0)
    assert node.leader_state is not None
    node.handle(messages.Persisted(node.log.last), 9.0)
    return node
