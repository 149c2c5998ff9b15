"""Keeps the two messages that an idle standby group repeats every second in memory, so that they do not wear out the
disk: the renewal of the active instance's lease, and the state of a standby. See `active_state` for the files on disk.

Invariants:

- Nothing in memory would still be valid after a reboot, so a power cut loses nothing that counts.
- A renewal extends only the exact grant that it contains. Any other grant on disk, whichever release wrote it,
  makes the renewal void.
- If memory cannot be used, the message goes to the disk. It also goes to the disk if the disk may have failed, so that
  a server without a working disk neither keeps the lease nor counts as synced.
"""

import contextlib
import math
import os
import pathlib

import msgspec
from msgspec.structs import replace

from nodeagent.supervision import active_state, memory_directory
from nodeagent.supervision.active_state import Mode, ModeGrant, State
from tiercast.common import atomic_file

DISK_EVERY_S = 300.0
"""How often a message goes to the disk anyway. Only a write reveals an exceeded quota or a broken disk."""
LOW_BYTES, LOW_INODES = 1024 * 1024, 16
"""A disk with less free space or fewer free inodes may reject the next write."""


class Renewal(msgspec.Struct, frozen=True):
    """A later end for the lease of one grant."""

    grant: ModeGrant
    until_s: float


def try_renew_in_memory(node: pathlib.Path, role: str, stored: ModeGrant, grant: ModeGrant) -> bool:
    """Pass `grant` to an instance through memory, if it only extends the lease of `stored`, the grant on disk. Return
    False if the server agent must write the grant to the disk instead.
    """
    is_renewal = stored.until_s > 0 and replace(stored, until_s=grant.until_s) == grant
    if not (is_renewal and 0 < grant.until_s - stored.until_s < DISK_EVERY_S and _has_space(node)):
        return False
    state = active_state.read_state(node, role)
    if state is None or not state.renewal_file:
        return False
    return _write(pathlib.Path(state.renewal_file), msgspec.json.encode(Renewal(stored, grant.until_s)))


class Channel:
    """The role host's end: reads the grants of one instance with their renewals, and writes the instance's states."""

    def __init__(self, server_directory: pathlib.Path, node: pathlib.Path) -> None:
        self._node = node
        self._memory = memory_directory.lease_renewal_directory(server_directory)
        self._renewal: Renewal | None = None
        """The last renewal that was read. It stays valid if its file is deleted."""
        self._written: State | None = None
        self._disk_written_s = -math.inf

    def read_grant(self, role: str) -> ModeGrant | None:
        """Return the instance's grant with the current end of its lease. Raises `OSError` like
        `active_state.read_grant`.
        """
        # The renewal is read first. In the opposite order, an old grant could meet the renewal of its successor.
        if (path := self._path(role, "renewal")) is not None:
            with contextlib.suppress(OSError, msgspec.DecodeError):
                self._renewal = msgspec.json.decode(active_state.read_owned(path, os.geteuid()), type=Renewal)
        grant, renewal = active_state.read_grant(self._node, role), self._renewal
        if renewal is not None and renewal.grant == grant:
            return replace(renewal.grant, until_s=renewal.until_s)
        return grant

    def write_state(self, role: str, state: State) -> None:
        """Report the instance's state, unless the server agent already has it. Raises `OSError` on failure."""
        state = replace(state, renewal_file=str(self._path(role, "renewal") or ""))
        now_s = active_state.now_s()
        is_repeated = self._written is not None and self._written.mode is state.mode is Mode.STANDBY
        if is_repeated and now_s < self._disk_written_s + DISK_EVERY_S and self._write_to_memory(role, state):
            self._written = state
        elif state != self._written or (is_repeated and self._is_linked(role)):
            active_state.write_state(self._node, role, state)
            self._written, self._disk_written_s = state, now_s

    def _write_to_memory(self, role: str, state: State) -> bool:
        """Write the state to memory, and make the file on disk a link to it. The agents of all releases follow the
        link.
        """
        path, link = self._path(role, "state"), active_state.state_path(self._node, role)
        if path is None or not _has_space(self._node) or not _write(path, msgspec.json.encode(state)):
            return False
        with contextlib.suppress(OSError):
            if link.readlink() == path:
                return True
        temporary = link.with_name(f"{link.name}.new")
        try:
            temporary.unlink(missing_ok=True)
            temporary.symlink_to(path)
            temporary.replace(link)
        except OSError:
            return False
        return True

    def _is_linked(self, role: str) -> bool:
        return active_state.state_path(self._node, role).is_symlink()

    def _path(self, role: str, suffix: str) -> pathlib.Path | None:
        name = f"{self._node.name}@{role}.{suffix}"
        return None if self._memory is None else active_state.cached_path(self._memory, name)


def _write(path: pathlib.Path, data: bytes) -> bool:
    try:
        memory_directory.create_unlistable(path.parent)
        atomic_file.replace(path.parent, path.name, data, durable=False)
    except OSError:
        return False
    return True


def _has_space(folder: pathlib.Path) -> bool:
    try:
        status = os.statvfs(folder)
    except OSError:
        return False
    has_inodes = not status.f_files or status.f_favail >= LOW_INODES  # btrfs reports no inodes at all
    return status.f_bavail * status.f_frsize >= LOW_BYTES and has_inodes and not status.f_flag & os.ST_RDONLY
