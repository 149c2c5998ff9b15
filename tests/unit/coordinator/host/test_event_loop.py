"""What server processes set once for themselves."""

import platform
import subprocess
import sys

import pytest

_COUNTED = """
import os
import resource

from coordinator.host import event_loop

reading, writing = os.pipe()
held = [bytes(100_000) for _ in range(200)]  # so that no free block is large enough already

def faults():
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    for _ in range(1000):
        os.write(writing, b"a short record")
        os.read(reading, 256 * 1024)
    return resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before

before = faults()
event_loop.tune_garbage_collection()
print(before, faults())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="other allocators have other thresholds")
def test_buffers_for_records_of_tls_are_reused() -> None:
    """Otherwise each of them is requested from the kernel, which returns fresh pages."""
    command = [sys.executable, "-c", _COUNTED]
    counted = subprocess.run(command, check=True, capture_output=True, text=True)
    before, after = map(int, counted.stdout.split())
    assert before >= 1000
    assert after < 100
