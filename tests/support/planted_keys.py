"""Changes the contents of a stopped store member in a way that no checksum shows."""

import contextlib

import msgspec

from coordinator.store import port
from coordinator.store.backends.raft.disk import files, recovery, snapshot

KEY = b"/planted"


def add_to_snapshot(directory):
    with contextlib.closing(files.DiskFiles(directory)) as store_files:
        loaded = recovery.load_snapshot(store_files)
        keys = loaded.state.keys.put(KEY, port.KeyValue(KEY, b"", 1, 1, 1))
        state = msgspec.structs.replace(loaded.state, keys=keys)
        snapshot.write(store_files, loaded.header, snapshot.encode(loaded.header, state))
