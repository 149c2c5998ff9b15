"""The drill: generated actions and faults against a chain of real processes, behind NAT.

`TIERCAST_DRILL_PROGRAM` names the `tiercast` command of another release.
"""

import json
import os
import subprocess
import sys

from tests.soak import rounds
from tests.support import release_builds


def play(seed, base, module="tests.drill", options=()):
    release_builds.download_wheels()
    report, program = base / "report.json", os.environ.get("TIERCAST_DRILL_PROGRAM")
    command = [sys.executable, "-m", module, *options, "--seed", str(seed), "--report", str(report)]
    code = subprocess.run([*command, *(("--program", program) if program else ())], check=False).returncode
    if not report.exists():
        return rounds.Round(seed, 0.0, {}, (f"the drill exited with code {code} and wrote no report",))
    result = json.loads(report.read_text(encoding="utf-8"))
    return rounds.Round(seed, 0.0, result["counts"], tuple(result["violations"]))


SUITE = rounds.Suite("the drill: generated actions and faults against real branches behind NAT", play)
