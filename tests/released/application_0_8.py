"""A program for the Python client of 0.8.0. It prints as JSON what it sees on a server of `tiercast.testing`.

The program imports nothing from `tests`, because it also runs with the released client alone. It must keep working
without a change.
"""

import json
import os
import threading

import tiercast
import tiercast.testing

VARIABLES = ("TIERCAST_SERVER", "TIERCAST_CA", "TIERCAST_TOKEN", "TIERCAST_DIR")


def read_events(watch, count):
    events = []
    while len(events) < count:
        events += next(watch).events
    return events


def change_key(client):
    revision = client.put("app/colour", "green")
    seen = {"through the variables": tiercast.Client().get("app/colour").text}
    client.put("app/colour", b"blue", ttl=600)
    seen["has a lease"] = bool(client.get("app/colour").lease)
    client.delete("app/colour")
    entries = client.history("app/colour")
    seen["history"] = [[entry.type, entry.text, entry.account, entry.revision >= revision] for entry in entries]
    with client.watch("app/colour", revision=revision, previous=True) as watch:
        seen["watch"] = [[event.type, event.previous and event.previous.text] for event in read_events(watch, 3)]
    return seen


def close_watch_from_thread(client):
    watch = client.watch("app/quiet")
    next(watch)
    threading.Thread(target=watch.close).start()
    return {"a closed watch": [batch.reset for batch in watch]}


def let_key_expire(client):
    with client.watch("app/banner") as watch:
        next(watch)
        client.txn([], [tiercast.Put("app/banner", "sale", ttl=2)])
        events = read_events(watch, 2)
    return {"a key with a TTL": [change.type for change in (*events, *client.history("app/banner"))]}


def name_error(client, limit, timeout_s):
    """Return the class of the error with which the semaphore rejects a further client, or an empty string."""
    try:
        with client.semaphore("pool", limit, timeout=timeout_s):
            return ""
    except tiercast.TiercastError as error:
        return type(error).__name__


def fill_semaphore(client):
    with client.semaphore("pool", 2) as first, client.semaphore("pool", 2, timeout=180) as second:
        return {
            "holders": [first.held, second.held, first.revision < second.revision],
            "a third holder": name_error(client, 2, 3),
            "another limit": name_error(client, 3, 180),
        }


def main():
    with tiercast.testing.server() as client:
        seen = {"variables": {name: name in os.environ for name in VARIABLES}}
        for step in (change_key, close_watch_from_thread, let_key_expire, fill_semaphore):
            seen |= step(client)
    print(json.dumps(seen | {"afterwards": "TIERCAST_TOKEN" in os.environ}))


if __name__ == "__main__":
    main()
