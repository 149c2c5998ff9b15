"""Where an agent runs as root, a program that a change adds or alters must name its user."""

import msgspec
import pytest
import yaml

from tests.support import mic_world, simulated_chain
from tiercast.api import base

pytestmark = pytest.mark.anyio


def text(kind="process", **params):
    program = {"type": kind, "params": {"command": ["shop"], **params}}
    sites = {"north": {"servers": {"n1": {"address": "10.2.0.21", "roles": ["shop"]}}}}
    return yaml.safe_dump(
        {"schema": "tiercast/2", "keys": {"publish": ["till/"]}, "sites": sites, "roles": {"shop": program}}
    )


def report(chain, server, requires_user):
    ack = chain.mic.ctx.servers.ack(server)
    epoch = msgspec.structs.replace(ack.epoch, seq=ack.epoch.seq + 1000)
    chain.tree.say(server, msgspec.structs.replace(ack, epoch=epoch, requires_user=requires_user))


async def apply(chain, content):
    request = base.Apply(source=base.Source(files=(base.File("system.yaml", content),)), allow_removals=9, replace=True)
    return await chain.world.ask(chain.mic, base.Verb.APPLY, request)


@pytest.mark.parametrize("kind", ["process", "job"])
async def test_a_server_that_has_not_joined_counts_as_the_server_of_the_coordinator(kind):
    async with simulated_chain.running(0) as chain:
        report(chain, mic_world.FIRST, True)
        code, response = await apply(chain, text(kind))
        assert code == "invalid"
        error = response["findings"][0]
        assert "shop would run as root" in error["message"]
        assert '`keys: ["till/"]`' in error["hint"]
        assert error["text"].strip() in {"shop:", "params:"}
        validated = await chain.call(base.Verb.VALIDATE, base.Validate((base.File("system.yaml", text(kind)),)))
        assert not validated["valid"]
        assert (await apply(chain, text(kind, user="root")))[0] == ""


@pytest.mark.parametrize("requires_user", [True, False])
async def test_the_report_of_the_programs_own_server_decides(requires_user):
    async with simulated_chain.running(0) as chain:
        assert (await apply(chain, text()))[0] == ""
        chain.ids = {"n1": await chain.world.enroll(chain.mic, "n1")}
        chain.tree.connect(chain.ids["n1"])
        chain.report()
        report(chain, mic_world.FIRST, not requires_user)
        report(chain, chain.ids["n1"], requires_user)
        assert (await apply(chain, text().replace("till/", "shop/")))[0] == "", "the program is left alone"
        assert (await apply(chain, text(nice=1)))[0] == ("invalid" if requires_user else "")
