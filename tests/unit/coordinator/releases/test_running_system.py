"""The coordinator compiles a short document with the defaults of the system as it is now."""

import pytest

from tests.support import simulated_chain
from tiercast.api import base

pytestmark = pytest.mark.anyio


def north(servers):
    return f"schema: tiercast/2\nsites: {{north: {{servers: {{{servers}}}}}}}\n"


def source(text):
    return base.Source(files=(base.File("system.yaml", text),))


async def test_a_draft_does_not_move_a_relay_that_started_after_its_upload():
    async with simulated_chain.running(0) as chain:
        both = north("n1: 10.2.0.21, n2: 10.2.0.22")
        uploaded = await chain.call(base.Verb.UPLOAD, base.Upload(files=source(both).files))
        await chain.apply(north("n2: 10.2.0.22"), allow_removals=1)
        await chain.call(base.Verb.APPLY, base.Apply(source=base.Source(draft=uploaded["draft"])))
        assert chain.mic.ctx.state.document.structure["north"] == {"n1": (), "n2": ("north-relay",)}


async def test_a_server_holds_its_relay_only_after_it_has_joined():
    async with simulated_chain.running(0) as chain:
        await chain.apply(north("n1: 10.2.0.21"), allow_removals=1)
        renamed = base.Validate(files=source(north("n2: 10.2.0.21")).files)
        assert (await chain.call(base.Verb.VALIDATE, renamed))["valid"]
        await chain.world.enroll(chain.mic, "n1")
        assert [one["rule"] for one in (await chain.call(base.Verb.VALIDATE, renamed))["findings"]] == ["S10"]
