"""The demo and the benchmarks end the processes that they have started, and no others."""

import os
import subprocess
import sys

from tiercast_core.host import procfs

DEMO = """if True:
    import subprocess
    from bench.demo import cluster
    with cluster.World() as world:
        orphan = subprocess.check_output(["sh", "-c", "setsid sleep 600 >&- & echo $!"], cwd=world.root, text=True)
        print(world.context_file, orphan.strip(), flush=True)
        input()
"""


def test_a_users_program_survives_although_it_mentions_the_directory():
    with subprocess.Popen(
        [sys.executable, "-c", DEMO], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as demo:
        context_file, orphan = demo.stdout.readline().split()
        environment = {**os.environ, "TIERCAST_CONTEXT_FILE": context_file}
        with subprocess.Popen(["sleep", "600"], env=environment, cwd=context_file.rpartition("/")[0]) as users_own:
            demo.communicate("\n")
            has_survived = users_own.poll() is None
            users_own.kill()
    assert (demo.returncode, has_survived) == (0, True)
    assert (stat := procfs.stat(int(orphan))) is None or not stat.is_running
