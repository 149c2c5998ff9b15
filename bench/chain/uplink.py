"""Limits the rate at which the head office sends to the branches. This needs root, `ip` and `tc`."""

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator

from bench.demo import observe
from tiercast import errors
from tiercast.common import redaction


def enter_private_network() -> None:
    """Move this process to a new network namespace, so that the machine's own loopback device stays unchanged. Raises
    `UsageError` if that is not possible.
    """
    hint = "run the command as root on a machine that has iproute2, or leave out --uplink"
    if not all(map(shutil.which, ("ip", "tc"))):
        raise errors.UsageError("cannot limit the uplink: `ip` or `tc` is not installed", hint=hint)
    try:
        os.unshare(os.CLONE_NEWNET)
    except OSError as problem:
        raise errors.UsageError(f"cannot create a private network: {redaction.reason(problem)}", hint=hint) from None
    _run("ip", "link set lo mtu 1500 up")


@contextlib.contextmanager
def limited(source: str, bytes_per_s: float, payload_bytes: int) -> Iterator[None]:
    """Send the packets from the address `source` to any other address through a line with a queue of 200 ms.
    Raises `UnseenError` if the line has not carried `payload_bytes` by the end of the block.
    """
    _run("tc", "qdisc add dev lo root handle 1: htb")  # packets without a class are not delayed
    try:
        _run("tc", "class add dev lo parent 1: classid 1:1 htb rate 100gbit quantum 1514")
        _run("tc", f"qdisc add dev lo parent 1:1 tbf rate {bytes_per_s:.0f}bps burst 32kb latency 200ms")
        outgoing = f"u32 match ip src {source}"
        _run("tc", f"filter add dev lo parent 1: prio 1 {outgoing} match ip dst {source} flowid 1:0")
        _run("tc", f"filter add dev lo parent 1: prio 2 {outgoing} flowid 1:1")
        yield
        queues = json.loads(_run("tc", "-json -statistics qdisc show dev lo"))
    finally:
        _run("tc", "qdisc del dev lo root")
    if (carried := sum(queue["bytes"] for queue in queues if queue["kind"] == "tbf")) < payload_bytes:
        raise observe.UnseenError(f"the release bypassed the uplink, which carried only {carried:,} bytes")


def _run(program: str, words: str) -> str:
    ran = subprocess.run([program, *words.split()], capture_output=True, text=True, check=False)
    if ran.returncode:
        raise observe.UnseenError(f"`{program} {words}` failed: {ran.stderr.strip()}")
    return ran.stdout
