"""Answers about the users' keys for `fake_mic`."""

from typing import Any

from tiercast.api import base, browsing, kept_values, kv, readers, site_values, staged_changes

ITEM = kv.Item(key="/kv/app/leader", value="n1", create_revision=41, mod_revision=42, version=2, lease=7)
LEASE = kv.Lease(lease=7, ttl_s=10.0, left_s=8.5, holder="admin")
CONFLICT = staged_changes.Found(outcome=staged_changes.CONFLICT)


def written(revision: int, **fields: Any) -> staged_changes.Found:
    """Return the response to a change that is written at once."""
    return staged_changes.Found(outcome=staged_changes.UNREAD, done=kv.Done(revision=revision, **fields))


GOOD: dict[str, Any] = {
    base.Verb.KV_GET: kv.Ranged(revision=42, items=(ITEM,)),
    base.Verb.KV_BROWSE: browsing.Browsed(
        items=(browsing.KeySummary(key=ITEM.key, mod_revision=42, size_bytes=2, lease=7, left_s=8.5),)
    ),
    base.Verb.KV_CHECK: kv.Checked(),
    base.Verb.KV_SCHEMAS: kv.FolderSchemas(),
    base.Verb.KV_SITES: site_values.FolderSites(prefix="/kv/app/", revision=42),
    base.Verb.KV_STAGED: staged_changes.Found(),
    base.Verb.KV_PLAN_STAGES: staged_changes.Found(),
    base.Verb.KV_STAGE: written(43, responses=(kv.Response(op="put"),), is_followed=False),
    base.Verb.KV_ABORT: staged_changes.Found(),
    base.Verb.KV_ACK: readers.Acked(),
    base.Verb.KV_READERS: readers.Readers(revision=1),
    base.Verb.KV_KEPT: kept_values.Kept(),
    base.Verb.KV_SEARCH: browsing.Found(keys=(ITEM.key,), total=1),
    base.Verb.STORE: browsing.StoreView(
        backend="raft",
        members=(
            browsing.StoreMember(name="c1", state="leader", server="c1"),
            browsing.StoreMember(name="c2", state="follower", server="c2", silent_s=0.1),
            browsing.StoreMember(name="c3", state="silent", server="c3", silent_s=42.0, note="its disk is full"),
        ),
        keys=3,
        size_bytes=2048,
        quota_keys=500_000,
        quota_bytes=268_435_456,
    ),
    base.Verb.KV_PUT: kv.Done(revision=43, responses=(kv.Response(op="put"),), is_followed=False),
    base.Verb.KV_DELETE: kv.Done(revision=44, responses=(kv.Response(op="delete", deleted=2),), is_followed=False),
    base.Verb.KV_TXN: kv.Done(
        revision=45,
        succeeded=False,
        responses=(kv.Response(op="get", items=(ITEM,)), kv.Response(op="put")),
    ),
    base.Verb.KV_WATCH: kv.Watched(revision=42, events=(kv.Event(type="put", item=ITEM),)),
    base.Verb.KV_DELIVERY: kv.Delivery(revision=42, confirmed=3, offline=("n2",)),
    base.Verb.KV_ENDPOINTS: kv.Endpoints(),
    base.Verb.KV_USAGE: kv.Usage(revision=42, keys=3, size_bytes=2048, quota_keys=500_000, quota_bytes=268_435_456),
    base.Verb.KV_HISTORY: kv.History(
        revision=42,
        recorded=True,
        mod_revision=42,
        entries=(
            kv.HistoryEntry(type="put", key=ITEM.key, value="n1", revision=42, time=1_799_745_242.0, account="deploy"),
            kv.HistoryEntry(type="put", key=ITEM.key, value="n2", revision=41),
        ),
    ),
    base.Verb.KV_PAST: kv.Past(revision=41, entries=(kv.HistoryEntry(type="put", key=ITEM.key, value="n2"),)),
    base.Verb.KV_DROP_HISTORY: kv.DroppedHistory(entries=2, size_bytes=200),
    base.Verb.KV_PURGE_HISTORY: kv.PurgedHistory(entries=2),
    base.Verb.KV_PURGE: kv.Purged(revision=46, deleted=1, entries=2),
    base.Verb.KV_TAKE: kv.Taken(backlog=3),
    base.Verb.KV_GRANT: LEASE,
    base.Verb.KV_KEEPALIVE: LEASE,
    base.Verb.KV_REVOKE: kv.Ended(lease=7),
    base.Verb.KV_LEASES: kv.Leases(leases=(LEASE,)),
}
