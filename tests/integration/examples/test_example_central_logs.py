"""`tiercast example central-logs` runs as printed, with Debian's rsyslog."""

import re
import shlex
import subprocess

import pytest

from tests.integration import printed_examples, two_site_cluster
from tests.integration.command_lines import run

pytestmark = [pytest.mark.root, pytest.mark.rsyslog, pytest.mark.system]


def test_lines_from_an_outage_arrive_after_a_power_cut_although_their_log_is_gone():
    with printed_examples.servers() as world:
        (openssl,) = re.findall(r"(?m)^#   (openssl .*)", run(world, "example central-logs"))
        subprocess.run(shlex.split(openssl), cwd=world.root, check=True, capture_output=True)
        printed_examples.apply(world, "central-logs")
        log, buffer = world.directory("n1") / "logs/till.log", world.directory("n1") / "state/n1-shipper"
        received = world.directory("c1") / "state/collector/received/n1/till.log"

        def has_arrived(*lines):
            found = received.read_text().splitlines() if received.exists() else []
            return {line.partition(" ")[2] for line in found} >= set(lines)

        log.write_text("sale 1\n")
        two_site_cluster.until(lambda: has_arrived("sale 1"), "the first line is at the head office")

        own_log = log.with_name("n1-shipper.log")
        before = len(own_log.read_text())
        world.cut_power(["c1"])
        with log.with_name("other.log").open("ab", buffering=0) as other:
            two_site_cluster.until(
                lambda: other.write(b"tick\n") and "suspending" in own_log.read_text()[before:],
                "the shipper has noticed the outage",
            )
        log.rename(log.with_suffix(".log.1"))
        log.write_text("sale 2\n")
        two_site_cluster.until(
            lambda: any(b"sale 2" in path.read_bytes() for path in buffer.glob("buffer.0*")),
            "the line is on disk",
        )
        world.cut_power(["n1"])
        log.unlink()
        world.start("c1")
        world.start("n1")
        two_site_cluster.until(lambda: has_arrived("sale 1", "sale 2"), "the buffered line is at the head office")
