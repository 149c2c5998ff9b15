"""`python -m tests.drill.keys`: programs use keys, locks and watches without pause while the servers fail.

Needs root and nginx. The drill runs in namespaces of its own, and all of its processes end with it. The exit code is 1
if a check has failed. The logs and the programs' journals are then kept.
"""

import argparse
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile

from bench.demo import cluster
from tests.drill import network
from tests.drill.keys import play, replicas, restores, writers, wrong_values
from tests.drill.keys import system as systems
from tests.support import installation, outage_system, seeds


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.drill.keys", description=__doc__)
    parser.add_argument("--seconds", type=float, default=120.0, help="the least time for which the programs run")
    parser.add_argument("--seed", type=int, default=seeds.draw(), help="the default is a new seed")
    parser.add_argument("--short", action="store_true", help="pause between rounds, and omit procedures and commands")
    parser.add_argument("--etcd", action="store_true", help="keep the store in etcd")
    parser.add_argument("--only-restores", action="store_true", help="only play the restores with which a drill ends")
    parser.add_argument("--replicas", action="store_true", help="instead, change the settings of replicas with turns")
    parser.add_argument("--writers", action="store_true", help="instead, let several accounts correct each other")
    parser.add_argument("--wrong-values", action="store_true", help="instead, write wrong values at ten branches")
    parser.add_argument(
        "--program",
        type=pathlib.Path,
        help="the `tiercast` of a release since 0.12.0, with its `python` beside it; the default is the checkout's",
    )
    parser.add_argument("--report", type=pathlib.Path, help="a file for the counts and violations, as JSON")
    options = parser.parse_args()
    program = (options.program or installation.command()).absolute()  # a first build needs the network
    network.restart_in_own_namespaces()
    subprocess.run(["mount", "--mkdir", "-t", "tmpfs", "none", "/run/netns"], check=True)
    cluster.command = lambda: str(program)
    if options.wrong_values:
        return _write_wrong_values(program)
    print(f"seed {options.seed}", flush=True)
    with systems.System({}, in_etcd=options.etcd) as system:
        outage_system.enter(system.network.space(outage_system.OPERATOR))
        drill = play.Drill(system, program.with_name("python"), options.seed, is_short=options.short)
        if options.replicas:
            (turns := replicas.Drill(system, options.seed)).play()
            drill.violations, drill.counts["requests to replicas"] = turns.violations, turns.requests
        elif options.writers:
            (writing := writers.Drill(system, program.with_name("python"), options.seed)).play()
            drill.violations = writing.violations
            drill.counts.update(sorted(f"exit code {one.code}" for one in writing.commands))
        elif not options.only_restores:
            drill.play(options.seconds)
        if system.etcd is not None and not (drill.violations or options.writers):
            drill.violations += restores.play(system, options.seed)
        if not (drill.violations or options.replicas or options.writers):
            drill.violations += restores.play_with_expiring_keys(system)
        print(", ".join(f"{name}: {count}" for name, count in drill.counts.items()), *drill.violations, sep="\n")
        if drill.violations:
            print(f"the logs are in {_keep_logs(system.world.root)}")
    if options.report:
        report = {"counts": drill.counts, "violations": drill.violations}
        options.report.write_text(json.dumps(report), encoding="utf-8")
    return 1 if drill.violations else 0


def _write_wrong_values(program):
    with wrong_values.System({}) as system:
        outage_system.enter(system.network.space(outage_system.OPERATOR))
        (drill := wrong_values.Drill(system, program.with_name("python"))).play()
        if drill.violations:
            print(*drill.violations, f"the logs are in {_keep_logs(system.world.root)}", sep="\n")
    return 1 if drill.violations else 0


def _keep_logs(root):
    kept = pathlib.Path(tempfile.mkdtemp(prefix="drill-keys-"))
    for folder in (root / "logs", root / "programs", *root.glob("*/logs")):
        if folder.exists():
            shutil.copytree(folder, kept / folder.relative_to(root), ignore=shutil.ignore_patterns("*.draft"))
    return kept


if __name__ == "__main__":
    sys.exit(main())
