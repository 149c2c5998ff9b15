"""Runs the commands of docs/how-to/run-a-cluster.md on three machines that were set up without a document.
`test_three_machines.py` replaces a member.
"""

import contextlib
import json
import re
import shlex
import shutil
import subprocess

import pytest

from bench.demo import addresses, cluster
from tests.released import releases
from tests.support import conditions, installation, release_builds, steady_client, store_network, store_page
from tiercast_core import program

pytestmark = [
    pytest.mark.story,
    pytest.mark.integration,
    pytest.mark.root,
    pytest.mark.extended,
    pytest.mark.timeout(1800),
]

MEMBERS, SPARE = ("c1", "c2", "c3"), "spare"
WITHIN_S = 600.0
REFUSED = 4
ARCHIVE = ("hq.tcb", "--passphrase-file", "passphrase.txt")


class Machines:
    def __init__(self, network, world):
        self.network, self.world = network, world
        world.inside = dict(network.inside())
        self._tokens, self.meanings, self.launchers = [], {}, {}

    def run(self, machine, *words, variables=()):
        self.world.inside[""] = (*self.world.inside[machine], "env", *variables)
        with self._installed_on(machine):
            return self.world.run(*words)

    @contextlib.contextmanager
    def _installed_on(self, machine):
        with pytest.MonkeyPatch.context() as patch:
            if machine in self.launchers:
                patch.setattr(cluster, "command", lambda: str(self.launchers[machine]))
            yield

    def must(self, machine, *words, variables=()):
        ran = self.run(machine, *words, variables=variables)
        assert ran.code == 0, ran
        return ran

    def wait_for(self, text, *words):
        conditions.until(lambda: text in self.run(SPARE, *words).out, lambda: str(self.run(SPARE, *words)), WITHIN_S)

    def type(self, line):
        """Run a line of the page. The machines have no systemd, no terminal and no default directory."""
        for word, meaning in self.meanings.items():
            line = line.replace(word, meaning)
        line = re.sub(r"10\.1\.0\.1(\d)", lambda match: self.network.hosts[f"c{match[1]}"], line)
        machine, variables, command = re.fullmatch(r"(?:(\w+)\$)? *(\w+=\S+)? *tiercast (.*?) *(?:#.*)?", line).groups(
            ""
        )
        words = [self._tokens.pop(0) if word == "TOKEN" else word for word in shlex.split(command) if word != "--now"]
        if words[:2] == ["server", "run"]:
            self.world.start(machine if machine in MEMBERS else "copy")
            return None
        words += ["--dir", str(self.world.directory(machine))] if machine in MEMBERS else []
        asks = {"apply", "upgrade", "recover", "expel"}.intersection(words[:2]) and "status" not in words
        words += ["--yes"] if asks else []
        ran = self.must(machine or SPARE, *words, variables=variables.split())
        self._tokens += re.findall(r"tc1\.\S+", ran.out)
        if words[:2] == ["server", "stop"]:
            assert self.world.shells.pop(machine if machine in MEMBERS else "copy").wait(WITHIN_S) == 0
        if "--now" in command:
            self.start(machine)
        return ran

    def start(self, machine):
        with self._installed_on(machine):
            self.world.start(machine)

    def with_client(self):
        return steady_client.running(self.world, SPARE, WITHIN_S)

    def type_block(self, holding):
        return [self.type(line) for line in _block(holding)]

    def install(self, machine, archive):
        prefix = self.world.root / f"{machine}.opt"
        command = [release_builds.PYTHON, archive, "--prefix", prefix, "--dir", self.world.directory(machine)]
        ran = subprocess.run([*self.world.inside[machine], *command], check=False, capture_output=True, text=True)
        assert ran.returncode == 0, ran
        self.launchers[machine] = prefix / "bin" / "tiercast"


def _block(holding):
    blocks = (store_page.PAGES / "run-a-cluster.md").read_text().split("```")[1::2]
    (block,) = [one for one in blocks if holding in one]
    return block.strip("\n").splitlines()


