"""A head office and a branch of two servers, in two network namespaces with a throttled network link between
them.

This needs root, `ip` and `tc`. The link has a deep queue, like that of a typical modem.
"""

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

from bench.artifacts import customer, shop
from bench.demo import addresses, cluster, observe, story

PLACES = {
    place.name: place
    for place in (
        addresses.ServerAddress("hq1", "hq", "10.93.0.1"),
        addresses.ServerAddress("n1", "north", "10.93.0.11"),
        addresses.ServerAddress("n2", "north", "10.93.0.12"),
    )
}
WAIT_S = 90.0
_DOCUMENT = """\
schema: tiercast/2
general: {master_domain: acme}
domains: {acme: {fqdn: acme.example}, branch: {fqdn: branch.acme.example}}
variables: {version: "<version>"}
exec: {user: root, upload: true}
templates:
  shop:
    type: process
    params:
      artifacts: {app: "shop/{var:version}"}
      command: [python3, -B, "{artifact:app}/shop.py", "{address}"]
      directory: "{artifact:app}"
      check: [test, -s, VERSION]
      environment: {RUN: "<run>"}
      ready: {tcp: 8090}
sites:
  hq: {type: master_communication, domains: [acme]}
  north: {type: communication, domains: [branch]<bandwidth>}
servers:
  hq1: {interfaces: {lan: 10.93.0.1}}
  n1: {interfaces: {lan: 10.93.0.11}}
  n2: {interfaces: {lan: 10.93.0.12}}
roles:
  mic1: {type: mic, order: 1}
  dc1: {type: dc, order: 1}
  ws1: {type: ws, order: 1}
  ic1: {type: ic}
  icn1: {type: ic}
  shop1: {like: shop}
  shop2: {like: shop}
  notice: {type: greeter, params: {port: 9000, greeting: <notice>}}
structure:
  hq: {hq1: [mic1, dc1, ws1, ic1]}
  north: {n1: [icn1, shop1], n2: [shop2, notice]}
"""
_RESET = """table ip cut {
  chain incoming { type filter hook input priority 0; iifname wan tcp flags & rst == 0 reject with tcp reset; }
}"""


def is_possible() -> bool:
    return os.geteuid() == 0 and all(map(shutil.which, ("ip", "tc")))


def _inside(site: str) -> tuple[str, ...]:
    return ("ip", "netns", "exec", f"tcart{os.getpid()}-{site}")


def _run(site: str, *command: str, text: str = "") -> str:
    return subprocess.run([*_inside(site), *command], input=text, text=True, check=True, stdout=subprocess.PIPE).stdout


@contextlib.contextmanager
def running() -> Iterator[Branch]:
    """Create the network namespaces and start the head office server and both branch servers. No document is
    applied yet.
    """
    spaces = {site: _inside(site)[-1] for site in ("hq", "north")}
    try:
        for space in spaces.values():
            subprocess.run(["ip", "netns", "add", space], check=True)
        _run("hq", "ip", "link", "add", "wan", "type", "veth", "peer", "name", "wan", "netns", spaces["north"])
        for site in spaces:
            lines = [f"addr add {place.address}/24 dev wan" for place in PLACES.values() if place.site == site]
            lines += ["link set lo up", "link set wan gso_max_segs 1 up"]
            _run(site, "ip", "-batch", "-", text="\n".join(lines))
        with cluster.World(PLACES) as world:
            world.inside = {
                "": _inside("hq"),
                **{name: _inside(place.site) for name, place in PLACES.items()},
            }
            branch = Branch(world)
            branch.start()
            yield branch
    finally:
        for space in spaces.values():
            subprocess.run(["ip", "netns", "del", space], check=False, capture_output=True)


