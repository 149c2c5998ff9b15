"""A release is installed as the README says, survives reboots and power cuts, and upgrades its predecessor, under
real systemd.
"""

import json
import pathlib
import platform
import re

import pytest
import trustme

from distribution import system_packages
from nodeagent.installer import install
from tests.released import releases
from tests.support import installation, release_builds, systemd_machines
from tests.support.systemd_machines import wait
from tiercast_core import program

pytestmark = [pytest.mark.integration, pytest.mark.root, pytest.mark.story, pytest.mark.timeout(900)]

HEAD_OFFICE, BRANCH = "10.1.0.11", "10.2.0.21"
MACHINE_PYTHON = pathlib.Path("/usr/bin/python3").resolve()
OLD = releases.PREVIOUS.version
SLEEPER = f"""schema: tiercast/2
sites: {{central: {{servers: {{old: {{address: {HEAD_OFFICE}, roles: [shop]}}}}}}}}
roles: {{shop: {{type: process, params: {{user: nobody, command: [sleep, "987654"]}}}}}}
"""


@pytest.fixture(scope="module")
def archive():
    return installation.archive()


@pytest.fixture(scope="module")
def machines(tmp_path_factory):
    directory = tmp_path_factory.mktemp("machines")
    with (
        systemd_machines.Machine(directory, "office", has_packages=True) as head_office,
        systemd_machines.Machine(directory, "n1") as n1,
    ):
        head_office.connect(HEAD_OFFICE, n1, BRANCH)
        yield head_office, n1


def wait_for_shop(head_office):
    wait(
        "the shop responds",
        lambda: head_office.succeeds(f"curl --fail --silent --max-time 5 http://{BRANCH}:8000"),
    )


def test_the_commands_of_the_guide_install_a_head_office_and_a_branch(machines, archive, tmp_path):
    head_office, n1 = machines
    guide = (release_builds.CHECKOUT / "docs/how-to/install.md").read_text(encoding="utf-8")
    (commands,) = re.findall(r"```sh\n(apt install [^`]*system\.yaml[^`]*)```", guide)
    head_office.receive(system_packages.build_deb(archive, platform.machine(), tmp_path))
    # Nobody is there to confirm, and the apply reports with code 7 that n1 has not joined yet.
    commands = commands.replace("apply system.yaml", "apply system.yaml --yes || [ $? = 7 ]")
    line = head_office.run(commands).splitlines()[-1]
    n1.run(f"sudo {line}", as_root=False)
    wait_for_shop(head_office)
    logged = n1.run("journalctl --identifier=sudo")
    assert "COMMAND=" in logged
    assert re.search(r"echo (\S+)", line)[1] not in logged
    assert n1.run("readlink /proc/$(pgrep -f '^python3 -m http.server')/exe").strip() == str(MACHINE_PYTHON)


def test_the_python_example_of_the_readme_and_the_local_client_work_after_the_installation(machines):
    head_office, n1 = machines
    readme = (release_builds.CHECKOUT / "README.md").read_text(encoding="utf-8")
    (commands,) = re.findall(r"```sh\n(tiercast python .*?)```", readme, re.DOTALL)
    assert head_office.run(commands).startswith("hello at store revision")
    view = "import tiercast; print(tiercast.Local().view())"
    assert "shop" in n1.run(f"PYTHONPATH=/opt/tiercast/lib python3 -c '{view}'")


def test_the_server_uses_its_own_libraries_and_the_ca_certificates_of_the_machine(machines):
    head_office, _ = machines
    mapped = head_office.run("cat /proc/$(pgrep -P $(systemctl show -P MainPID tiercast))/maps")
    assert not re.findall(r" /usr/\S*(?:python|libssl|libcrypto|libffi|libz)\S*", mapped)
    count = "import ssl; print(len(ssl.create_default_context().get_ca_certs()))"
    command = f"/opt/tiercast/versions/{program.VERSION}/bin/python -c '{count}'"
    assert head_office.run(command) == "0\n"
    head_office.run(
        "mkdir -p /etc/pki/tls/certs; cat > /etc/pki/tls/certs/ca-bundle.crt",
        trustme.CA().cert_pem.bytes().decode(),
    )
    assert head_office.run(command) == "1\n"


def test_a_branch_starts_its_program_after_a_power_cut_and_after_a_reboot(machines):
    head_office, n1 = machines
    for switch_off in (n1.cut_power, n1.power_off):
        switch_off()
        n1.boot()
        wait_for_shop(head_office)


