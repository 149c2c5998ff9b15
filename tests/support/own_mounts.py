"""Gives a test run its own mount namespace, so that its disk images disappear with its processes.

Without the namespace, an interrupted run leaves file systems mounted in the temporary directory, and the next run fails
when it cleans that directory up.
"""

import ctypes
import os
import shutil
import subprocess

CLONE_NEWNS = 0x00020000


def enter() -> None:
    """Move this process and its future children into a new mount namespace, if the user may mount at all."""
    if os.geteuid() != 0 or shutil.which("mount") is None or ctypes.CDLL(None).unshare(CLONE_NEWNS):
        return
    subprocess.run(["mount", "--make-rslave", "/"], check=False)  # no new mount propagates to the machine
