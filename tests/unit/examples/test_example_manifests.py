"""The files in examples/kubernetes agree with each other. `test_unattended_cluster.py` runs their containers."""

import re

import pytest

from tests.support import manifests
from tiercast_core import program

NAMES = sorted(path.name for path in manifests.FOLDER.glob("*.yaml"))
ALL_TEXT = "".join(path.read_text() for path in sorted(manifests.FOLDER.iterdir()))


@pytest.mark.parametrize("name", NAMES)
def test_every_pod_meets_the_restricted_level_and_has_no_access_to_kubernetes(name):
    (pod,) = manifests.find(manifests.read(name), "containers")
    manifests.check_restricted(pod)
    assert pod["automountServiceAccountToken"] is False


def test_the_guide_removes_the_line_break_from_the_token_of_the_service_monitor():
    """The operator copies the Secret into the configuration, where Prometheus does not trim it as it does a file."""
    assert r"tr -d '\n' | kubectl create secret generic tiercast-monitor " in manifests.GUIDE.read_text()


def test_credentials_are_copied_only_to_a_new_private_folder():
    """`kubectl cp` makes its files readable for everyone, and merges them into a folder that already exists."""
    copies = re.findall(r"#   (.*)\n#   kubectl cp \S+ (.*)", ALL_TEXT)
    assert set(copies) == {("folder=$(mktemp -d)", '"$folder"')}
    assert set(re.findall(r"#   rm -r (.*)", ALL_TEXT)) == {'"$folder"'}


def test_a_command_creates_every_secret_that_a_manifest_uses():
    used = set(re.findall(r"(?:secretName:|(?:secretKeyRef|credentials): \{name:) ([\w-]+)", ALL_TEXT))
    assert used == set(re.findall(r"kubectl create secret generic ([\w-]+)", ALL_TEXT))


def test_the_images_have_the_current_version():
    assert set(re.findall(r"tiercast[:-](\d+\.\d+\.\d+)", ALL_TEXT)) == {program.VERSION}
