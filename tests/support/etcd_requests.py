"""Requests that are sent to both a real etcd and our listener, in this order. Each is built for the side that
gets it.
"""

from collections.abc import Callable, Sequence
from typing import Any

from aetcd.rpc import rpc_pb2 as rpc

from tests.support import etcd_sides

Make = Callable[[etcd_sides.Side], Any]
ALL = {"key": b"t/", "range_end": b"t0"}
_TARGETS = {
    "version": rpc.Compare.VERSION,
    "create_revision": rpc.Compare.CREATE,
    "mod_revision": rpc.Compare.MOD,
    "value": rpc.Compare.VALUE,
    "lease": rpc.Compare.LEASE,
}
_RESULTS = {
    "=": rpc.Compare.EQUAL,
    ">": rpc.Compare.GREATER,
    "<": rpc.Compare.LESS,
    "!=": rpc.Compare.NOT_EQUAL,
}


def put(key: bytes, value: bytes = b"", **more: Any) -> Make:
    return lambda _: rpc.PutRequest(key=key, value=value, **more)


def get(**fields: Any) -> Make:
    return lambda _: rpc.RangeRequest(**fields)


def gone(key: bytes, end: bytes = b"", **more: Any) -> Make:
    return lambda _: rpc.DeleteRangeRequest(key=key, range_end=end, **more)


def txn(compare: Sequence[Any] = (), success: Sequence[Any] = (), failure: Sequence[Any] = ()) -> Make:
    return lambda _: rpc.TxnRequest(compare=compare, success=success, failure=failure)


def p(key: bytes, value: bytes = b"", **more: Any) -> Any:
    return rpc.RequestOp(request_put=rpc.PutRequest(key=key, value=value, **more))


def g(key: bytes, end: bytes = b"", **more: Any) -> Any:
    return rpc.RequestOp(request_range=rpc.RangeRequest(key=key, range_end=end, **more))


def d(key: bytes, end: bytes = b"", **more: Any) -> Any:
    return rpc.RequestOp(request_delete_range=rpc.DeleteRangeRequest(key=key, range_end=end, **more))


def inner(compare: Sequence[Any] = (), success: Sequence[Any] = (), failure: Sequence[Any] = ()) -> Any:
    return rpc.RequestOp(request_txn=rpc.TxnRequest(compare=compare, success=success, failure=failure))


def c(key: bytes, relation: str, end: bytes = b"", **operand: Any) -> Any:
    ((field, _),) = operand.items()
    return rpc.Compare(key=key, range_end=end, result=_RESULTS[relation], target=_TARGETS[field], **operand)


THERE, NOT_THERE = c(b"t/a", ">", version=0), c(b"t/a", "=", version=0)

READS: Sequence[tuple[str, Make]] = (
    ("put a", put(b"t/a", b"1")),
    ("put b", put(b"t/b", b"2")),
    ("put a again", put(b"t/a", b"3", prev_kv=True)),
    ("put n", put(b"t/n", b"3", prev_kv=True)),
    ("one", get(key=b"t/a")),
    ("none", get(key=b"t/none")),
    ("all", get(**ALL)),
    ("the first", get(**ALL, limit=1)),
    ("a limit that is not reached", get(**ALL, limit=3)),
    ("a limit below 0", get(**ALL, limit=-1)),
    ("count", get(**ALL, count_only=True)),
    ("count with a limit", get(**ALL, count_only=True, limit=1)),
    ("keys only", get(**ALL, keys_only=True)),
    ("older", lambda at: rpc.RangeRequest(key=b"t/a", revision=at.revisions["put b"])),
    ("to come", get(key=b"t/a", revision=10**9)),
    ("revision below 0", get(key=b"t/a", revision=-1)),
    ("changed since", lambda at: rpc.RangeRequest(**ALL, min_mod_revision=at.revisions["put a again"])),
    ("changed until", lambda at: rpc.RangeRequest(**ALL, max_mod_revision=at.revisions["put b"], limit=1)),
    ("created since", lambda at: rpc.RangeRequest(**ALL, min_create_revision=at.revisions["put b"])),
    ("by value", get(**ALL, sort_target=rpc.RangeRequest.VALUE)),
    ("the last ones", get(**ALL, sort_order=rpc.RangeRequest.DESCEND, limit=2)),
    ("by version, down", get(**ALL, sort_target=1, sort_order=rpc.RangeRequest.DESCEND)),
    ("an empty range", get(key=b"t/b", range_end=b"t/a")),
    ("a range from a key to itself", get(key=b"t/b", range_end=b"t/b")),
    ("no key", get(key=b"")),
    ("no key to an end", get(key=b"", range_end=b"t0")),
    ("the zero byte", get(key=b"\0")),
    ("serializable", get(key=b"t/a", serializable=True)),
)

