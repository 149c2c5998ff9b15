"""The files in examples/kubernetes agree with each other. `test_unattended_cluster.py` runs their containers."""

import re

import pytest

from tests.support import manifests
from tiercast_core import program

NAMES = sorted(path.name for path in manifests.FOLDER.glob("*.yaml"))
ALL_TEXT = "".join(path.read_text() for path in sorted(manifests.FOLDER.iterdir()))
SERVICE, MEMBERS_SERVICE, _, STATEFUL_SET = manifests.read("tiercast.yaml")


@pytest.mark.parametrize("name", NAMES)
def test_every_container_requests_resources_and_has_no_access_to_kubernetes(name):
    for pod in manifests.find(manifests.read(name), "containers"):
        assert pod["automountServiceAccountToken"] is False
        for container in (*pod.get("initContainers", ()), *pod["containers"]):
            assert container["resources"]["requests"].keys() == {"cpu", "memory"}


def test_the_base_has_only_the_manifests_that_need_no_token():
    (base,) = manifests.read("kustomization.yaml")
    kinds = {one["kind"] for name in base["resources"] for one in manifests.read(name)}
    assert kinds == {"Service", "PodDisruptionBudget", "StatefulSet", "NetworkPolicy"}


def test_the_network_policy_selects_the_members_and_admits_clients_to_the_ports_of_the_service():
    (policy,) = manifests.read("network-policy.yaml")
    assert policy["spec"]["podSelector"]["matchLabels"] == STATEFUL_SET["spec"]["template"]["metadata"]["labels"]
    admitted = [one["port"] for one in policy["spec"]["ingress"][1]["ports"]]
    assert admitted == [one["port"] for one in SERVICE["spec"]["ports"]]


def test_the_service_monitor_selects_only_the_service_for_clients():
    (monitor,) = manifests.read("service-monitor.yaml")
    assert monitor["spec"]["selector"]["matchLabels"] == SERVICE["metadata"]["labels"]
    assert "labels" not in MEMBERS_SERVICE["metadata"]


def test_the_secret_of_the_service_monitor_has_no_line_break():
    """The operator copies the Secret into the configuration, where Prometheus does not trim it as it does a file."""
    text = (manifests.FOLDER / "service-monitor.yaml").read_text()
    assert r"tr -d '\n' | kubectl create secret generic tiercast-monitor " in text


def test_credentials_are_copied_only_to_a_new_private_folder():
    """`kubectl cp` makes its files readable for everyone, and merges them into a folder that already exists."""
    copies = re.findall(r"#   (.*)\n#   kubectl cp \S+ (.*)", ALL_TEXT)
    assert set(copies) == {("folder=$(mktemp -d)", '"$folder"')}
    assert set(re.findall(r"#   rm -r (.*)", ALL_TEXT)) == {'"$folder"'}


def test_a_command_creates_every_secret_that_a_manifest_uses():
    used = set(re.findall(r"(?:secretName:|(?:secretKeyRef|credentials): \{name:) ([\w-]+)", ALL_TEXT))
    assert used == set(re.findall(r"kubectl create secret generic ([\w-]+)", ALL_TEXT))


def test_the_images_and_the_archive_have_the_current_version():
    assert set(re.findall(r"tiercast[:-](\d+\.\d+\.\d+)", ALL_TEXT)) == {program.VERSION}
