"""`tiercast example chain` runs as printed, on a system from `server init`, with one branch on loopback addresses."""

import contextlib
import datetime as dt
import http.client
import re
import shutil
import zoneinfo

import pytest

from bench.demo import cleanup
from nodeagent.supervision import memory_directory
from tests.integration import two_site_cluster
from tests.integration.command_lines import run
from tests.integration.examples.chain_branch import PLACES, visit
from tests.support import loaded_commands

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(
        not (shutil.which("redis-server") and shutil.which("/usr/sbin/nginx")), reason="needs Redis and nginx"
    ),
]


@pytest.fixture
def world():
    with loaded_commands.World(PLACES) as running:
        running.root.chmod(0o711)
        try:
            yield running
        finally:
            print(running.log_ends(10))
            cleanup.sweep(running.root)
            for name in PLACES:
                memory_directory.remove_all(running.directory(name))


def served():
    visits = []
    two_site_cluster.until(lambda: visits.append(visit()) or visits[-1], "the shop responds")
    return visits[-1]


@pytest.mark.system
def test_the_chain_serves_visitors_backs_up_switches_over_and_waits_for_its_window(world):
    run(world, f"server init --name c1 --address {PLACES['c1'].address} --dir {world.directory('c1')}")
    world.start("c1")
    printed = run(world, "example chain")
    hour = dt.datetime.now(zoneinfo.ZoneInfo("Europe/Berlin")).hour
    text = re.sub(r"(?m)^  b(?!001)\d{3}: .*\n", "", printed).replace("10.1.1", "127.0.63")
    text = text.replace("22:00-05:00", f"{(hour + 6) % 24:02}:00-{(hour + 7) % 24:02}:00")
    text = text.replace("[python3,", "[/usr/bin/python3,")  # www-data may have no access to the checkout
    (world.root / "chain.yaml").write_text(text)
    two_site_cluster.until(lambda: world.run("status").code == 0, "the API responds")
    for name in ("b001-a", "b001-b"):
        run(world, f"server enroll {name} -o {name}.identity")
        world.start(name, world.root / f"{name}.identity")
    *preparation, apply = re.findall(r"(?m)^#   tiercast (.*)", printed)
    for line in preparation:
        run(world, line)
    run(world, f"{apply} --yes --wait all")
    number, tax = served()
    assert tax == "19"

    with contextlib.closing(http.client.HTTPConnection(PLACES["b001-a"].address, 8080, timeout=20)) as till:
        till.request("POST", "/tea")
        receipt = till.getresponse().read().decode().split()[1]
    two_site_cluster.until(lambda: receipt in run(world, "kv get sales/b001/ --prefix"), "the receipt arrives")
    assert run(world, "kv take sales/ -- cat") == '{"article": "tea", "tax": "19"}'

    run(world, "run backup")
    (dump,) = (world.directory("b001-b") / "state" / "b001-backup").glob("*.rdb")
    assert b"visitors" in dump.read_bytes()

    (world.root / "chain.yaml").write_text(text.replace('tax: "19"', 'tax: "20"'))
    run(world, f"{apply} --yes", code=6)
    (world.root / "chain.yaml").write_text(text.replace("banner: Welcome", "banner: Sale"))
    run(world, f"{apply} --app signs --yes --urgent")
    with contextlib.closing(http.client.HTTPConnection(PLACES["b001-b"].address, 8090, timeout=20)) as sign:
        sign.request("GET", "/")
        assert sign.getresponse().read() == b"<h1>Sale</h1>"
    assert "window, until" in run(world, "status --app shop")
    run(world, "switchover db --site b001 --yes")
    later, tax = served()
    assert (later > number, tax) == (True, "19")
