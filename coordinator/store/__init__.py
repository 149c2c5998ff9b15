"""The key-value store with etcd's semantics: its commands, its pure state machine and its interface (`port`). The
meaning of the coordinator's keys belongs in `coordinator.state`.

The interface intentionally differs from etcd in these points:

- Transactions have one level and compare single keys. There is no `prev_kv`, sort order, keys-only range or
  count-only range. No caller needs more, and the state machine stays small.
- A lease's TTL can be fractional and shorter than 2 s. The etcd backend rounds up, so a lease never expires early.
- Lease and session IDs count from 1, whereas etcd's are random. IDs are opaque.
- The store remembers up to 256 sessions, and the last 64 request IDs of each, so that retries are safe. etcd has no
  request IDs, so the etcd backend stores them itself until the client no longer retries the request.
- A watch from a compacted revision starts with the current contents of the prefix, whereas etcd cancels the watch.
  Callers rely on getting the current contents, so the etcd backend emulates this behaviour.
- A watcher that falls behind the history (ten minutes, 64 MiB) also gets the current contents, because memory use
  must be bounded. With the etcd backend, etcd holds the backlog.
- `Watch.revision` advances with every revision of the store. With the etcd backend, it advances with Tiercast's own
  writes.
- The status reports the size of keys and values. With the etcd backend, it reports the size of the database in use,
  because that size counts against the quota.
"""
