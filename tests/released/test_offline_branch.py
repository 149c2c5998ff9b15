"""A system of a release is upgraded while a branch is offline.

Every server has its own installation, but each version is compiled to bytecode only once. The tests of the installer
cover that step.
"""

import contextlib
import datetime as dt
import fcntl
import itertools
import shutil
import subprocess
import sys
import tempfile
import time

import pytest

from nodeagent.servershell.upgrades import upgrade
from tests.released import check_0_1, releases, system
from tests.support import installation, release_builds
from tiercast_core import program
from tiercast_core.propagation.protocol import versions

pytestmark = pytest.mark.timeout(1800)

ADDRESSES = {
    "c1": "127.0.71.1",
    "c2": "127.0.71.2",
    "c3": "127.0.71.3",
    "a1": "127.0.72.1",
    "a2": "127.0.72.2",
    "b1": "127.0.73.1",
    "d1": "127.0.74.1",
}
UPGRADE_POLL_S = 3.0
"""Each poll costs a command, while the servers need the processor for their installations."""
NEW_KEY = (
    (
        "tiercast_core/document/model.py",
        "\n    publish: Annotated[",
        "\n    example: bool = False\n    publish: Annotated[",
    ),
    (
        "tiercast_core/features.py",
        "IN_DOCUMENTS: Final[tuple[Feature, ...]] = (",
        'IN_DOCUMENTS = (*keys(max(RELEASES), "Keys.example"),',
    ),
)
"""The edits that give the new version a key of its own, so that the test does not depend on what it really adds."""
DOCUMENT = """schema: tiercast/2
sites:
  north:
    servers:
      a1: {address: 127.0.72.1, roles: [ic1, shop1]}
      a2: {address: 127.0.72.2, roles: [shop2]}
roles:
  ic1: {type: ic}
  shop1: {type: process, params: {command: [sh, -c, "echo WORD >> lives; exec sleep 9999"]}}
  shop2: {type: process, params: {command: [sh, -c, "echo WORD >> lives; exec sleep 9999"]}}
"""
MEMBERS = """  central:
    servers:
      c1: {address: 127.0.71.1, roles: [coordinator, web]}
      c2: {address: 127.0.71.2, roles: [coordinator, web]}
      c3: {address: 127.0.71.3, roles: [coordinator, web]}
roles:
"""
WRITER = """
import itertools, time, tiercast
client = tiercast.Client(retry=120)
for number in itertools.count():
    client.put(f"steady/{number}", "written")
    print(number, flush=True)
    time.sleep(0.2)
"""
APPLICATIONS = """schema: tiercast/2
sites:
  north:
    window: "SITE_WINDOW"
    servers:
      a1: {address: 127.0.72.1, roles: [ic1, shop-a1, signs-a1]}
  south:
    window: "SITE_WINDOW"
    servers:
      b1: {address: 127.0.73.1, roles: [shop-b1, signs-b1]}
  west:
    window: "WEST_WINDOW"
    servers:
      d1: {address: 127.0.74.1, roles: [signs-d1]}
applications:
  shop:
    window: "SHOP_WINDOW"
    templates:
      shop: {type: process, params: {command: [sh, -c, "echo start >> lives; exec sleep 9999"]}}
  signs:
    templates:
      signs: {type: process, params: {command: [sh, -c, "echo start >> lives; exec sleep 9999"]}}
roles:
  ic1: {type: ic}
  shop-a1: {like: shop}
  shop-b1: {like: shop}
  signs-a1: {like: signs}
  signs-b1: {like: signs}
  signs-d1: {like: signs, params: {command: [sh, -c, "echo first >> lives; exec sleep 9999"]}}
"""


def build_archive(directory):
    """Build the new version, with an installer that links to the bytecode in `directory` instead of compiling."""
    library, bytecode = directory / "files" / "lib", directory / "bytecode"
    linking = f'  _run("cp", "-rl", {f"{bytecode}/."!r}, scratch / "release" / "lib")'
    shared_bytecode = ("../../install.py", "  _compile_bytecode(scratch, folder, release)", linking)
    path = release_builds.Builder(directory).build(program.VERSION, *NEW_KEY, shared_bytecode)
    compiler = [release_builds.PYTHON, "-I", "-m", "compileall", "-qq", "--invalidation-mode", "checked-hash"]
    subprocess.run([*compiler, library], check=True)
    for cache in library.rglob("__pycache__"):
        shutil.copytree(cache, bytecode / cache.relative_to(library))
    return path


