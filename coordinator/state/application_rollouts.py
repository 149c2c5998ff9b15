"""Reads and writes the releases of single applications in the store."""

from collections.abc import Mapping

from coordinator.state import keys, records, rollout_record, rollout_store
from coordinator.store import commands, port
from tiercast_core.propagation.protocol import objects

Rollouts = Mapping[str, rollout_store.Latest]
_LATEST = "latest"


async def load(store: port.Reader, target: objects.Target) -> Rollouts:
    """Load the most recent rollout and the owed releases of each application. A recovery ends all of them."""
    latest: dict[str, rollout_record.Record] = {}
    owed: dict[str, list[rollout_record.Record]] = {}
    for item in (await store.scan(keys.APPLICATION_ROLLOUTS)).items:
        name, _, kind = item.key.removeprefix(keys.APPLICATION_ROLLOUTS).decode().partition("/")
        record = rollout_store.OWED.decode(item.value)
        if record.version.generation != target.generation:
            continue
        if kind == _LATEST:
            latest[name] = record
        else:
            owed.setdefault(name, []).append(record)
    return {
        name: rollout_store.Latest(
            latest.get(name), owed=tuple(sorted(owed.get(name, ()), key=lambda one: one.own_revision))
        )
        for name in sorted({*latest, *owed})
    }


def writes(before: Rollouts, after: Rollouts) -> tuple[commands.Operation, ...]:
    """Return the store operations that update the stored releases from `before` to `after`."""
    if after is before:
        return ()
    old, new = _by_key(before), _by_key(after)
    return (
        *(commands.delete(key) for key in old if key not in new),
        *(commands.put(key, records.encode(record)) for key, record in new.items() if old.get(key) != record),
    )


def _by_key(rollouts: Rollouts) -> dict[bytes, rollout_record.Record]:
    return {
        keys.APPLICATION_ROLLOUTS + f"{name}/{kind}".encode(): record
        for name, latest in rollouts.items()
        for kind, record in ((_LATEST, latest.record), *((f"owed/{one.id}", one) for one in latest.owed))
        if record is not None
    }
