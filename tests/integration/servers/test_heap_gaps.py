"""Tests that the fork server leaves no gaps for new objects on the pages that it shares."""

import subprocess
import sys

PROBE = """
from nodeagent.main import immortal, preload

def leave_gaps():
    del objects[::3]

objects = [bytes(300) for _ in range(1500)]
gaps = set(map(id, objects[::3]))
immortal.mark_all = leave_gaps  # the last step that frees objects
preload.import_shared_code()
print(len(gaps.intersection(map(id, [bytes(300) for _ in range(1500)]))))
"""


def test_new_objects_do_not_land_between_the_shared_ones() -> None:
    done = subprocess.run([sys.executable, "-c", PROBE], capture_output=True, text=True, timeout=60, check=True)
    assert int(done.stdout) < 10  # of 500