def test_the_head_office_needs_no_python3_and_keeps_its_revision_in_a_power_cut(machines):
    head_office, _ = machines
    head_office.run(
        "sed -i 's/user: nobody/user: nobody, limits: {memory: 512M}/' system.yaml; "
        "tiercast apply system.yaml --yes --urgent"
    )
    assert re.search(r"memory: +at most 512M for .*(cgroup|RLIMIT_DATA)", head_office.run("tiercast describe shop"))
    head_office.cut_power()
    head_office.boot(MACHINE_PYTHON)
    assert not head_office.succeeds("python3 -V")
    show = "tiercast show active --document"
    assert "512M" in wait("the coordinator responds", lambda: head_office.attempt(show).stdout)


def test_the_journal_has_readable_messages_with_their_priority(machines):
    head_office, n1 = machines
    head_office.power_off()
    n1.run("ip address flush dev eth0; systemctl restart tiercast")
    command = "journalctl --identifier=tiercast --priority=warning --output=cat"
    warnings = wait("the agent warns", lambda: n1.run(command).splitlines())
    assert not [line for line in warnings if line.startswith(("{", "<"))]
    assert len(warnings) < len(n1.run(command.replace("warning", "info")).splitlines())


def test_a_purge_removes_the_release_together_with_the_python_that_runs_the_command(machines):
    _, n1 = machines
    notices = n1.path(f"/opt/tiercast/versions/{program.VERSION}/release/NOTICES.txt").read_text()
    assert {"python", "openssl", "aiohttp", "libuv", "libyaml", "lunr", "mkdocs"} <= set(
        re.findall(r"^=+\n(\S+) ", notices, re.MULTILINE)
    )
    done = n1.attempt("tiercast server uninstall --purge --delete-data --yes")
    assert (done.returncode, "Traceback" in done.stderr) == (0, False), done.stderr
    assert n1.run("find /opt /usr/local/bin /etc/systemd/system /var/lib -name '*tiercast*'") == ""
    assert not n1.succeeds("pgrep -u nobody")
    n1.power_off()


def settled(machine, version):
    """Wait until a version has passed its probation and the launcher is its own, and return the launcher's
    first line.
    """
    state, launcher = machine.path("/opt/tiercast/state.json"), machine.path("/opt/tiercast/bin/tiercast")
    folder = f"/opt/tiercast/versions/{version}/release"
    source = machine.path(f"{folder}/launcher.py").read_text()
    if machine.path(f"{folder}/python").exists():
        source = install._LAUNCHER_STUB.format(folder=folder)
    wait(f"{version} has replaced the launcher", lambda: launcher.read_text().endswith(source))
    assert json.loads(state.read_text()).keys() == {"current", "previous"}
    assert version in machine.run("tiercast --version")
    return launcher.read_text().splitlines()[0]


def test_a_server_of_the_last_release_upgrades_itself_and_returns(archive, tmp_path):
    with systemd_machines.Machine(tmp_path, "old") as old:
        old.receive(earlier := release_builds.released(releases.PREVIOUS, None))
        old.receive(archive)
        old.run(f"ip address add {HEAD_OFFICE} dev lo; python3 {earlier.name}")
        old.run(f"tiercast server init --now --address {HEAD_OFFICE}")
        old.run("cat > system.yaml; tiercast apply system.yaml --yes", SLEEPER)
        shop = old.run("pgrep -fx 'sleep 987654'")

        old.run(f"tiercast upgrade {archive.name} --stage-time 2s --yes --timeout 10m")
        assert settled(old, program.VERSION).startswith(f"#!/opt/tiercast/versions/{program.VERSION}/python/")
        assert old.run("pgrep -fx 'sleep 987654'") == shop

        old.power_off()
        old.boot()
        shop = wait("the shop runs", lambda: old.attempt("pgrep -fx 'sleep 987654'").stdout)
        wait("the coordinator responds", lambda: old.succeeds("tiercast upgrade status"))
        old.run("tiercast upgrade rollback --yes --timeout 10m")
        assert settled(old, OLD).startswith(f"#!/opt/tiercast/versions/{OLD}/python/")
        assert old.run("pgrep -fx 'sleep 987654'") == shop
        assert old.run("systemctl show -P NRestarts tiercast") == "0\n"
