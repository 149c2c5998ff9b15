"""The checks of the drill for keys. Each is a pure function that returns a sentence for every violation."""

import bisect
import collections
import itertools
import operator

from tests.support import store_history
from tiercast.common import limits
from tiercast.connection import connections

_THROUGH_RUNTIME = "the form for a given runtime, through which both clients call the documented methods"
_GENERATOR = "a method of every generator, which the loop over a watch calls or which only ends the watch"
UNUSED_CALLS = {
    **dict.fromkeys(("Lease.grant", "Lease.end", "Lock.enter", "Lock.leave"), _THROUGH_RUNTIME),
    **dict.fromkeys(("Registration.begin", "Registration.end"), _THROUGH_RUNTIME),
    **dict.fromkeys(("Watch.send", "Watch.throw", "aio.Watch.asend", "aio.Watch.athrow"), _GENERATOR),
    **dict.fromkeys(("Client.settings", "aio.Client.settings"), "the worker of `settings_readers` calls it"),
    **dict.fromkeys(("Client.update", "aio.Client.update"), "it submits a change like the commands of `writers`"),
    "Lease.guard": "every lock and registration calls it",
    "Lease.is_inherited": "it differs only in a forked child, and every release of a lease reads it",
}
"""The public calls that no workload makes itself, each with the reason."""

HISTORY_ENTRIES = 20
_REVISION = operator.itemgetter(0)
MIB = 1024 * 1024
GROWTH = {"connections": 20, "descriptors": 30, "threads": 10, "bytes of memory": 48 * MIB}
"""How much a resting process may have gained. Pools of connections and threads fill up to the number of workloads."""
STORE_GROWTH_BYTES = 3 * limits.STORE_HISTORY_BYTES
"""A coordinator also fills the store's history and its log, and copies the store for a snapshot."""
POOLED_CONNECTIONS = 3 * connections.IDLE_CONNECTIONS
"""A program's client also keeps idle connections to each of the three web roles."""
LASTING_WATCHES = 6
"""The watches of both programs, `kv render` and the readers of settings. The first count can miss them at a standby."""
RECORDS_PER_FAULT = 60
"""A call that is repeated ends its session, whose record then stays for 15 minutes. This many calls can be in
progress."""


def unused_calls(calls):
    """`calls` has the number of uses of each public call."""
    unused = sorted(name for name, count in calls.items() if not count and name not in UNUSED_CALLS)
    return [f"no workload uses {name}, and UNUSED_CALLS gives no reason" for name in unused]


def to_operation(*fields):
    """Convert a line of a journal."""
    kind, key, start, end, value, expected, succeeded, revision = fields
    return store_history.Operation(
        store_history.Kind(kind), key.encode(), start, store_history.NEVER if end is None else end,
        value and value.encode(), expected and expected.encode(), succeeded, revision,
    )  # fmt: skip


def nonlinearizable(operations):
    return store_history.contradictions(operations) + store_history.unexplained(operations)


def overlaps(holds):
    """Each hold has the lock's name and limit, the first and last time at which it was held, and the fencing token."""
    violations = []
    for (name, limit), group in itertools.groupby(sorted(holds), key=lambda hold: tuple(hold[:2])):
        ends, last_token = [], 0
        for _name, _limit, start, end, token in group:
            ends = [*(other for other in ends if other > start), end]
            if len(ends) > limit:
                violations.append(f"the {name} had {len(ends)} holders at {start:.3f} (limit {limit})")
            if limit == 1 and token <= last_token:
                violations.append(f"the fencing token of the {name} went from {last_token} to {token}")
            last_token = token
    return violations


