"""Python's `etcd3` client against one endpoint: a line of JSON with what each of its parts answered.

It runs in a process of its own, since its stubs are read by the pure Python implementation of protobuf alone. Nothing
of the product is imported here.
"""

import json
import sys
import time
from collections.abc import Mapping
from typing import Any

SHORT_S = 60


def transactions(client: Any) -> Any:
    of = client.transactions
    done = client.transaction(
        compare=[of.version("py/a") > 0, of.value("py/a") == "1"],
        success=[of.put("py/b", "2"), of.get("py/a"), of.delete("py/none")],
        failure=[of.get("py/a")],
    )
    inner = client.transaction(
        compare=[],
        success=[of.txn(compare=[of.version("py/b") == 0], success=[], failure=[of.get("py/b")])],
        failure=[],
    )
    return [done[0], [str(type(one).__name__) for one in done[1]], inner[0], len(inner[1])]


def watches(client: Any) -> Any:
    events, cancel = client.watch("py/w")
    client.put("py/w", "1")
    client.delete("py/w")
    found = [type(next(events)).__name__ for _ in range(2)]
    cancel()
    seen: list[bytes] = []
    number = client.add_watch_prefix_callback(
        "py/p/", lambda answer: seen.extend(event.key for event in answer.events), prev_kv=True
    )
    for name in ("1", "2"):
        client.put(f"py/p/{name}", name)
    until = time.monotonic() + SHORT_S
    while len(seen) < 2 and time.monotonic() < until:
        time.sleep(0.01)
    client.cancel_watch(number)
    return [found, [key.decode() for key in seen]]


def locks(client: Any) -> Any:
    with client.lock("py", ttl=10) as held:  # one that waits needs an older release of a library than there is
        inside = held.is_acquired()
    return [inside, held.is_acquired()]


def leases(client: Any) -> Any:
    short, lease = client.lease(1), client.lease(60)
    client.put("py/l", "1", lease=lease)
    kept = [answer.TTL for answer in lease.refresh()]
    keys = [key.decode() for key in lease.keys]
    lease.revoke()
    return [short.ttl, kept, keys, client.get("py/l")[0]]


def cluster(client: Any) -> Any:
    client.defragment()
    members = list(client.members)
    return [len(members), all(member.client_urls for member in members), list(client.list_alarms())]


def keys(client: Any) -> Any:
    client.put("py/a", "1")
    value, about = client.get("py/a")
    return [
        value.decode(),
        about.version,
        client.put_if_not_exists("py/a", "2"),
        client.replace("py/a", "1", "1"),
        [item.decode() for item, _about in client.get_prefix("py/", sort_order="descend")],
        client.put("py/a", "1", prev_kv=True).prev_kv.value.decode(),
        client.delete_prefix("py/none").deleted,
    ]


def main(given: Mapping[str, Any]) -> None:
    import etcd3  # noqa: PLC0415 its import needs the environment of this very process

    client = etcd3.client(timeout=SHORT_S, **given)
    client.delete_prefix("py/")
    for part in (keys, transactions, watches, locks, leases, cluster):
        print(json.dumps([part.__name__, part(client)]), flush=True)
    client.close()


if __name__ == "__main__":
    main(json.loads(sys.argv[1]))
