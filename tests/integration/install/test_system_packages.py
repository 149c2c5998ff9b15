"""The deb and the rpm install a system under real systemd, and never switch or delete a server."""

import pathlib
import platform
import re
import subprocess

import pytest

from distribution import system_packages
from tests.released import releases
from tests.support import installation, release_builds, systemd_machines
from tests.support.systemd_machines import wait
from tiercast_core import program

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.packaging, pytest.mark.timeout(900)]

ADDRESS, BRANCH = "10.1.0.11", "10.2.0.21"
OLD, NEW = releases.PREVIOUS.version, program.VERSION
SYSTEM = f"""schema: tiercast/2
sites: {{central: {{servers: {{hq: {{address: {ADDRESS}, roles: [shop]}}}}}}}}
roles: {{shop: {{type: process, params: {{user: nobody, command: [sleep, "987654"]}}}}}}
"""
SHOP = "pgrep -fx 'sleep 987654'"
IDENTITY = "sha256sum /var/lib/tiercast/identity/*.key"
COMMANDS = {
    "deb": ("apt-get install --yes --allow-downgrades ./", "apt-get remove --yes tiercast", "dpkg --verify tiercast"),
    # The machine's own packages are not in rpm's database.
    "rpm": ("rpm --upgrade --oldpackage --nodeps ", "rpm --erase tiercast", "rpm --verify --nodeps tiercast"),
}


def build(kind, archive, directory):
    return system_packages.FORMATS[kind][1](archive, platform.machine(), directory)


@pytest.fixture(scope="module")
def deb(tmp_path_factory):
    return build("deb", installation.archive(), tmp_path_factory.mktemp("deb"))


def test_lintian_finds_no_error_in_the_deb(deb):
    done = subprocess.run(["lintian", "--fail-on=error", deb], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_rpm_owns_only_the_archive_and_the_command(tmp_path):
    rpm = build("rpm", archive := installation.archive(), tmp_path)
    files = subprocess.check_output(["rpm", f"--dbpath={tmp_path}", "--query", "--list", "--package", rpm], text=True)
    assert files.split() == ["/usr/bin/tiercast", "/usr/share/tiercast", f"/usr/share/tiercast/{archive.name}"]


def read_version(machine):
    return machine.run("tiercast --version").split()[1]


@pytest.mark.parametrize("kind", ["deb", pytest.param("rpm", marks=pytest.mark.extended)])
def test_a_server_is_installed_upgraded_removed_and_reinstalled_with_the_same_identity(kind, tmp_path):
    install, remove, verify = COMMANDS[kind]
    archives = (release_builds.released(releases.PREVIOUS, None), installation.archive())
    old, new = (build(kind, archive, tmp_path) for archive in archives)
    with systemd_machines.Machine(tmp_path, "hq", has_packages=True) as machine:
        machine.receive(old)
        machine.receive(new)
        machine.run(f"ip address add {ADDRESS} dev lo; {install}{old.name}")
        machine.run(f"tiercast server init --now --address {ADDRESS}")
        machine.run("cat > system.yaml; tiercast apply system.yaml --yes; tiercast kv put colour green", SYSTEM)
        shop, identity = machine.run(SHOP), machine.run(IDENTITY)

        (upgrade,) = re.findall(r"tiercast upgrade \S+", machine.run(install + new.name))
        assert (read_version(machine), machine.run("cat /opt/tiercast/installed")) == (OLD, OLD)
        machine.run(f"{upgrade} --stage-time 2s --yes --timeout 10m")
        wait("the upgrade has ended", lambda: "trial" not in machine.run("cat /opt/tiercast/state.json"))
        machine.run(install + old.name)
        assert (read_version(machine), machine.run(SHOP), machine.run(verify)) == (NEW, shop, "")

        machine.run(f"touch /opt/tiercast/site-packages/own.py; {remove}")
        assert not machine.succeeds(f"{SHOP} || command -v tiercast")
        wait("no process of Tiercast is left", lambda: not machine.succeeds("pgrep -f /opt/[t]iercast"))
        assert machine.run("ls /opt/tiercast").split() == ["removed", "site-packages"]
        machine.run(install + new.name)
        wait("the shop runs", lambda: machine.succeeds(SHOP))
        wait("the key is back", lambda: machine.attempt("tiercast kv get colour").stdout.strip() == "green")
        assert (machine.run(IDENTITY), machine.run("systemctl is-enabled tiercast")) == (identity, "enabled\n")

        if kind == "deb":
            machine.run("rm /opt/tiercast/site-packages/own.py; apt-get purge --yes tiercast")
            assert machine.run("find /opt /usr/local/bin /etc/systemd/system -name '*tiercast*'") == ""
            assert machine.run(IDENTITY) == identity


@pytest.mark.extended
def test_another_version_replaces_a_command_but_does_not_start_a_removed_server(deb, tmp_path):
    install, remove, _ = COMMANDS["deb"]
    old = build("deb", release_builds.released(releases.PREVIOUS, None), tmp_path)
    with systemd_machines.Machine(tmp_path, "hq", has_packages=True) as machine:
        machine.receive(old)
        machine.receive(deb)
        machine.run(f"{install}{deb.name}; {install}{old.name}")
        assert (read_version(machine), machine.run("ls /opt/tiercast/versions")) == (OLD, f"{OLD}\n")
        machine.run(f"ip address add {ADDRESS} dev lo; tiercast server init --now --address {ADDRESS}; {remove}")
        (start,) = re.findall(r"systemctl enable --now \S+", machine.run(install + deb.name))
        assert not machine.succeeds("systemctl is-active tiercast || systemctl is-enabled tiercast")
        machine.run(start)
        wait("the coordinator responds", lambda: machine.succeeds("tiercast kv put colour green"))


@pytest.mark.extended
def test_the_ansible_example_joins_a_server_and_its_second_run_changes_nothing(deb, tmp_path):
    with (
        systemd_machines.Machine(tmp_path, "hq", has_packages=True) as machine,
        systemd_machines.Machine(tmp_path, "n1", has_packages=True) as n1,
    ):
        machine.connect(ADDRESS, n1, BRANCH)
        machine.receive(deb)
        machine.run(f"apt-get install --yes ./{deb.name}; tiercast server init --now --address {ADDRESS}")
        # The branch is its own control machine, so it needs the administrator's context.
        n1.run("umask 077; cat > contexts.yaml", machine.run("cat .config/tiercast/contexts.yaml"))
        n1.receive(deb)
        n1.receive(pathlib.Path(release_builds.CHECKOUT, "examples/ansible/join.yaml"))
        variables = "LC_ALL=C.UTF-8 TIERCAST_CONTEXT_FILE=$HOME/contexts.yaml"
        play = f"{variables} ansible-playbook -i n1, -c local join.yaml -e package=$HOME/{deb.name}"
        assert [re.findall(r"changed=(\d+)", n1.run(play)) for _ in range(2)] == [["5"], ["0"]]
        assert n1.run("systemctl is-active tiercast") == "active\n"
        wait("the coordinator lists the server", lambda: "n1" in machine.run("tiercast servers"))