@pytest.fixture(scope="module")
def archive(tmp_path_factory, worker_id):
    """The first worker that needs the archive builds it for all workers."""
    base = tmp_path_factory.getbasetemp()
    shared = base if worker_id == "master" else base.parent
    link = shared / "new-version.tar.zst"
    with (shared / "new-version.lock").open("wb") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not link.exists():
            link.symlink_to(build_archive(tmp_path_factory.mktemp("dist")))
    return link.resolve()


def install(running, earlier, servers):
    """Install a release once, and give each server a copy. A path to the original would fail after this call."""
    with tempfile.TemporaryDirectory(dir=running.root) as original:
        installer = [release_builds.PYTHON, earlier, "--prefix", original, "--dir", original]
        subprocess.run(installer, check=True, capture_output=True)
        for server in servers:
            prefix = running.root / f"opt-{server}"
            subprocess.run(["cp", "-a", original, prefix], check=True)
            (command,) = prefix.glob("versions/*/bin/tiercast")
            command.write_text(command.read_text(encoding="utf-8").replace(original, str(prefix)), encoding="utf-8")
            running.programs[server] = str(prefix / "bin" / "tiercast")


def start(running, server, *setup):
    """Set a server up with a command of its release, and start it."""
    assert running.background("setup", server, "server", *setup, "--dir", running.directory(server)).wait() == 0
    running.start(server, ADDRESSES[server])


def apply(running, text, *options):
    (running.root / "system.yaml").write_text(text, encoding="utf-8")
    return running.do("apply", "system.yaml", "--yes", "--wait", "none", *options)


def set_up(running, earlier, document, servers):
    install(running, earlier, ("c1", *servers))
    start(running, "c1", "init", "--name", "c1", "--address", ADDRESSES["c1"])
    check_0_1.log_in_within(lambda: running.do("login", "ada", "--password-stdin", given="the first login\n"))
    apply(running, document)
    system.until(lambda: running.ask("status", codes=check_0_1.SETTLED)["rollout"]["ready"], "c1 is ready")
    for name in servers:
        token = running.ask("token", "create", "--server", name)
        start(running, name, "join", token["line"], "--at", token["at"][0], "--local-address", ADDRESSES[name])
    running.converged()


def lives(running, number):
    return (running.directory(f"a{number}") / f"state/shop{number}/lives").read_text(encoding="utf-8").split()


def wait_for_upgrade(running, server):
    def is_current():
        rows = running.ask("upgrade", "status", "--all", codes=check_0_1.SETTLED)["servers"]
        row = next(one for one in rows if one["server"] == server)
        if (row["state"], row["version"]) != ("current", program.VERSION):
            raise system.WrongError(f"{row}; {system.problems(running.root)}")
        return True

    system.until(is_current, f"{server} runs the new version", 300, UPGRADE_POLL_S)


def test_a_branch_that_cannot_read_the_document_upgrades_itself(archive, tmp_path_factory):
    earlier, root = release_builds.released(releases.PREVIOUS), tmp_path_factory.mktemp("s")
    with system.System(str(installation.command()), root) as running:
        set_up(running, earlier, DOCUMENT.replace("WORD", "old"), ("a1", "a2"))
        running.kill("a1", "a2")

        running.do("upgrade", archive, "--yes", "--stage-time", "1s", "--wait", "none")
        wait_for_upgrade(running, "c1")
        system.until(
            lambda: not running.ask("upgrade", "status", codes=check_0_1.SETTLED)["revision"],
            "the upgrade is active",
        )
        changed = DOCUMENT.replace("WORD", "old", 1).replace("WORD", "new") + "keys: {example: true}\n"
        system.until(lambda: apply(running, changed), "the key is applied")

        # The first server is behind its own old relay, and the second one behind the upgraded relay.
        for name in ("a1", "a2"):
            running.start(name, ADDRESSES[name])
            wait_for_upgrade(running, name)
        system.until(lambda: lives(running, 2)[-1] == "new", "the changed shop restarts")
        assert (lives(running, 1), lives(running, 2)) == (["old", "old"], ["old", "old", "new"])

        # The worker process of the unchanged shop cannot read the key either.
        words = ("server", "refresh", "--all", "--dir", running.directory("a1"))
        assert running.background("refresh", "a1", *words).wait() == 0
        running.converged()


