"""The steps that check the fixtures of 0.3.0. Each has a head office of one server and a branch of two, which starts
first.

`branch` holds secrets, artifacts, published keys, runs of jobs, a standby group after a switchover and a saved plan. In
`window` the branch waits for its maintenance window. In `bundle` it has imported one bundle, and a second one has not
been imported yet. The programs of the branch append what they were started with to the file `lives`.
"""

import subprocess
import time

from tests.released import check_0_1, check_0_2, fixture, system

BRANCH = ("b001-a", "b001-b")
DAY_S = 86400
MARGIN_S = 600


def new_lives(check: fixture.Check, role: str) -> list[str]:
    (file,) = check.system.root.glob(f"*/state/{role}/lives")
    return file.read_text(encoding="utf-8").splitlines()[len(check.manifest["lives"][role]) :]


def _shops_start(check: fixture.Check, words: str = "") -> None:
    """Wait until both shops have started with `words`, or else exactly as they last did."""
    for role in ("b001-shop1", "b001-shop2"):
        wanted = words or check.manifest["lives"][role][-1]
        system.until(lambda r=role, w=wanted: w in "".join(new_lives(check, r)[-1:]), f"{role} starts with {wanted}")
        check.compared += 1


def avoid_window(check: fixture.Check, period_s: int) -> None:
    """If the fixture's window is open or about to open, set the system's clock to after the window."""
    opens = check.manifest.get("opens")
    if opens is not None and (time.time() - opens + MARGIN_S) % period_s < 2 * MARGIN_S:
        library = subprocess.check_output(["faketime", "now", "printenv", "LD_PRELOAD"], text=True).strip()
        # With libfaketime 0.9.10, `time.sleep` fails unless the monotonic clock is shifted too.
        shifted = {"LD_PRELOAD": library, "FAKETIME": f"+{2 * MARGIN_S}", "FAKETIME_DONT_FAKE_MONOTONIC": "0"}
        check.system.environment |= shifted


def offline(check: fixture.Check) -> None:
    """The branch starts from its own copies of the document, the secrets, the artifacts and the keys."""
    running, manifest = check.system, check.manifest
    avoid_window(check, DAY_S)
    for name in BRANCH:
        running.start(name, manifest["servers"][name])
    _shops_start(check)
    system.until(lambda: "active" in "".join(new_lives(check, manifest["active"])), "the same instance is active")
    for name in BRANCH:
        local = ("kv", "get", "--local", "--prefix", "--dir", running.directory(name))
        items = [item for prefix in ("flags/", "sites/b001/") for item in running.ask(*local, prefix)["items"]]
        check.same(manifest["local_keys"], items, f"published keys of {name}")


def head_office(check: fixture.Check) -> None:
    """The coordinator starts, and compiles the source as before."""
    running, manifest = check.system, check.manifest
    running.start("c1", manifest["servers"]["c1"])
    check_0_1.log_in_within(lambda: check_0_1.log_in(running, manifest["logins"]["ada"]))
    check_0_1.documents(check)
    (running.root / "source.yaml").write_text(running.do("show", "2", "--document").out, encoding="utf-8")
    check.same(manifest["compiled"], running.ask("compile", "source.yaml"), "compiled document")


def contents(check: fixture.Check) -> None:
    """The coordinator has every version of the secrets, and the artifacts file by file."""
    running, manifest = check.system, check.manifest
    running.converged(check.found["version"][1])
    for name, values in manifest["secrets"].items():
        stored = [running.do("secret", "get", name, "--version", n + 1).out for n in range(len(values))]
        check.same(values, stored, f"secret {name}")
    artifacts(check)


def artifacts(check: fixture.Check) -> None:
    running = check.system
    for name, files in check.manifest["artifacts"].items():
        folder = running.root / f"artifact-{check.compared}"
        running.do("artifact", "get", name, "-o", folder)
        digests = {path: entry[0] for path, entry in files.items() if isinstance(entry, list)}
        check.same(digests, {path: fixture.sha256((folder / path).read_bytes()) for path in digests}, name)


def saved_plan(check: fixture.Check) -> None:
    check.system.do("apply", "files/change.plan", "-y")
    _shops_start(check, "planned,")


def window(check: fixture.Check) -> None:
    """The branch keeps waiting after it has connected, until the operator ends the wait."""
    running = check.system
    system.until(lambda: all(one["linked"] for one in running.ask("servers")), "the branch is connected")
    system.until(lambda: running.ask("servers")[0]["sync"] == "held", "the branch waits")
    _shops_start(check)
    running.do("rollout", "resume", "--now", codes=check_0_2.IN_PROGRESS)
    _shops_start(check, "new, release 2")


def bundle(check: fixture.Check) -> None:
    """The second bundle is imported without a coordinator, after which the first one is too old."""
    running = check.system
    place = ("--dir", running.directory(BRANCH[0]))
    running.do("server", "import", "files/second.bundle", *place)
    _shops_start(check, "second-password")
    again = running.run("server", "import", "files/first.bundle", "--receipt", "late", *place)
    check.same(4, again.code, "exit code for the older bundle")


def receipt(check: fixture.Check) -> None:
    check.system.do("bundle", "receipt", "files/second.bundle.receipt", codes=check_0_2.IN_PROGRESS)


_STEPS = {
    "branch": (head_office, contents, check_0_2.history, check_0_1.keys, saved_plan),
    "window": (head_office, window),
    "bundle": (bundle, head_office, receipt),
}


def parts(name: str, more: fixture.Part) -> tuple[fixture.Part, ...]:
    """Return the steps for one fixture, in order."""
    return (offline, *_STEPS[name], more, check_0_1.end)
