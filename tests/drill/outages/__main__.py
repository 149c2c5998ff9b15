"""`python -m tests.drill.outages`: writes the changes that have caused twelve public outages, with no option on any
write, and counts the sites that each one harms.

Needs root. The mechanisms that leave their machines running share five branches, and run together. Those that stop a
machine take turns in a second system, and four faulty releases of the document in a third. Each system runs in
namespaces of its own, which end with it.
The exit code is 1 if fewer changes than `--expect` end well, and 2 if a system could not be set up.
"""

import argparse
import concurrent.futures
import json
import pathlib
import shutil
import subprocess
import sys
import tempfile
import time

from tests.drill import chain as chains
from tests.drill import network
from tests.drill.outages import fleet as fleets
from tests.drill.outages import mechanisms
from tests.support import installation

SETTLE_S = 65.0  # the programs have run with the old values for longer than their probation
AFTERMATH_S = 30.0  # after the writer has ended
STOPPED, WENT_BACK, SPREAD = "stopped at one site", "went back unaided", "needs an operator"
PASSED, FALSE_ALARM, UNREPORTED = "passed", "did not pass", "reported as a success"
COLUMNS = {
    "name": "Outage", "writer": "Writer", "exit_code": "Exit code", "command_s": "Seconds", "reached": "Sites reached",
    "harmed": "Sites harmed", "keeping": "Sites that keep it", "failed_requests": "Failed requests", "result": "Result",
}  # fmt: skip


def play(fleet, name):
    """Write the new rule, and return a row of the table."""
    mechanism = mechanisms.ALL[name]
    time.sleep(SETTLE_S)
    began_at = time.monotonic()
    done = fleet.run(*fleet.prepare_write(name, "new"))
    command_s = time.monotonic() - began_at
    time.sleep(max(AFTERMATH_S, mechanism.watch_s - command_s))
    journals = [[event for at, event in fleet.read_journal(name, site) if at > began_at] for site in fleets.SITES]
    rules = [[event for event in own if event != "harm"] for own in journals]
    harmed, keeping = sum("harm" in own for own in journals), sum(own[-1:] == ["new"] for own in rules)
    is_stored = fleet.has_stored_new_rule(name)
    if not mechanism.fault:
        result = PASSED if is_stored and keeping == len(journals) and not done.returncode else FALSE_ALARM
    else:
        result = SPREAD if keeping or is_stored else STOPPED if harmed <= 1 else WENT_BACK
        result = UNREPORTED if mechanism.is_release and result == STOPPED and not done.returncode else result
    requests = (one for site in fleets.SITES for one in list(fleet.requests[name, site]))
    return {
        "name": name,
        "writer": "`apply`" if mechanism.is_release else "`client.put`" if mechanism.is_generated else "`kv apply`",
        "exit_code": done.returncode,
        "command_s": round(command_s),
        "reached": sum("new" in own for own in rules),
        "harmed": harmed,
        "keeping": keeping,
        "failed_requests": sum(at > began_at and not is_correct for at, is_correct in requests),
        "result": result,
        "output": done.stdout + done.stderr,
    }


def run_system(options):
    """Play some mechanisms in one system, and leave their rows in its folder."""
    network.restart_in_own_namespaces()
    names, rows = options.names, []
    fleet = fleets.Fleet(options.program, options.system, names, verbose=options.verbose)
    try:
        fleet.start()
        if mechanisms.ALL[names[0]].system != "programs":
            for name in names:
                if rows:
                    fleet.repair(rows[-1]["name"])
                rows.append(play(fleet, name))
        else:
            with concurrent.futures.ThreadPoolExecutor(len(names)) as pool:
                rows.extend(pool.map(lambda name: play(fleet, name), names))
    except chains.SetupError as error:
        print(f"a step could not be carried out: {error}")
    (options.system / "rows.json").write_text(json.dumps(rows), encoding="utf-8")


def run_systems(options, root):
    """Return the rows of all systems, in the order of the names."""
    groups = {
        root / label: [name for name in options.names if mechanisms.ALL[name].system == label]
        for label in ("programs", "machines", "releases")
    }
    command = [sys.executable, "-m", __package__, "--program", options.program, *["--verbose"] * options.verbose]
    children = []
    for folder, names in groups.items():
        if names:
            folder.mkdir()
            children.append(subprocess.Popen([*command, "--system", folder, *names]))
    for child in children:
        child.wait()
    rows = (row for path in root.glob("*/rows.json") for row in json.loads(path.read_text(encoding="utf-8")))
    return sorted(rows, key=lambda row: options.names.index(row["name"]))


def parse_options():
    parser = argparse.ArgumentParser(prog="python -m tests.drill.outages", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", choices=mechanisms.ALL, help="the default is all outages")
    parser.add_argument("--program", type=pathlib.Path, help="the `tiercast`; the default is the checkout's archive")
    parser.add_argument("--expect", type=int, help="how many changes must end well; the default is all")
    parser.add_argument("--report", type=pathlib.Path, help="a file for the rows and the writers' output, as JSON")
    parser.add_argument("--verbose", action="store_true", help="print every command and its output")
    parser.add_argument("--system", type=pathlib.Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    options.names = list(dict.fromkeys(options.names or mechanisms.OUTAGES | mechanisms.RELEASES))
    options.program = (options.program or installation.command()).absolute()
    return options


def main():
    if (options := parse_options()).system:
        return run_system(options)
    root = pathlib.Path(tempfile.mkdtemp(prefix="outages-"))
    rows = run_systems(options, root)
    for cells in (COLUMNS.values(), ["---"] * len(COLUMNS), *([row[key] for key in COLUMNS] for row in rows)):
        print("|", " | ".join(map(str, cells)), "|")
    if options.report:
        options.report.write_text(json.dumps(rows, indent=1), encoding="utf-8")
    good = sum(row["result"] in {STOPPED, PASSED} for row in rows)
    print(f"{good} of {len(options.names)} changes stopped at one site, or passed if they were harmless")
    expected = len(rows) if options.expect is None else options.expect
    if code := 2 if len(rows) < len(options.names) else int(good < expected):
        print(f"the logs are in {root}")
    else:
        shutil.rmtree(root)
    return code


if __name__ == "__main__":
    sys.exit(main())
