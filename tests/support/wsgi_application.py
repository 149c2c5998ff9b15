"""A web application that uses the clients both while it is loaded and in its workers."""

import asyncio  # noqa: TID251 the system's Python has no anyio
import dataclasses
import json
import logging.handlers
import os
import traceback

import tiercast
from tests.support import conditions
from tiercast import aio, leases

TTL_S = 600
leases.RENEWALS = 1200  # a renewal every half second, of a lease that no load can make expire
PREFIX, LOADER = os.environ["PREFIX"], os.getpid()
WRITER = f"{PREFIX}/settings/writer"
LOG = logging.handlers.BufferingHandler(100)
logging.getLogger("tiercast").addHandler(LOG)

client, local = tiercast.Client(retry=60), tiercast.Local()
with client.lock(f"{PREFIX}/migration", ttl=TTL_S) as loader_lock:
    client.put(f"{PREFIX}/loaded", "yes")
    local.view()


@dataclasses.dataclass
class Shop:
    writer: int = 0


client.txn([tiercast.Compare(WRITER, "version", "=", 0)], [tiercast.Put(WRITER, "0")])
settings = client.settings(f"{PREFIX}/settings/", Shop)


def check_settings():
    for writer in (os.getpid(), 1):
        client.put(WRITER, str(writer))
        conditions.until(lambda wanted=writer: settings.current.writer == wanted, "the settings change")


def work():
    """Each worker begins with the same write, which an inherited idempotency key would turn into a repetition."""
    claim, own = f"{PREFIX}/claim", f"{PREFIX}/{os.getpid()}"
    has_won = client.txn([tiercast.Compare(claim, "version", "=", 0)], [tiercast.Put(claim, "taken")]).succeeded
    LOG.flush()
    with client.lock(f"{PREFIX}/lock", ttl=TTL_S) as lock, client.register(own, "up", ttl=TTL_S):
        warnings = [record.getMessage() for record in LOG.buffer]
        until = lock._lease._until
        conditions.until(lambda: lock._lease._until > until, "the lock is renewed")
        with client.watch(own) as watch:
            next(watch)
            assert client.txn([lock.condition], [tiercast.Put(own, "busy")]).succeeded
            assert next(watch).events[-1].item.text == "busy"
    assert asyncio.run(aio.Client(client).get(claim)).text == "taken"
    assert local.view()
    check_settings()
    return {"pid": os.getpid(), "was_forked": os.getpid() != LOADER, "has_won": has_won, "warnings": warnings}


def application(_environment, start_response):
    try:
        result = work()
    except Exception:  # noqa: BLE001 the test shows it
        result = {"error": traceback.format_exc()}
    body = json.dumps(result).encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
