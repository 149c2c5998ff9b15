"""Keeps the coordinator's heartbeats that prove a position of the store (see `store_signs`) across restarts of the
server agent.
"""

import anyio.to_thread
import msgspec

from tiercast.common import redaction
from tiercast_core import effects
from tiercast_core.host import logs, ticks
from tiercast_core.propagation import store_signs
from tiercast_core.trust import signing

FILE = "heartbeats"
SAVE_S = 60.0  # a busy store has a new position every second, which would wear out a small server's flash memory
_LOG = logs.Log("servershell")


class SavedHeartbeats:
    """Loads the file into `seen`, and keeps the file up to date."""

    def __init__(self, disk: effects.Disk, seen: store_signs.TermHeartbeats, keyring: signing.Keyring) -> None:
        self._disk, self._seen = disk, seen
        self._has_warned = False
        try:
            if (data := disk.read(FILE)) is not None:
                seen.load(msgspec.msgpack.decode(data, type=tuple[bytes, ...]), keyring)
        except (OSError, msgspec.DecodeError) as error:
            _LOG.warning("cannot read the store's saved positions", file=FILE, reason=redaction.reason(error))
        self._saved = seen.signed_heartbeats

    async def run(self) -> None:
        while True:
            await ticks.sleep_until_tick(SAVE_S)
            await self.save()

    async def save(self) -> None:
        if (heartbeats := self._seen.signed_heartbeats) == self._saved:
            return
        try:
            await anyio.to_thread.run_sync(self._disk.write, FILE, msgspec.msgpack.encode(heartbeats))
        except OSError as error:
            if not self._has_warned:
                _LOG.warning("cannot save the store's positions", file=FILE, reason=redaction.reason(error))
            self._has_warned = True
        else:
            self._saved, self._has_warned = heartbeats, False
