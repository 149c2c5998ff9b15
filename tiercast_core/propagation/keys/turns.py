"""Decides whether a ready replica may stop to take new settings. The module is pure.

The coordinator applies the rule to `kv exec --turns`, and each server agent to the roles with `settings_turns`.

Invariants:

- No replica stops for values that another one has rejected, or while another one is suspect.
- Only one replica holds a turn, or a quarter of them once one has been ready with the values for `PROOF_S`.
- A replica stops only if another one is ready and holds no turn, or if there is no other.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple

from tiercast.api import readers
from tiercast.common import wording

PROOF_S: Final = 10.0  # a program that fails just after its first successful check still costs only one replica
ASK_S: Final = 1.0  # between the reports of a replica that asks for a turn, or is about to prove the values
REPORT_S: Final = 5.0  # between the other reports, because a replica stops only on a fresh report of another
FRESH_S: Final = REPORT_S + 2.0
ASKS_PER_S: Final = 50  # of one large set, because each decision reads the reports of all its replicas
_SHARE: Final = 4


class Replica(NamedTuple):
    """What is known about another replica of the set."""

    name: str
    turn: readers.Turn
    age_s: float = 0.0
    """The time since its report."""
    is_reporting: bool = True
    """False if its process has ended or has fallen silent."""
    is_expected: bool = False
    """Whether it still counts although it does not report, because its next start is not overdue."""


def decide(own: readers.Turn, others: Sequence[Replica]) -> readers.TurnDecision:
    """Answer a replica that asks for a turn. The caller must record a grant before it decides again."""
    reporting = [one for one in others if one.is_reporting]
    rejecting = [one for one in reporting if one.turn.has_rejected and one.turn.wanted == own.wanted]
    if rejecting and not own.has_rejected:  # those that have rejected the values may try them again
        reason = f"not tried, because {rejecting[0].name} has rejected these values"
        return readers.TurnDecision(is_rejected=True, reason=reason)
    if suspects := [one for one in reporting if one.turn.is_suspect]:
        return _wait("the second attempt of", suspects)

    is_proven = not own.has_rejected and any(has_proved(one.turn, own.wanted) for one in reporting)
    holders = [one for one in others if _holds_turn(one, own.wanted)]
    if len(holders) >= (max(1, (len(reporting) + 1) // _SHARE) if is_proven else 1):
        return _wait("the restart of", holders)
    trying = [one for one in reporting if one.turn.is_trying and one.turn.running == own.wanted]
    if trying and not is_proven:
        return _wait(f"{PROOF_S:g}s of readiness with these values on", trying)

    existing = [one for one in others if one.is_reporting or one.is_expected]
    if existing and not any(_keeps_serving(one, own) for one in reporting):
        return _wait("a report of readiness from", existing)
    return readers.TurnDecision(is_granted=True)


def has_proved(turn: readers.Turn, digest: str) -> bool:
    return turn.running == digest and turn.ready_s is not None and turn.ready_s >= PROOF_S


def next_report_s(own: readers.Turn, replicas: int) -> float:
    """Return when a replica should report again, in a set of this size."""
    if own.phase == "asking":
        return min(max(ASK_S, replicas / ASKS_PER_S), readers.REPORT_S)
    return ASK_S if own.is_trying and own.ready_s is not None and own.ready_s < PROOF_S else REPORT_S


def _holds_turn(other: Replica, wanted: str) -> bool:
    """A holder that has vanished delays only the values that may have killed it."""
    is_remembered = other.turn.wanted == wanted and other.age_s < readers.TURN_S
    return other.turn.phase == "holding" and (other.is_reporting or is_remembered)


def _keeps_serving(other: Replica, own: readers.Turn) -> bool:
    """A report from before the request may be that of a replica which has been killed since."""
    is_fresh = other.age_s <= min(FRESH_S, own.asking_s)
    return is_fresh and other.turn.ready_s is not None and other.turn.phase != "holding"


def _wait(what: str, replicas: Iterable[Replica]) -> readers.TurnDecision:
    names = wording.listing(sorted(one.name for one in replicas))
    return readers.TurnDecision(reason=f"its turn comes after {what} {names}")