@contextlib.contextmanager
def empty_machines():
    with store_network.Network([*MEMBERS, SPARE]) as network:
        places = {name: addresses.ServerAddress(name, "central", network.hosts[name]) for name in MEMBERS}
        places["copy"] = addresses.ServerAddress("copy", "central", network.hosts[SPARE])
        with cluster.World(places, WITHIN_S) as world:
            machines = Machines(network, world)
            world.inside["copy"] = world.inside[SPARE]
            try:
                yield machines
            finally:
                world.cut_power(list(world.shells))


@pytest.fixture(scope="module")
def machines():
    with empty_machines() as machines:
        machines.type("c1$ tiercast server init --name c1 --address 10.1.0.11 --now")
        machines.wait_for("converged: 1/1", "status")
        with machines.with_client():
            machines.type_block("# grow")
        yield machines


def test_the_cluster_shrinks_and_grows_again_without_disturbing_a_client(machines):
    with machines.with_client():
        (shrunk,) = machines.type_block("# shrink")
        assert "(1/1 server ready)" in shrunk.out
        machines.wait_for("converged: 1/1", "status")
        machines.type("tiercast apply --add-coordinators c2=10.1.0.12,c3=10.1.0.13")
    machines.wait_for("converged: 3/3", "status")


def test_a_member_whose_store_is_deleted_is_reported_and_rebuilt(machines):
    def has_caught_up():
        shown = [machines.type(f"{name}$ tiercast store status").out for name in MEMBERS]
        return not re.search("alarm|outdated disk", "".join(shown))

    with machines.with_client():
        shutil.rmtree(machines.world.directory("c3") / "store")
        machines.wait_for("tiercast store rejoin", "status")
        machines.type("c3$ tiercast server stop")
        machines.type_block("store rejoin")
        machines.start("c3")
        machines.wait_for("converged: 3/3", "status")
    conditions.until(has_caught_up, "c3 has caught up", WITHIN_S)


def test_a_renewed_token_expires_later(machines):
    def newest():
        tokens = json.loads(machines.must(SPARE, "admin", "token", "list", "-o", "json").out)["tokens"]
        return max(tokens, key=lambda token: token["expires"] if token["name"] == "shop" else 0)

    machines.must(SPARE, "admin", "add", "shop", "--role", "viewer", "--no-password")
    secret = machines.must(SPARE, "admin", "token", "create", "shop").out.strip()
    before = newest()
    machines.meanings = {"renew ID": f"renew {before['id']}"}
    with machines.with_client():
        machines.type_block("token renew")
    assert newest()["expires"] > before["expires"]
    assert "shop" in machines.must(SPARE, "whoami", variables=[f"TIERCAST_TOKEN={secret}"]).out


def test_the_export_of_a_backup_equals_the_export_of_the_keys(machines):
    (machines.world.root / "passphrase.txt").write_text("a few words for the archive\n")
    for words in (("app/colour", "yesterday"), ("app/empty", ""), ("app/lock", "x", "--ttl", "1h"), ("apple", "1")):
        machines.must(SPARE, "kv", "put", *words)
    _created, exported = machines.type_block("backup export")
    assert exported.out == machines.must(SPARE, "kv", "export", "app/").out
    assert len(exported.out.splitlines()) == 2
    machines.must(SPARE, "kv", "put", "app/colour", "today")


def test_a_restore_is_refused_while_the_cluster_works(machines):
    ran = machines.run(
        SPARE, "server", "restore", *ARCHIVE, "--yes", "--address", machines.network.hosts[SPARE], "--dir", "restored"
    )
    assert ran.code == REFUSED, ran
    assert not (machines.world.root / "restored").exists()


def test_an_isolated_copy_has_the_old_keys_and_leaves_the_cluster_alone(machines):
    _restored, _started, status, keys, _stopped = machines.type_block("--isolated")
    assert "isolated copy" in status.out
    assert "yesterday" in keys.out
    assert machines.must(SPARE, "kv", "get", "app/colour").out.strip() == "today"
    assert machines.network.hosts[SPARE] not in machines.world.context_file.read_text()