WRITES: Sequence[tuple[str, Make]] = (
    ("put no key", put(b"", b"1")),
    ("delete no key", gone(b"")),
    ("keep the value", put(b"t/a", ignore_value=True)),
    ("keep the value and give one", put(b"t/a", b"x", ignore_value=True)),
    ("keep the value of nothing", put(b"t/zz", ignore_value=True)),
    ("grant", lambda _: rpc.LeaseGrantRequest(TTL=60)),
    ("leases", lambda _: rpc.LeaseLeasesRequest()),
    ("put under a lease", lambda at: rpc.PutRequest(key=b"t/l", value=b"v", lease=at.leases["grant"])),
    ("keep the lease", put(b"t/l", b"w", ignore_lease=True)),
    ("keep the lease and give one", lambda at: rpc.PutRequest(key=b"t/l", lease=at.leases["grant"], ignore_lease=True)),
    ("keep the lease of nothing", put(b"t/zz", b"1", ignore_lease=True)),
    ("keep both", put(b"t/l", ignore_lease=True, ignore_value=True, prev_kv=True)),
    ("what was kept", get(key=b"t/l")),
    ("an unknown lease", put(b"t/l", b"1", lease=12345)),
    ("a short lease", lambda _: rpc.LeaseGrantRequest(TTL=1)),
    ("a lease of 0 s", lambda _: rpc.LeaseGrantRequest(TTL=0)),
    ("a lease below 0 s", lambda _: rpc.LeaseGrantRequest(TTL=-5)),
    ("a lease for ever", lambda _: rpc.LeaseGrantRequest(TTL=10**10)),
    ("its keys", lambda at: rpc.LeaseTimeToLiveRequest(ID=at.leases["grant"], keys=True)),
    ("time of an unknown lease", lambda _: rpc.LeaseTimeToLiveRequest(ID=999, keys=True)),
    ("revoke", lambda at: rpc.LeaseRevokeRequest(ID=at.leases["grant"])),
    ("revoke again", lambda at: rpc.LeaseRevokeRequest(ID=at.leases["grant"])),
    ("its keys are gone", get(key=b"t/l")),
    ("1 MB", put(b"t/large", b"x" * 1_000_000)),
    ("above 1.5 MiB", put(b"t/large", b"x" * 1_600_000)),
    ("delete", gone(b"t/large")),
    ("delete nothing", gone(b"t/none")),
    ("delete an empty range", gone(b"t/b", b"t/a")),
)  # fmt: skip

