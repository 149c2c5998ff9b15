"""A leader ends the compatibility modes of an old store."""

import msgspec
import pytest

from bench import memory_store
from coordinator.state import keys, records
from coordinator.store import commands
from tests.support import branches, builders, mic_world
from tiercast.api import base
from tiercast_core.document import model
from tiercast_core.document.changes import removal_guard

pytestmark = pytest.mark.anyio


def without_north():
    def change(plain):
        for section in ("sites", "structure"):
            del plain[section]["north"]
        del plain["servers"]["n1"], plain["roles"]["web1"], plain["roles"]["icn1"]
        plain["sites"]["central"]["domains"] += ["branch"]

    return builders.modify(change)


async def lead(world):
    served, tree = await world.open()
    tree.connect(mic_world.FIRST)
    tree.ack(mic_world.FIRST)
    return served


async def lead_after(world, served, fields=None, stored=None, **values):
    """Return the leader that follows an earlier release, which has stored these keys and signed a target with these
    values and this number of fields.
    """
    target = served.ctx.state.content.target.content
    target = msgspec.structs.replace(target, seq=target.seq + 1, **values)
    raw = served.ctx.signer.sign("target", msgspec.msgpack.encode(msgspec.structs.astuple(target)[:fields]))
    writes = [commands.put(key, value) for key, value in {keys.TARGET: raw, **(stored or {})}.items()]
    await served.ctx.require_writable().release()
    # The world's store checks that a target names its record, which is not true of 0.1.0.
    await memory_store.MemoryStore.commit(world.store, commands.Txn((), tuple(writes), ()))
    return await lead(world)


async def stored_modes(world, served):
    """Return the three keys, the modes in the target, and the events about modes."""
    items = [await world.store.get(key) for key in (keys.COMPATIBILITY, keys.RECENT_MODE, keys.COMMANDS_0_6)]
    target = served.ctx.state.content.target.content
    batches = (records.EVENTS.decode(item.value) for item in (await world.store.scan(keys.EVENTS)).items)
    return (
        " ".join(item.value.decode() for item in items if item),
        any((target.compatible, target.compatible_0_2, target.recent_mode, target.commands_0_6)),
        [event.reason.partition(" mode ")[2] for batch in batches for event in batch if event.kind == "upgrade"],
    )


async def test_a_new_system_stores_nothing_about_modes():
    world = mic_world.World()
    assert await stored_modes(world, await lead(world)) == ("", False, [])


@pytest.mark.parametrize(
    ("earlier", "events"),
    [
        ({"fields": 8}, ["0.1"]),
        ({"fields": 9}, ["0.2"]),
        ({"fields": 9, "stored": {keys.COMPATIBILITY: b"off"}}, []),
        ({"fields": 14}, []),
        ({"fields": 15}, ["0.5"]),
        ({"fields": 16}, ["0.6-commands"]),
        ({"stored": {keys.COMPATIBILITY: b"0.3"}}, ["0.3"]),
        ({"compatible": True, "compatible_0_2": True, "recent_mode": "0.6"}, ["0.1, 0.6"]),
        ({"commands_0_6": True, "stored": {keys.COMMANDS_0_6: b"on"}}, ["0.6-commands"]),
    ],
)
async def test_the_modes_end_once_and_are_stored_as_off(earlier, events):
    world = mic_world.World()
    served = await lead_after(world, await lead(world), **earlier)
    assert await stored_modes(world, served) == ("off off off", False, events)
    target = served.ctx.state.content.target
    await served.ctx.require_writable().release()
    served = await lead(world)
    assert (served.ctx.state.content.target, (await stored_modes(world, served))[2]) == (target, events)


async def test_a_rollback_may_remove_a_site_unless_a_lower_number_is_stated():
    world = mic_world.World()
    served = await lead(world)
    await world.apply(served, without_north())
    await world.apply(served, builders.document())
    for allowed, code in ((0, "refused"), (removal_guard.NO_SITE, "")):
        request = base.Rollback(to=2, allow_removals=allowed)
        assert (await world.ask(served, base.Verb.ROLLBACK, request))[0] == code


def as_source(document):
    plain = msgspec.json.decode(model.canonical(document)) | {"schema": model.SOURCE_SCHEMA}
    return base.Source(files=(base.File("system.json", msgspec.json.encode(plain).decode()),))


async def test_the_target_says_which_revisions_were_written_in_the_second_schema():
    world = mic_world.World()
    served = await lead(world)
    await world.ask(served, base.Verb.APPLY, base.Apply(source=as_source(builders.document())))
    assert served.ctx.state.content.target.content.second_schema == (2,)
    served = await lead_after(world, served, fields=8)
    assert served.ctx.state.content.target.content.second_schema == (2,)
    await world.apply(served, without_north(), allow_removals=9)
    assert served.ctx.state.content.target.content.second_schema == ()
    await world.ask(served, base.Verb.ROLLBACK, base.Rollback(to=2))
    assert served.ctx.state.content.target.content.second_schema == (4,)


@pytest.mark.parametrize("is_source", [False, True])
async def test_in_the_first_schema_programs_without_a_template_are_replicas_of_each_other(is_source):
    def programs(version):
        def change(plain):
            for server in branches.SERVERS:
                plain["roles"][f"shop{server}"] = {
                    "type": "process",
                    "params": {"command": ["/bin/shop", version]},
                }

        return branches.document(version, change=change)

    chain = await branches.Chain().open()
    await chain.apply(programs("v1"))
    await chain.run(10)
    if is_source:
        await chain.ask(base.Verb.APPLY, base.Apply(source=as_source(programs("v2")), stages=("1", "rest")))
    else:
        await chain.apply(programs("v2"), stages=("1", "rest"))
    assert ["process" in sets for sets in chain.record.restarts.values()] == [not is_source] * 6