def test_the_cluster_returns_to_three_members_after_the_loss_of_two(machines):
    world = machines.world
    world.cut_power(["c2", "c3"])
    for name in MEMBERS[1:]:
        shutil.rmtree(world.directory(name))
    machines.type_block("store recover")
    machines.wait_for("today", "kv", "get", "app/colour")
    with machines.with_client():
        removed, *_ = machines.type_block("--strand")
        assert not re.search("will catch up|waits for", removed.stderr), removed
        machines.type_block("# grow")

    machines.wait_for("converged: 3/3", "status")
    world.cut_power(["c1"])
    machines.wait_for("today", "kv", "get", "app/colour")


def test_a_superseding_restore_stops_the_working_coordinators(machines):
    address = machines.network.hosts[SPARE]
    shutil.rmtree(machines.world.directory("copy"))
    machines.must(SPARE, "backup", "create", "-o", "last.tcb", *ARCHIVE[1:])
    options = ("--supersede", "--yes", "--listen", "1s", "--address", address, "--dir", "copy")
    machines.must(SPARE, "server", "restore", "last.tcb", *ARCHIVE[1:], *options)
    machines.start("copy")
    machines.wait_for("today", "kv", "get", "app/colour", "--server", f"https://{address}:8443")
    for name in MEMBERS[1:]:
        at = ("--server", f"https://{machines.network.hosts[name]}:8443")
        if machines.run(SPARE, "kv", "put", "late", name, *at).code == 0:  # the web role has turned to the new server
            assert machines.must(SPARE, "kv", "get", "late", "--server", f"https://{address}:8443").out.strip() == name


@pytest.fixture(scope="module")
def archives():
    """The archives of the previous release and of the checkout, each with its own Python."""
    if not release_builds.has_wheels():
        pytest.skip("needs `python -m tests.support.release_builds`")
    return release_builds.released(releases.PREVIOUS, None), installation.archive()


def _form_from_archive(machines, archive):
    for name in MEMBERS:
        machines.install(name, archive)
    machines.type("c1$ tiercast server init --name c1 --address 10.1.0.11 --now")
    machines.wait_for("converged: 1/1", "status")
    machines.type_block("# grow")
    machines.wait_for("converged: 3/3", "status")


def _versions(machines):
    return {server["program"] for server in json.loads(machines.must(SPARE, "servers", "-o", "json").out)}


def test_an_upgrade_and_its_rollback_do_not_disturb_a_client(archives, tmp_path):
    old, new = archives
    (env_file := tmp_path / ".env").write_text("DB_HOST=db\nDB_PASSWORD=Xk3vT9qLm2Rw\n")
    with empty_machines() as machines:
        _form_from_archive(machines, old)
        machines.meanings = {"tiercast-VERSION.tar.zst": f"{new} --stage-time 1s"}
        with machines.with_client() as client:
            machines.type_block("tiercast upgrade tiercast-")
            assert _versions(machines) == {program.VERSION}
            machines.must(SPARE, "apply", "--remove-coordinators", "c2,c3", "--dry-run")
            machines.must(SPARE, "kv", "apply", str(env_file), "shop/", "--secrets", "--yes")
            (checked,) = machines.type_block("check-downgrade")
            assert "tiercast upgrade rollback" in checked.out + checked.stderr
            rolled_back, _status = machines.type_block("tiercast upgrade rollback")
            assert "ignores these secrets of folders: shop/DB_PASSWORD" in rolled_back.stderr
            assert _versions(machines) == {releases.PREVIOUS.version}
        print(f"the longest pause was {client.pause_s:.1f} s")


def test_a_cluster_that_was_never_upgraded_is_downgraded_by_hand(archives):
    old, new = archives
    stop, install, start = _block("systemctl start tiercast")
    assert (install.split()[1:3], start) == (["python3", "tiercast-PREVIOUS.tar.zst"], "c3$ systemctl start tiercast")
    with empty_machines() as machines:
        _form_from_archive(machines, new)
        with machines.with_client():
            machines.type_block("check-downgrade")
            for name in MEMBERS:
                machines.type(stop.replace("c3", name))
                machines.install(name, old)
                machines.start(name)
                machines.wait_for("converged: 3/3", "status")
        assert _versions(machines) == {releases.PREVIOUS.version}
