"""`python -m tests.drill.ordinary_days`: 52 good changes of settings meet the events of ordinary days.

Needs root, and takes about 15 minutes. The drill runs in namespaces of its own, with which all its processes end. The
exit code is 1 if a change has gone back or has reached its deadline. The logs are then kept.
"""

import argparse
import pathlib
import shutil
import subprocess
import sys
import tempfile

from bench.demo import cluster
from tests.drill import network
from tests.drill.ordinary_days import play
from tests.support import installation, outage_system


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.drill.ordinary_days", description=__doc__)
    parser.add_argument("--only", default="", help="play only the folders whose names contain this text, such as exec")
    parser.add_argument("--program", type=pathlib.Path, help="another `tiercast`, with its `python` beside it")
    options = parser.parse_args()
    program = (options.program or installation.command()).absolute()  # a first build needs the network
    network.restart_in_own_namespaces()
    subprocess.run(["mount", "--mkdir", "-t", "tmpfs", "none", "/run/netns"], check=True)
    cluster.command = lambda: str(program)
    with play.System({}) as system:
        outage_system.enter(system.network.space(outage_system.OPERATOR))
        (drill := play.Drill(system, program.with_name("python"), options.only)).play()
        if drill.violations:
            root, kept = system.world.root, pathlib.Path(tempfile.mkdtemp(prefix="drill-ordinary-days-"))
            for folder in (root / "logs", root / "programs", *root.glob("*/logs")):
                shutil.copytree(folder, kept / folder.relative_to(root))
            print(*drill.violations, f"the logs are in {kept}", sep="\n")
    return 1 if drill.violations else 0


if __name__ == "__main__":
    sys.exit(main())
