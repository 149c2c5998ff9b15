"""Makes the disk of running processes slow, by delaying their syncs with strace.

A preloaded library would not work for etcd, which makes its system calls itself. The processes' other system calls
become slower too, by some tens of microseconds.
"""

import contextlib
import pathlib
import shutil
import subprocess
import time
from collections.abc import Iterator, Sequence

from bench.demo import observe

CALLS = "fsync,fdatasync"
POLL_S = 0.01


def is_available() -> bool:
    return shutil.which("strace") is not None


@contextlib.contextmanager
def delayed_syncs(pids: Sequence[int], delay_s: float) -> Iterator[None]:
    """Delay each sync of these processes and of their new children while the block runs. Raises `UnseenError` if the
    processes cannot be traced.
    """
    command = ["strace", "-f", "-qq", "-o", "/dev/null", f"--trace={CALLS}"]
    command += [f"--inject={CALLS}:delay_enter={round(delay_s * 1e6)}", *(f"--attach={pid}" for pid in pids)]
    with subprocess.Popen(command, stderr=subprocess.DEVNULL) as tracer:
        try:
            while not all(map(_is_traced_or_gone, pids)):
                if tracer.poll() is not None:
                    raise observe.UnseenError("strace cannot attach to the processes, which may need root")
                time.sleep(POLL_S)
            yield
        finally:
            tracer.kill()  # the kernel then lets the processes continue


def _is_traced_or_gone(pid: int) -> bool:
    try:
        status = pathlib.Path(f"/proc/{pid}/status").read_text(encoding="utf-8")
    except FileNotFoundError, ProcessLookupError:
        return True
    return "TracerPid:\t0\n" not in status or "State:\tZ" in status
