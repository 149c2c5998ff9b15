"""Compares what the instances of a failover set have shown of their data, before one of them overwrites another.
This module does no I/O.

A server applies these rules to its own instances before it reports them, so voters of every release follow them.

- A standby without a `synced` command never counts as synced.
- A lease holder whose files have gone back in time starts only if no standby is ahead of it.
"""

import enum
import math
from collections.abc import Mapping

from msgspec.structs import replace

from tiercast_core.document import standby
from tiercast_core.propagation.failover import records
from tiercast_core.propagation.protocol import activity

WAIT_S = 20.0
"""How long a lease holder whose data has regressed waits for its standbys to report their positions."""
SLIGHT_S = 1.0
"""A smaller regression of the data does not keep the lease holder waiting for a standby that cannot take over."""


class Verdict(enum.Enum):
    """The result of comparing a lease holder whose data has regressed with its standbys."""

    CURRENT = enum.auto()
    PENDING = enum.auto()
    OUTDATED = enum.auto()


def with_verified_sync_state(own: activity.InstanceReport) -> activity.InstanceReport:
    """Return the state of a standby, which is not synced if it lacks a `synced` command."""
    if not own.unchecked or own.synced_ago_s < 0:
        return own
    return replace(own, synced_ago_s=-1.0, detail="it has no `synced` command")


def evaluate_regressed_holder(
    record: records.Record,
    own: activity.InstanceReport,
    others: Mapping[standby.Instance, activity.InstanceReport],
    waited_s: float,
) -> Verdict:
    """Decide whether a lease holder whose data has regressed may start. `others` has the states of the reachable
    instances.
    """
    if math.isinf(own.setback_s):
        return Verdict.OUTDATED
    verdicts = set()
    for instance in record.instances:
        if instance == record.holder:
            continue
        instance_state, is_listed = others.get(instance), instance in record.synced
        verdict = Verdict.PENDING if instance_state is None else _compare(own, instance_state, is_listed=is_listed)
        if verdict is Verdict.PENDING and waited_s >= WAIT_S:
            is_doubtful = is_listed and (instance_state is not None or own.setback_s > SLIGHT_S)
            verdict = Verdict.OUTDATED if is_doubtful else Verdict.CURRENT
        verdicts.add(verdict)
    return next((one for one in (Verdict.OUTDATED, Verdict.PENDING) if one in verdicts), Verdict.CURRENT)


def other_instance_has_files(
    record: records.Record,
    instance: standby.Instance,
    states: Mapping[standby.Instance, activity.InstanceReport],
) -> bool:
    """Return whether another instance with the current data has files. If so, the files of `instance` may have been
    deleted by someone other than its program.
    """
    return any(
        one != instance and one in {record.holder, *record.synced} and instance_state.size_bytes
        for one, instance_state in states.items()
    )


def mark_outdated(own: activity.InstanceReport) -> activity.InstanceReport:
    """Return the state of an instance with the marker of an old image of its data."""
    return replace(own, marker=standby.Marker("" if own.marker is None else own.marker.id, 0))


def _compare(own: activity.InstanceReport, other: activity.InstanceReport, *, is_listed: bool) -> Verdict:
    if own.position is None:
        is_ahead = is_listed and other.size_bytes > 0 and (not own.size_bytes or own.setback_s > SLIGHT_S)
    elif other.position is None or other.position < 0:
        return Verdict.PENDING
    elif own.position < 0 or not other.position:
        # Some programs, such as Redis, forget their position when they restart.
        is_ahead = other.size_bytes > 0 and (is_listed or own.setback_s > SLIGHT_S)
    else:
        is_ahead = other.position > own.position
    return Verdict.OUTDATED if is_ahead else Verdict.CURRENT
