"""The pure part of published keys, which docs/design/published-keys.md explains.

`hash_tree` holds the keys of one prefix, and `snapshot` those of a site. `origin` turns the store's changes into signed
snapshots, `sender` and `receiver` are the two ends of a connection, and `records` is the format on disk.
"""