class Branch:
    """Controls a running head office and branch. The methods raise `UnseenError` if a command fails or times out."""

    def __init__(self, world: cluster.World) -> None:
        self.world = world

    def start(self) -> None:
        first = (
            "--name",
            "hq1",
            "--address",
            PLACES["hq1"].address,
            "--site",
            "hq",
            "--master-domain",
            "acme",
        )
        self.run("server", "init", *first, "--dir", str(self.world.directory("hq1")))
        self.world.start("hq1")
        self.until(lambda: self.world.run("status").code == 0, "the API responds")
        for name in ("n1", "n2"):
            self.run("server", "enroll", name, "-o", f"{name}.identity")
            self.world.start(name, self.world.root / f"{name}.identity")

    def run(self, *words: str) -> cluster.Ran:
        return story.good(self.world.run(*words))

    def json(self, *words: str) -> Any:  # noqa: ANN401 JSON of any shape
        return json.loads(self.run(*words, "-o", "json").out)

    def until(self, condition: Callable[[], object], what: str, within_s: float = WAIT_S) -> None:
        deadline = time.monotonic() + within_s
        while not condition():
            if time.monotonic() > deadline:
                raise observe.UnseenError(f"timed out while waiting until {what}\n{self.world.log_ends(15)}")
            time.sleep(0.02)

    def document(self, version: str, *, notice: str = "open", bandwidth: str = "", run: int = 0) -> str:
        """Write the benchmark's configuration document and return its path. Changing `run` changes an environment
        variable, which restarts the sample application.
        """
        text = _DOCUMENT.replace("<version>", version).replace("<notice>", notice).replace("<run>", str(run))
        path = self.world.root / "system.yaml"
        path.write_text(text.replace("<bandwidth>", bandwidth and f", bandwidth: {bandwidth}"), encoding="utf-8")
        return str(path)

    def apply(self, document: str, *options: str) -> cluster.Ran:
        return self.run("apply", document, "--yes", *(() if "--prepare" in options else ("--keep", "0")), *options)

    # --- the line -----------------------------------------------------------------------------------------------------

    def throttle(self, kbit_per_s: int) -> None:
        for site in ("hq", "north"):
            subprocess.run(
                [*_inside(site), "tc", "qdisc", "del", "dev", "wan", "root"], check=False, capture_output=True
            )
            lines = "qdisc add dev wan root handle 1: htb default 1\n"
            lines += f"class add dev wan parent 1: classid 1:1 htb rate {kbit_per_s}kbit quantum 1514\n"
            _run(site, "tc", "-batch", "-", text=lines)

    def line_bytes(self) -> int:
        """Return the bytes that the head office has sent to the branch so far, with all headers."""
        return int(_run("hq", "cat", "/sys/class/net/wan/statistics/tx_bytes"))

    @contextlib.contextmanager
    def line_down(self) -> Iterator[None]:
        """Reset every connection that uses the network link during the block. This needs `nft`."""
        for site in ("hq", "north"):
            _run(site, "nft", "-f", "-", text=_RESET)
        try:
            yield
        finally:
            for site in ("hq", "north"):
                _run(site, "nft", "delete", "table", "ip", "cut")

    def relay_partial_bytes(self) -> int:
        """Return the size of the relay's incomplete downloads."""
        total = 0
        for path in self.world.directory("n1").glob("state/icn1/artifacts/partial/*"):
            with contextlib.suppress(FileNotFoundError):
                total += path.stat().st_size
        return total

    # --- the customer -------------------------------------------------------------------------------------------------

    def start_customer(self) -> None:
        """Start a client in the branch that keeps connecting to the sample application on the server n2, to measure
        its downtime.
        """
        target = (PLACES["n2"].address, str(shop.PORT))
        self.world.launch("customer", [*_inside("north"), sys.executable, "-I", customer.__file__, *target])
        self.until(self.calls, "the test client has made a call")

    def calls(self, since: float = 0.0) -> list[tuple[float, str]]:
        """Return the monotonic time and the result of each call that the test client has made since `since`."""
        lines = pathlib.Path(self.world.log("customer")).read_text(encoding="utf-8").split("\n")[:-1]
        calls = ((float(moment), result) for moment, _, result in (line.partition(" ") for line in lines))
        return [call for call in calls if call[0] >= since]

    def await_version(self, version: str, within_s: float = WAIT_S) -> None:
        since = time.monotonic()
        self.until(
            lambda: any(result == version for _, result in self.calls(since)),
            f"the shop runs {version}",
            within_s,
        )

    def downtime_s(self, since: float) -> float:
        """Return the downtime of the sample application: the seconds between the client's first and last failed
        call after `since`.
        """
        failed = [moment for moment, result in self.calls(since) if result == customer.FAILED]
        return failed[-1] - failed[0] if failed else 0.0