TRANSACTIONS: Sequence[tuple[str, Make]] = (
    ("empty", txn()),
    ("a condition alone", txn([THERE])),
    ("a wrong condition alone", txn([NOT_THERE])),
    ("all kinds", txn([THERE], [p(b"t/x", b"1"), g(b"t/x"), p(b"t/y", b"2", prev_kv=True), d(b"t/b", prev_kv=True),
    g(b"t/", b"t0", limit=1)])),
    ("reads alone", txn([], [g(b"t/x"), g(b"t/none"), g(b"t/b", b"t/a")])),
    ("the other branch", txn([NOT_THERE], [p(b"t/x", b"1")], [g(b"t/x"), d(b"t/none")])),
    ("read before and after a delete", txn([], [g(b"t/x"), d(b"t/x"), g(b"t/x"), g(b"t/", b"t0", count_only=True)])),
    ("older inside", lambda at: rpc.TxnRequest(success=[g(b"t/a", revision=at.revisions["put b"]), g(b"t/a")])),
    ("older beside a write", lambda at: rpc.TxnRequest(success=[p(b"t/o", b"1"),
    g(b"t/a", revision=at.revisions["put b"]), g(b"t/o")])),
    ("to come inside", txn([], [g(b"t/a", revision=10**9)])),
    ("to come beside a write", txn([], [p(b"t/f"), g(b"t/a", revision=10**9)])),
    ("nothing of it was done", get(key=b"t/f")),
    ("to come in the other branch", txn([], [g(b"t/a")], [g(b"t/a", revision=10**9)])),
    ("inner", txn([THERE], [p(b"t/n1", b"1"), inner([c(b"t/n1", "=", version=0)], [p(b"t/n2", b"2")],
    [p(b"t/n3", b"3")]), g(b"t/n2")])),
    ("an empty inner one", txn([], [inner()])),
    ("two levels", txn([], [inner([], [inner([c(b"t/none", ">", version=0)], [], [g(b"t/a"), p(b"t/deep", b"1")])])])),
    ("a range that holds", txn([c(b"t/", ">", b"t0", create_revision=0)], [g(b"t/a")])),
    ("a range that does not", txn([c(b"t/", "=", b"t0", value=b"1")], [g(b"t/a")], [g(b"t/n")])),
    ("a range without keys", txn([c(b"u/", "=", b"u0", create_revision=0)], [p(b"t/r", b"1")])),
    ("values of no keys", txn([c(b"u/", "=", b"u0", value=b"")], [p(b"t/r", b"1")], [g(b"t/r")])),
    ("from a key on", txn([c(b"t/", ">", b"\0", version=0)], [p(b"t/r", b"2")])),
    ("a condition without a number", txn([rpc.Compare(key=b"t/a")], [g(b"t/a")])),
    ("another value", txn([c(b"t/a", "!=", value=b"zz")], [g(b"t/a")])),
    ("another value of nothing", txn([c(b"t/none", "!=", value=b"zz")], [g(b"t/a")])),
    ("without a lease", txn([c(b"t/a", "=", lease=0)], [g(b"t/a")])),
    ("a condition without a key", txn([rpc.Compare()], [g(b"t/a")])),
    ("twice", txn([], [p(b"t/1"), p(b"t/1")])),
    ("put and deleted", txn([], [p(b"t/1"), d(b"t/1")])),
    ("put and deleted by a range", txn([], [d(b"t/", b"t0"), p(b"t/1")])),
    ("twice, once inside", txn([], [p(b"t/1"), inner([], [p(b"t/1")])])),
    ("in both inner branches", txn([], [inner([], [p(b"t/1")], [p(b"t/1")])])),
    ("in two inner ones", txn([], [inner([], [p(b"t/1")]), inner([], [p(b"t/1")])])),
    ("twice in the other branch", txn([], [g(b"t/a")], [p(b"t/1"), p(b"t/1")])),
    ("put, and deleted inside", txn([], [p(b"t/1"), inner([], [d(b"t/", b"t0")])])),
    ("an operation without content", txn([], [rpc.RequestOp()])),
    ("no key inside", txn([], [p(b"")])),
    ("keep a value inside", txn([], [p(b"t/a", ignore_value=True), p(b"t/q", b"1")])),
    ("keep a value of nothing inside", txn([], [p(b"t/q2", b"1"), p(b"t/none", ignore_value=True)])),
    ("keep it in the other branch", txn([], [g(b"t/q2")], [p(b"t/none", ignore_value=True)])),
    ("an unknown lease inside", txn([], [p(b"t/q2", b"1", lease=999)])),
    ("an unknown lease in the other branch", txn([], [g(b"t/a")], [p(b"t/q2", b"1", lease=999)])),
    ("128 operations", txn([THERE] * 128, [p(b"t/m%d" % n, prev_kv=True) for n in range(128)], [g(b"t/a")] * 128)),
    ("129 operations", txn([], [g(b"t/a")] * 129)),
    ("127 inside", txn([], [inner([], [g(b"t/a")] * 127)])),
    ("128 inside", txn([], [inner([], [g(b"t/a")] * 128)])),
    ("delete some", gone(b"t/m", b"t/m2", prev_kv=True)),
)  # fmt: skip

