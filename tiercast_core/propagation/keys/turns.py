"""Decides whether a ready replica may stop to take new settings. The module is pure, and all times are monotonic.

The coordinator applies the rule to `kv exec --restart`, and each server agent to the roles with `settings`.

Invariants:

- No replica stops for values that another one has rejected, or while another one is suspect. Once a replica has proved
  the values, the metrics of a single other one are not enough for that.
- Only one replica holds a turn, or a quarter of them once one has proved the values and if all run the same command.
- A replica stops only if another one is ready and holds no turn, or if there is no other.
"""

import collections
import itertools
from collections.abc import Collection, Hashable, Iterator, Sequence
from typing import Final, NamedTuple

from tiercast.api import readers
from tiercast.common import wording

PROOF_S: Final = 10.0  # a program that fails just after its first successful check still costs only one replica
ASK_S: Final = 1.0  # between the reports of a replica that asks for a turn, or is about to prove the values
REPORT_S: Final = 5.0  # between the other reports, because a replica stops only on a fresh report of another
FRESH_S: Final = REPORT_S + 2.0
ASKS_PER_S: Final = 50  # of one large set, whose replicas share the rate limit of a token
_SHARE: Final = 4


class Replica(NamedTuple):
    """The last report of another replica of the set."""

    name: str
    turn: readers.Turn
    reported_at: float
    is_expected: bool = False
    """Whether it still counts after it has stopped reporting, because its next start is not overdue."""
    keeps_s: float | None = None
    """If it was stopped or has finished, for how long it keeps the next turn for a successor."""


class Reporting:
    """The replicas that keep reporting, grouped so that a decision does not read them all."""

    def __init__(self) -> None:
        self._groups: dict[tuple[str, str], collections.OrderedDict[Hashable, Replica]] = {}

    def add(self, key: Hashable, replica: Replica) -> None:
        """Add a replica whose report is the latest so far."""
        self.remove(key)
        for group in _list_groups(replica.turn):
            self._groups.setdefault(group, collections.OrderedDict())[key] = replica

    def remove(self, key: Hashable) -> Replica | None:
        if (replica := self.get("all").get(key)) is not None:
            for group in _list_groups(replica.turn):
                del self._groups[group][key]
                if not self._groups[group]:
                    del self._groups[group]
        return replica

    def get(self, kind: str, digest: str = "") -> dict[Hashable, Replica]:
        """Return a group of `_list_groups`, with the oldest report first."""
        return self._groups.get((kind, digest), {})


def _list_groups(turn: readers.Turn) -> Iterator[tuple[str, str]]:
    is_ready, is_holding = turn.ready_s is not None, turn.phase == "holding"
    conditions = {
        ("all", ""): True,
        ("command", turn.command): True,
        ("running", turn.running): True,
        ("ready", turn.running): is_ready,
        ("trying", turn.running): turn.is_trying,
        ("rejecting", turn.wanted): turn.has_rejected,
        ("suspect", ""): turn.is_suspect,
        ("holding", ""): is_holding,
        ("serving", ""): is_ready and not is_holding,
    }
    return (group for group, applies in conditions.items() if applies)


def decide(
    own: readers.Turn, others: Reporting, ended: Sequence[Replica], now: float, *, canary_s: float = 0.0, lost: int = 0
) -> readers.TurnDecision:
    """Answer a replica that asks for a turn. The caller must record a grant before it decides again.

    `ended` has the replicas that have ended or fallen silent, and `lost` counts further ones that may hold a turn.
    During a staged change, `canary_s` is for how long the first replica must be ready, as a witness must.
    """
    proof_s, everybody = canary_s or PROOF_S, others.get("all").values()
    ready, rejecting = (others.get(kind, own.wanted).values() for kind in ("ready", "rejecting"))
    is_proven = not own.has_rejected and any((one.turn.ready_s or 0.0) >= proof_s for one in ready)
    is_lone = is_proven and len(rejecting) == 1 and next(iter(rejecting)).turn.is_worse
    if rejecting and not (own.has_rejected or is_lone):  # those that have rejected the values may try them again
        reason = f"not tried, because {next(iter(rejecting)).name} has rejected these values"
        return readers.TurnDecision(is_rejected=True, reason=reason)
    if (suspects := others.get("suspect").values()) and not own.is_suspect:  # two suspects must not wait for each other
        return _wait("the second attempt of", suspects)

    is_uniform = len(others.get("command", own.command)) == len(everybody)
    turns = max(1, (len(everybody) + 1) // _SHARE) if is_proven and is_uniform else 1
    holders, vanished = others.get("holding").values(), [one for one in ended if keeps_turn(one, own.wanted, now)]
    if len(holders) + len(vanished) >= turns:
        return _wait("the restart of", holders, vanished)
    if len(holders) + len(vanished) + lost >= turns:
        missing = wording.count(lost, "replica")
        return readers.TurnDecision(reason=f"its turn comes after the return of {missing} from before the failover")
    trying = others.get("running" if canary_s and not own.has_rejected else "trying", own.wanted).values()
    if trying and not is_proven:  # the time of a canary can exceed its probation
        return _wait(f"{proof_s:g}s of readiness with these values on", trying)

    # A report from before the request may be that of a replica which has been killed since.
    latest = next(reversed(others.get("serving").values()), None)
    expected = [one for one in ended if one.is_expected or _may_have_hung(one, own.wanted)]
    if (everybody or expected) and (latest is None or now - latest.reported_at > min(FRESH_S, own.asking_s)):
        return _wait("a report of readiness from", everybody, expected)
    return readers.TurnDecision(is_granted=True)


def keeps_turn(ended: Replica, wanted: str, now: float) -> bool:
    """A replica that has ended delays only the values that may have killed it."""
    keeps_s = readers.TURN_S * (ended.turn.phase == "holding") if ended.keeps_s is None else ended.keeps_s
    return ended.turn.wanted == wanted and now < ended.reported_at + keeps_s


def _may_have_hung(ended: Replica, wanted: str) -> bool:
    """Whether the replica was stopped before it had become ready with these values."""
    return bool(ended.keeps_s) and ended.turn.is_starting and ended.turn.wanted == wanted


def next_report_s(own: readers.Turn, replicas: int) -> float:
    """Return when a replica should report again, in a set of this size."""
    if own.phase == "asking":
        return min(max(ASK_S, replicas / ASKS_PER_S), readers.REPORT_S)
    is_proving = replicas > 1 and own.is_trying and own.ready_s is not None and own.ready_s < PROOF_S
    return ASK_S if is_proving else REPORT_S


def _wait(what: str, *groups: Collection[Replica]) -> readers.TurnDecision:
    first = itertools.islice(itertools.chain(*groups), wording.NAMES_LISTED)
    names = wording.listing(sorted(one.name for one in first), total=sum(map(len, groups)))
    return readers.TurnDecision(reason=f"its turn comes after {what} {names}")
