"""Implements the distribution of published keys, without I/O. docs/design/published-keys.md explains the design.

- `hash_tree` holds the keys under one prefix, and `snapshot` holds the keys of one site.
- `origin` turns the store's changes into signed snapshots.
- `sender` and `receiver` are the two ends of a connection, and `flow` limits the rate of updates.
- `records` defines the format on disk.
"""