def gaps(batches, operations):
    """Compare one watch with itself and with the acknowledged writes. Only a reset may skip changes."""
    violations, known, delivered, skipped, position = [], {}, set(), [], 0
    for revision, is_reset, events in batches:
        if revision < position:
            violations.append(f"a watch went back from revision {position} to {revision}")
        if is_reset:
            skipped.append(range(position + 1, revision + 1))
            known = {key: (version, value) for key, _revision, version, value, *_ in events}
        for key, changed_at, version, value, *previous in () if is_reset else events:
            last_version, last_value = known.get(key, (0, None))
            if version != last_version + 1 or changed_at <= position:
                violations.append(f"a watch got version {version} of {key} after {last_version}, at {changed_at}")
            elif previous not in ([], [last_value]):
                violations.append(f"a watch got the previous value {previous[0]} of {key} instead of {last_value}")
            known[key], position = (version, value), changed_at
            delivered.add((changed_at, value.encode()))
        position = revision
    for one in operations:
        is_write = one.kind is not store_history.Kind.GET and one.revision and one.succeeded is not False
        if is_write and (one.revision, one.value) not in delivered and not any(one.revision in r for r in skipped):
            violations.append(f"a watch missed the write of {one.key.decode()} at revision {one.revision}")
    return violations


def wrong_histories(changes, histories):
    """Compare each history that was read with the changes that were made.

    A change has the key, the revision or None if its outcome is unknown, the account, and the value or None for a
    deletion. A history has the key, a revision that it must have reached, and entries that are changes without a key.
    """
    acknowledged, doubtful, violations = collections.defaultdict(list), set(), []
    for key, revision, account, value in changes:
        if revision is None:
            doubtful.add((key, account, value))
        else:
            bisect.insort(acknowledged[key], (revision, account, value), key=_REVISION)
    for key, reached, listed in histories:
        entries, made = [tuple(entry) for entry in listed], acknowledged[key]
        revisions = list(map(_REVISION, entries))
        if revisions != sorted(set(revisions), reverse=True) or len(entries) > HISTORY_ENTRIES:
            violations.append(f"the history of {key} has the revisions {revisions}")
        oldest, newest = revisions[-1] if len(entries) == HISTORY_ENTRIES else 0, max([reached, *revisions])
        expected = made[bisect.bisect_left(made, oldest, key=_REVISION) : bisect.bisect(made, newest, key=_REVISION)]
        violations += [f"the history of {key} lacks the change {one}" for one in expected if one not in entries]
        unexplained = (one for one in entries if one not in expected and (key, *one[1:]) not in doubtful)
        violations += [f"the history of {key} has the entry {one}, which nobody has written" for one in unexplained]
    return list(dict.fromkeys(violations))


def grown_processes(before, after):
    """Both arguments map `(kind, server)` to a process's counts. A process is compared with the largest of its kind,
    because another coordinator or web role may have taken over the work.
    """
    largest = collections.defaultdict(collections.Counter)
    for (kind, _server), counts in before.items():
        largest[kind] |= collections.Counter(counts)
    violations = []
    for (kind, server), counts in after.items():
        for noun, count in counts.items():
            if count > largest[kind][noun] + _allowed_growth(kind, noun):
                violations.append(f"{kind} on {server} went from {largest[kind][noun]} to {count} {noun}")
    return violations


def _allowed_growth(kind, noun):
    if kind == "mic" and noun == "bytes of memory":
        return GROWTH[noun] + STORE_GROWTH_BYTES
    is_pooled = kind.endswith(" program") and noun in {"connections", "descriptors"}
    return GROWTH[noun] + (POOLED_CONNECTIONS if is_pooled else 0)


def grown_store(before, after, faults):
    """At rest, only the keys with a TTL have leases."""
    allowed = {
        "leases": after["keys with a TTL"],
        "temporary keys": 0,
        "watches": before["watches"] + LASTING_WATCHES,
        "records": before["records"] + RECORDS_PER_FAULT * (faults + 1),
    }
    return [
        f"the store went from {before[noun]} to {after[noun]} {noun} (limit {limit})"
        for noun, limit in allowed.items()
        if after[noun] > limit
    ]


def false_successes(stamps, successes, uses):
    """Find each `kv apply --wait` that succeeded while a program still used older settings.

    `stamps` names the versions of the settings, in the order of their writes. A success is a stamp, the time at which
    the command had exited, and its output. A use is a program, a time at which it still had a stamp, and that stamp.
    """
    order = {stamp: number for number, stamp in enumerate(stamps)}
    return [
        f"{program} still used {used} {until - exited_at:.1f} s after `kv apply --wait` had confirmed {stamp}: {output}"
        for stamp, exited_at, output in successes
        for program, until, used in uses
        if until > exited_at and order[used] < order[stamp]
    ]
