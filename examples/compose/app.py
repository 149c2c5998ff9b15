"""Counts its starts in a key, and prints every change below `app/`."""

import os
import pathlib
import signal
import sys
import time

import tiercast

signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # a container's first process would ignore the signal
while not pathlib.Path(os.environ["TIERCAST_CONTEXT_FILE"]).exists():  # not every Compose waits for the health check
    time.sleep(0.5)

client = tiercast.Client(retry=60)
with client.lock("locks/starts"):
    starts = client.get("app/starts")
    client.put("app/starts", str(int(starts.text) + 1 if starts else 1))
for changes in client.watch("app/", prefix=True):
    for event in changes.events:
        print(event.type, event.item.key, event.item.text)
