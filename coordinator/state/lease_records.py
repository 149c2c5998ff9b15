"""Interprets the records of the users' leases for a copy of a store in etcd. The module is pure."""

from coordinator.state import keys, records
from coordinator.store import port


def ttl_s(item: port.KeyValue) -> float | None:
    """Return the TTL of an item's lease if the item is that lease's record."""
    return records.USER_LEASE.decode(item.value).ttl_s if item.key == keys.kv_lease(item.lease) else None


def renumber(item: port.KeyValue, lease: int) -> bytes:
    """Return the key of an item whose lease gets the ID `lease`."""
    return keys.kv_lease(lease) if item.key == keys.kv_lease(item.lease) else item.key
