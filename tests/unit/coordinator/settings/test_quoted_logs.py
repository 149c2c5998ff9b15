"""The reason of a program quotes its log only to tokens that may read logs."""

import pytest

from tests.support import people_world
from tiercast.api import base, kv, readers

pytestmark = pytest.mark.anyio
FAILURE = "the program exited with status 1"


async def test_a_token_that_may_only_read_keys_gets_the_reason_without_the_log():
    world, whole = people_world.World(), f"{FAILURE}; its log ends with: card 4111"
    async with world.running() as (mic, _tree):
        _, put = await world.ask(mic, base.Verb.KV_PUT, kv.Put(key="shop/a", value="1"))
        ack = readers.Ack(prefix="shop/", id="a", keys=1, rejected=put["revision"], reason=whole)
        await world.ask(mic, base.Verb.KV_ACK, ack)
        await world.add(mic, "pipeline")
        scoped = await world.new_token(mic, "pipeline", scopes=("kv:shop/:r",))
        for token, expected in ((world.token.text, whole), (scoped, FAILURE)):
            _, listing = await world.ask(mic, base.Verb.KV_READERS, readers.ListReaders(prefix="shop/"), token=token)
            assert [one["reason"] for one in listing["readers"]] == [expected]
