"""`python -m tests.drill`: plays generated steps against an installed `tiercast`, and checks the promises.

Needs root. The drill runs in namespaces of its own, and all of its processes end with it. The exit code is 1 if a
promise was broken, and 2 if a step could not be carried out. In both cases, the logs are kept.
"""

import argparse
import json
import pathlib
import shutil
import sys
import tempfile

from tests.drill import chain as chains
from tests.drill import network, play
from tests.support import installation, seeds


def main():
    parser = argparse.ArgumentParser(prog="python -m tests.drill", description=__doc__)
    parser.add_argument(
        "--program",
        type=pathlib.Path,
        help="the `tiercast` of any release since 0.3.0; the default is the checkout's archive",
    )
    parser.add_argument("--seed", type=int, help="the default is a new seed, or 1 with --replay")
    parser.add_argument("--steps", type=int, default=10, help="the number of steps to generate")
    parser.add_argument("--replay", help="steps to play on the seed's chain instead, separated by semicolons")
    parser.add_argument("--report", type=pathlib.Path, help="a file for the counts and violations, as JSON")
    parser.add_argument("--verbose", action="store_true", help="print every command and its output")
    options = parser.parse_args()
    program = options.program or installation.command()  # a first build needs the network
    network.restart_in_own_namespaces()
    if options.seed is None:
        options.seed = seeds.draw() if options.replay is None else 1
    root = pathlib.Path(tempfile.mkdtemp(prefix="drill-"))
    root.chmod(0o711)  # Redis runs as its own user
    chain = chains.Chain(program.absolute(), root, verbose=options.verbose)
    planned = play.generate_steps(chain, options.seed, options.steps)
    if options.replay is not None:
        planned = [text.split() for text in options.replay.split(";") if text.strip()]
    print(f"seed {options.seed}", flush=True)
    try:
        violations = play.play(chain, options.seed, planned)
        code = 1 if violations else 0
    except chains.SetupError as error:
        violations, code = [f"a step could not be carried out: {error}"], 2
    counts = {
        "requests": sum(client.requests for client in chain.clients.values()),
        "failed requests": sum(len(client.failures) for client in chain.clients.values()),
        "logins": sum(customer.visits for customer in chain.customers.values()),
        "acknowledged writes": sum(len(writer.acknowledged) for writer in chain.writers.values()),
    }
    print(", ".join(f"{name}: {count}" for name, count in counts.items()), *violations, sep="\n")
    if options.report:
        options.report.write_text(json.dumps({"counts": counts, "violations": violations}), encoding="utf-8")
    if code:
        print(f"the logs are in {root}")
    else:
        chain.power_off_all()
        shutil.rmtree(root)
    return code


if __name__ == "__main__":
    sys.exit(main())
