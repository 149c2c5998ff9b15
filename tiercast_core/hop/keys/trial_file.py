"""Stores a server's trials of settings beside its published keys. The methods block, so callers run them in a thread.

Invariant: a trial is on disk before its values are, so a value that crashes the machine is known at the next boot.
"""

import contextlib
import pathlib
from collections.abc import Iterator

import msgspec

from tiercast.common import redaction
from tiercast_core.host import disk, logs, procfs
from tiercast_core.propagation.keys import snapshot, trials

FILE = "trials"

_LOG = logs.Log("keys")


class TrialFile:
    """The trials that the stored copy lists. The file exists only while there are any."""

    def __init__(self, directory: pathlib.Path) -> None:
        self._path = directory / FILE
        self.trials: tuple[trials.Trial, ...] = ()
        first = procfs.stat(1)  # a container shares the boot of its host
        self._boot = f"{procfs.boot_id()} {first.start_ticks if first else 0}"

    def load(self, current: snapshot.Snapshot | None) -> None:
        try:
            stored = msgspec.msgpack.decode(self._path.read_bytes(), type=trials.Stored)
        except FileNotFoundError:
            return
        except (OSError, msgspec.DecodeError) as error:
            _LOG.error("cannot read which settings are on trial", reason=redaction.reason(error))
            return
        self._keep(trials.resume(stored, current, self._boot))

    @contextlib.contextmanager
    def advancing(self, old: snapshot.Snapshot | None, new: snapshot.Snapshot | None) -> Iterator[None]:
        """Cover the block that stores `new`. Raises `OSError` if a trial that begins cannot be recorded."""
        following = () if new is None else trials.follow(self.trials, old, new)
        known = {one.listed.first for one in self.trials}
        if begun := tuple(one for one in following if one.listed.first not in known):
            self._write(self.trials + begun)
        yield
        if any(one not in following for one in self.trials):
            self._keep(following)
        self.trials = following

    def rescue(self, cause: str) -> None:
        self._keep(trials.rescue(self.trials, cause))

    def note_orderly_stop(self) -> None:
        self._boot = ""
        self._keep(self.trials)

    def _keep(self, new: tuple[trials.Trial, ...]) -> None:
        """A full disk must not prevent a rescue."""
        for one in (one for one in new if one.rescue and one not in self.trials):
            folder = one.listed.folder.decode(errors="replace")
            _LOG.warning("returning to the earlier settings during a trial", folder=folder, cause=one.rescue)
        self.trials = new
        try:
            self._write(new)
        except OSError as error:
            _LOG.warning("cannot store which settings are on trial", reason=redaction.reason(error))

    def _write(self, new: tuple[trials.Trial, ...]) -> None:
        if new:
            disk.DirectoryDisk(self._path.parent).write(FILE, msgspec.msgpack.encode(trials.Stored(self._boot, new)))
        else:
            self._path.unlink(missing_ok=True)
