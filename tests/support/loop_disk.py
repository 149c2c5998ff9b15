"""An ext4 file system in a file, with a simulated power cut. Needs root.

After a real power cut no program runs; here programs continue, and ext4 reports success for some syncs that the
shutdown interrupted (80 of 361 such syncs were lost in 337 cuts; of those that returned before a cut, none). A test
that counts acknowledged writes therefore stops the programs first: `conditions.stopped`.
"""

import fcntl
import itertools
import os
import pathlib
import struct
import subprocess

STOP_S = 10.0
POLL_S = 0.001
GOING_DOWN = 0x8004587D  # FS_IOC_SHUTDOWN
NO_LOG_FLUSH = 2


class LoopDisk:
    """A disk that loses unsynced data at a power cut."""

    def __init__(self, base: pathlib.Path, size_mib: int) -> None:
        self._images = (base / f"disk-{number}.img" for number in itertools.count())
        self._image = next(self._images)
        self.path = base / "disk"
        with self._image.open("wb") as image:
            image.truncate(size_mib << 20)
        subprocess.run(["mkfs.ext4", "-q", "-F", str(self._image)], check=True)
        self.path.mkdir()
        self._mount()

    def sync(self) -> None:
        """Return once everything written so far is on the disk."""
        subprocess.run(["sync", "-f", str(self.path)], check=True)

    def cut(self) -> None:
        """Cut the power: the file system accepts nothing more, and data in memory never reaches the disk."""
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, GOING_DOWN, struct.pack("I", NO_LOG_FLUSH))
        finally:
            os.close(descriptor)

    def power_on(self) -> None:
        """Mount the disk again, which replays the file system's journal.

        From a copy: another mount namespace may still have the old file system mounted, and mounting the same device
        would return that one.
        """
        self.throw_away()
        before, self._image = self._image, next(self._images)
        subprocess.run(["cp", "--sparse=always", str(before), str(self._image)], check=True)
        before.unlink()
        self._mount()

    def throw_away(self) -> None:
        subprocess.run(["umount", "-l", str(self.path)], stderr=subprocess.DEVNULL, check=False)

    def _mount(self) -> None:
        subprocess.run(["mount", "-o", "loop", str(self._image), str(self.path)], check=True)