def test_a_branch_with_a_release_that_is_too_old_keeps_its_programs_and_returns_by_hand(archive, tmp_path_factory):
    too_old, root = release_builds.released(release_builds.TOO_OLD), tmp_path_factory.mktemp("s")
    with system.System(str(installation.command()), root) as running:
        running.programs[""] = str(root / "opt-c1" / "bin" / "tiercast")
        set_up(running, too_old, DOCUMENT.replace("WORD", "old"), ("a1", "a2"))
        running.do("upgrade", too_old, "--yes", "--stage-time", "1s", within_s=300)  # the revision names the release
        running.converged()
        running.stop("c1")
        running.programs["c1"] = running.programs[""] = str(installation.command())
        running.start("c1", ADDRESSES["c1"])

        def names_the_steps():
            found = running.ask("status", codes=range(10))["problems"]
            causes = [one["cause"] for one in found if one["severity"] == "critical"]
            return any(f"Tiercast {release_builds.TOO_OLD}" in one and versions.BY_HAND in one for one in causes)

        system.until(names_the_steps, "the status names the version and the steps", 180)
        assert (lives(running, 1), lives(running, 2)) == (["old"], ["old"])
        assert running.own("a1")["level"] == running.own("a2")["level"] == "ready"

        for name in ("a1", "a2"):
            running.stop(name)
            options = ("--prefix", root / f"opt-{name}", "--dir", running.directory(name))
            subprocess.run([release_builds.PYTHON, archive, *options], check=True, capture_output=True)
            running.start(name, ADDRESSES[name])
        running.converged()
        time.sleep(upgrade.TURN_S + 5)  # by then, a server would have returned to the release of its revision
        assert {one["program"] for one in running.ask("servers")} == {program.VERSION}
        assert (lives(running, 1), lives(running, 2)) == (["old", "old"], ["old", "old"])
        running.converged()


def upgrade_to(running, archive, **expected):
    return running.do("upgrade", archive, "--yes", "--stage-time", "1s", "--timeout", "15m", within_s=960, **expected)


def list_versions(running):
    return {one["program"] for one in running.ask("servers")}


@pytest.mark.extended
def test_a_worker_that_is_too_old_stops_the_upgrade_until_a_refresh(archive, tmp_path_factory):
    too_old, root = release_builds.released(release_builds.TOO_OLD), tmp_path_factory.mktemp("s")
    with system.System(str(installation.command()), root) as running:
        running.programs[""] = str(root / "opt-c1" / "bin" / "tiercast")
        set_up(running, too_old, DOCUMENT.replace("WORD", "old"), ("a1", "a2"))
        upgrade_to(running, release_builds.released(releases.PREVIOUS))
        running.programs[""] = str(installation.command())

        assert "`tiercast upgrade refresh`" in str(upgrade_to(running, archive, codes=(5,)))
        running.do("upgrade", "rollback", "--yes", within_s=300)
        running.converged()
        assert list_versions(running) == {releases.PREVIOUS.version}
        assert (lives(running, 1), lives(running, 2)) == (["old"], ["old"])

        running.do("upgrade", "refresh", "--yes", within_s=300)
        for server in ("a1", "a2"):
            wait_for_old_workers(running, server, [])
        upgrade_to(running, archive)
        assert list_versions(running) == {program.VERSION}
        assert (lives(running, 1), lives(running, 2)) == (["old", "old"], ["old", "old"])


@contextlib.contextmanager
def steady_writer(running):
    """Write keys during the block. No write may fail, and every acknowledged one must be there afterwards."""
    writer, log = running.spawn("writer", sys.executable, "-c", WRITER), running.root / "logs/writer.log"
    try:
        system.until(log.read_text, "the writer has begun")
        yield
        before = log.read_text()
        system.until(lambda: log.read_text() != before, "the writer goes on")
        assert writer.poll() is None, log.read_text()[-2000:]
    finally:
        writer.kill()
        writer.wait()
    acknowledged = {f"/kv/steady/{line}" for line in log.read_text().splitlines() if line.isdecimal()}
    assert acknowledged <= {one["key"] for one in running.ask("kv", "get", "steady/", "--prefix")["items"]}
    print(f"{len(acknowledged)} writes were acknowledged")


