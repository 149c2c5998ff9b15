"""Says which copies of a value a purge has not reached."""

_READABLE = """\
  - in the store's recent revisions, which every reader of the key can still get with `kv get --rev`; to discard them,
    let an administrator run `kv purge-history` for the key or, if the store is an external etcd, compact that etcd
"""
_TEXT = """\
copies of the purged values may remain:
{readable}\
  - in backups and snapshots, and in files that `kv export` or `kv render` has written
  - in the store's files and memory, until they are rewritten
  - if a key is published: on offline servers until they reconnect, in exported bundles, and in the recent
    revisions of a site relay's etcd port
  - in the programs that have read or watched a key, in their caches, and in the last good settings of roles
  - in the logs of programs, and in the reasons for a rejection that `kv readers` shows
if a value was a password or another secret, change it now"""


def describe(*, is_compacted: bool) -> str:
    return _TEXT.format(readable="" if is_compacted else _READABLE)
