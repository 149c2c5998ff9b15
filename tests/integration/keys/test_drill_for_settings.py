"""The drills in which replicas take turns and wrong values go back."""

import subprocess
import sys

import pytest

from tests.drill.keys import wrong_values

pytestmark = [pytest.mark.root, pytest.mark.programs, pytest.mark.extended, pytest.mark.timeout(1500)]


def test_two_of_three_replicas_serve_through_every_change_of_their_settings(pytestconfig):
    command = [sys.executable, "-m", "tests.drill.keys", "--seed", "1", "--replicas"]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    assert (done.returncode, "a branch without its line" in done.stdout) == (0, True), done.stdout + done.stderr


def test_a_wrong_value_harms_one_site_or_one_replica_and_goes_back_without_any_option(pytestconfig):
    command = [sys.executable, "-m", "tests.drill.keys", "--wrong-values"]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    outcome = done.returncode, done.stdout.count("exit code")
    assert outcome == (0, len(wrong_values.CASES)), done.stdout + done.stderr


@pytest.mark.parametrize(
    "options", [pytest.param([], id="raft"), pytest.param(["--etcd"], id="etcd", marks=pytest.mark.etcd)]
)
def test_the_newest_of_several_writers_wins_and_releases_no_untried_value(pytestconfig, options):
    command = [sys.executable, "-m", "tests.drill.keys", "--seed", "1", "--writers", *options]
    done = subprocess.run(command, cwd=pytestconfig.rootpath, capture_output=True, text=True, check=False)
    assert (done.returncode, "exit code 11" in done.stdout) == (0, True), done.stdout + done.stderr
