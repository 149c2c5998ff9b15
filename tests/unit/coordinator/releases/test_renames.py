"""The coordinator lets secrets and identities follow a rename."""

import msgspec
import pytest

from tests.support import builders, secret_world
from tiercast_core.document import model

pytestmark = pytest.mark.anyio


def document(site="north", former=(), role="web1"):
    plain = builders.written(secret_world.document(generate=True))
    plain["templates"]["client"]["params"]["stateful"] = True
    plain["sites"][site] = {**plain["sites"].pop("north"), "former": list(former)}
    plain["structure"][site] = plain["structure"].pop("north")
    definition = plain["roles"].pop("web1")
    plain["roles"] |= {role: definition} if role else {}
    plain["structure"][site]["n1"] = ["icn1", *filter(None, [role])]
    return msgspec.convert(plain, model.Document)


async def apply(system, wanted, **options):
    code, answer = await system.world.apply(system.at, wanted, **options)
    assert code == "", answer
    system.obey()
    return answer


async def test_a_generated_secret_keeps_its_newest_value_through_a_rename_and_its_undoing():
    async with secret_world.running() as system:
        await apply(system, document())
        password = await system.get("db/north")
        await apply(system, document("harbour", ["north"]))
        assert await system.get("db/harbour") == password
        assert (await apply(system, document("harbour", ["north"])))["unchanged"]
        assert (await system.put(b"rotated", "db/harbour"))[0] == ""
        system.obey()
        await apply(system, document("north", ["harbour"]))
        assert await system.get("db/north") == b"rotated"


async def test_a_renamed_role_that_was_removed_finds_its_data_when_it_returns():
    async with secret_world.running() as system:
        for role in ("web1", "sales", "", "sales"):
            await apply(system, document(role=role), allow_removals=0 if role else 1)
        assert system.at.ctx.state.expanded.roles["sales"].identity == "web1"