@pytest.mark.extended
def test_three_members_and_a_branch_upgrade_and_go_back_under_a_steady_writer(archive, tmp_path_factory):
    earlier, root = release_builds.released(releases.PREVIOUS), tmp_path_factory.mktemp("s")
    document = DOCUMENT.replace("WORD", "old").replace("\nroles:\n", f"\n{MEMBERS}")
    with system.System(str(installation.command()), root) as running:
        set_up(
            running,
            earlier,
            document.replace("[coordinator, web]", "[]").replace("[]", "[coordinator, web]", 1),
            ("c2", "c3", "a1", "a2"),
        )
        apply(running, document)
        system.until(lambda: running.ask("migration")["state"] == "done", "the store has three members", 300)
        running.converged()
        with steady_writer(running):
            upgrade_to(running, archive)
            assert list_versions(running) == {program.VERSION}
            running.do("check-downgrade")
            running.do("upgrade", "rollback", "--yes", "--timeout", "15m", within_s=960)
            assert list_versions(running) == {releases.PREVIOUS.version}
        assert (lives(running, 1), lives(running, 2)) == (["old"], ["old"])


def window(opens_in_h):
    """Return a window of four hours in UTC."""
    opens = dt.datetime.now(dt.UTC) + dt.timedelta(hours=opens_in_h)
    return f"{opens:%H:%M}-{opens + dt.timedelta(hours=4):%H:%M}"


def wait_for_old_workers(running, server, expected):
    def are_listed():
        rows = running.ask("upgrade", "status", "--all", codes=check_0_1.SETTLED)["servers"]
        row = next(one for one in rows if one["server"] == server)
        if [name.partition("-")[0] for name in row["old_workers"]] != expected:
            raise system.WrongError(f"{row}; {system.problems(running.root)}")
        return True

    system.until(are_listed, f"{server} has the old worker processes {expected}", 300, UPGRADE_POLL_S)


def wait_for_starts(running, server, expected):
    """Wait until the shop and the signs of a server have started exactly this often."""
    files = [running.directory(server) / f"state/{name}-{server}/lives" for name in ("shop", "signs")]
    system.until(
        lambda: [len(file.read_text(encoding="utf-8").split()) for file in files] == expected,
        f"the programs of {server} have started {expected} times",
    )


def wait_for_signs(running, expected):
    """Wait until the signs of d1 have started exactly these versions, each possibly several times in a row."""
    file = running.directory("d1") / "state/signs-d1/lives"
    system.until(
        lambda: [word for word, _ in itertools.groupby(file.read_text(encoding="utf-8").split())] == expected,
        f"the signs of d1 have started {expected}",
    )


def upgrade_with_owed_fix(running, document):
    """d1 is offline with the previous release while a release with a closed window follows an urgent fix."""
    apply(running, document.replace("first", "fix"), "--urgent")
    apply(running, document.replace("first", "later"))
    running.start("d1", ADDRESSES["d1"])
    wait_for_upgrade(running, "d1")
    wait_for_signs(running, ["first", "fix"])


def test_an_upgrade_replaces_all_old_workers_in_their_windows(archive, tmp_path_factory):
    earlier, root = release_builds.released(releases.PREVIOUS), tmp_path_factory.mktemp("s")
    open_now, closed = window(-2), window(8)
    document = APPLICATIONS.replace("SHOP_WINDOW", open_now).replace("WEST_WINDOW", closed)
    with system.System(str(installation.command()), root) as running:
        set_up(running, earlier, document.replace("SITE_WINDOW", closed), ("a1", "b1", "d1"))
        for server in ("b1", "d1"):
            running.detach(server)  # its programs keep running

        words = ("upgrade", archive, "--refresh", "--now", "--yes")
        running.do(*words, within_s=900)
        wait_for_old_workers(running, "a1", ["signs"])
        running.start("b1", ADDRESSES["b1"])
        wait_for_upgrade(running, "b1")
        wait_for_old_workers(running, "b1", ["signs"])
        for server in ("a1", "b1"):
            wait_for_starts(running, server, [2, 1])

        document = document.replace("SITE_WINDOW", open_now)
        apply(running, document)
        for server in ("c1", "a1", "b1"):
            wait_for_old_workers(running, server, [])

        upgrade_with_owed_fix(running, document)
        apply(running, document.replace(closed, open_now).replace("first", "later"))
        wait_for_signs(running, ["first", "fix", "later"])
        wait_for_old_workers(running, "d1", [])
        running.converged()
        for server in ("a1", "b1"):
            wait_for_starts(running, server, [2, 2])