COMPACTION: Sequence[tuple[str, Make]] = (
    ("compact", lambda at: rpc.CompactionRequest(revision=at.revisions["put b"])),
    ("compact again", lambda at: rpc.CompactionRequest(revision=at.revisions["put b"])),
    ("compact what is to come", lambda _: rpc.CompactionRequest(revision=10**9)),
    ("compact and wait", lambda at: rpc.CompactionRequest(revision=at.revisions["put a again"], physical=True)),
    ("compact nothing", lambda _: rpc.CompactionRequest()),
    ("compact below 0", lambda _: rpc.CompactionRequest(revision=-1)),
    ("forgotten", lambda at: rpc.RangeRequest(key=b"t/a", revision=at.revisions["put a"])),
    ("the oldest that is kept", lambda at: rpc.RangeRequest(key=b"t/a", revision=at.revisions["put a again"])),
    ("forgotten inside", lambda at: rpc.TxnRequest(success=[g(b"t/a", revision=at.revisions["put a"])])),
    ("delete all", gone(b"\0", b"\0")),
)  # fmt: skip

STEPS = (*READS, *WRITES, *TRANSACTIONS, *COMPACTION)

WATCHED: Sequence[tuple[str, Make]] = (
    ("begin", put(b"w/a", b"1")),
    ("change", put(b"w/a", b"2")),
    ("remove", gone(b"w/a")),
    ("other", put(b"w/b", b"3")),
)


def w(at: etcd_sides.Side, since: str = "", **fields: Any) -> Any:
    """All of `WATCHED` from the step `since` on."""
    revision = at.revisions[since] if since else 0
    return rpc.WatchCreateRequest(**{"key": b"w/", "range_end": b"w0", "start_revision": revision, **fields})


CANCEL, PROGRESS = rpc.WatchCancelRequest, rpc.WatchProgressRequest
WATCHES: Sequence[tuple[str, int, Callable[[etcd_sides.Side], Sequence[Any]]]] = (
    ("from now on", 1, lambda at: [w(at)]),
    ("from a revision", 2, lambda at: [w(at, "begin")]),
    ("with what was before", 2, lambda at: [w(at, "begin", prev_kv=True)]),
    ("what was before the first", 2, lambda at: [w(at, "change", prev_kv=True)]),
    ("deletes alone", 2, lambda at: [w(at, "begin", filters=[rpc.WatchCreateRequest.NOPUT])]),
    ("puts alone", 2, lambda at: [w(at, "begin", filters=[rpc.WatchCreateRequest.NODELETE])]),
    ("one key", 2, lambda at: [w(at, "begin", key=b"w/b", range_end=b"")]),
    ("from a key on", 2, lambda at: [w(at, "begin", key=b"w/b", range_end=b"\0")]),
    ("no key", 1, lambda at: [w(at, key=b"")]),
    ("with an id", 1, lambda at: [w(at, watch_id=7)]),
    ("an id twice", 2, lambda at: [w(at, watch_id=7), w(at, watch_id=7)]),
    ("ids that are given", 3, lambda at: [w(at), w(at), w(at)]),
    ("progress", 2, lambda at: [w(at), PROGRESS()]),
    ("cancel", 2, lambda at: [w(at), CANCEL(watch_id=0)]),
    ("cancel and begin again", 3, lambda at: [w(at, watch_id=3), CANCEL(watch_id=3), w(at, watch_id=3)]),
)
