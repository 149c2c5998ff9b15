"""The coordinator keeps a system that comes directly from 0.1.0 or 0.2.0 in a compatibility mode, until it is turned
off.
"""

import msgspec
import pytest

from coordinator import names
from coordinator.config import model
from coordinator.config.changes import removal_guard
from coordinator.mic.state import keys, records
from coordinator.propagation import signed_revision
from coordinator.propagation.protocol import messages
from coordinator.store import commands
from coordinator.store.backends import memory
from tests.support import branches, builders, mic_world, released_leader
from tiercast.api import base, compatibility

pytestmark = pytest.mark.anyio


class World(mic_world.World):
    server_mode = False

    @property
    def means(self):
        return msgspec.structs.replace(super().means, server_mode=lambda: "0.1" if self.server_mode else "")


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


async def after_0_1(world, served, *, only_0_1, server_mode=True):
    """Issue the target as 0.1.0 does, and return the next coordinator. With `only_0_1`, no later release has led
    before.
    """
    target = served.ctx.state.content.target.content
    target = msgspec.structs.replace(
        target, seq=target.seq + 1, compatible=False, compatible_0_2=False, second_schema=()
    )
    writes = [commands.put(keys.TARGET, signed_revision.sign_target(served.ctx.signer, target, None).raw)]
    writes += [commands.delete_prefix(prefix) for prefix in released_leader.UNKNOWN if only_0_1]
    await served.ctx.require_writable().release()
    # The world's store checks that a target names its record, which is not true of 0.1.0.
    await memory.MemoryStore.commit(world.store, commands.Txn((), tuple(writes), ()))
    world.server_mode = server_mode
    served = await lead(world)
    world.server_mode = False  # from here on, the server follows the published mode
    return served


async def mode(world, served):
    _, status = await world.ask(served, base.Verb.STATUS, base.Status())
    assert served.ctx.state.content.target.published_mode == status["compatibility"]
    return status["compatibility"]


async def test_the_mode_waives_the_guard_and_survives_a_downgrade_until_it_is_turned_off():
    world = World()
    served = await lead(world)
    assert await mode(world, served) == ""
    await world.apply(served, builders.document())
    served = await after_0_1(world, served, only_0_1=True)
    assert await mode(world, served) == "0.1"
    assert (await world.apply(served, without_north(), allow_removals=0))[0] == "refused"
    assert (await world.apply(served, without_north(), allow_removals=removal_guard.NO_SITE))[0] == ""
    assert await mode(world, served) == "0.1"
    served = await after_0_1(world, served, only_0_1=False)
    assert await mode(world, served) == "0.1"
    await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=False))
    assert await mode(world, served) == ""
    assert await mode(world, await after_0_1(world, served, only_0_1=True)) == ""


@pytest.mark.parametrize("evidence", ["store", "server"])
async def test_a_system_that_has_run_0_2_is_in_that_mode_until_it_is_turned_off(evidence):
    world = World()
    served = await lead(world)
    await world.apply(served, builders.document())
    served = await after_0_1(world, served, only_0_1=evidence != "store", server_mode=evidence != "server")
    assert await mode(world, served) == "0.2"
    assert (await world.apply(served, without_north()))[0] == "refused"
    assert (await world.ask(served, base.Verb.APPLY, base.Apply(source=as_source(builders.document()))))[0] == ""
    await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=False))
    assert await mode(world, await after_0_1(world, served, only_0_1=False)) == ""


async def test_a_rollback_may_remove_a_site_unless_a_lower_number_is_stated():
    world = World()
    served = await lead(world)
    await world.apply(served, without_north())
    await world.apply(served, builders.document())
    for allowed, code in ((0, "refused"), (removal_guard.NO_SITE, "")):
        request = base.Rollback(to=2, allow_removals=allowed)
        assert (await world.ask(served, base.Verb.ROLLBACK, request))[0] == code


def as_source(document):
    plain = msgspec.json.decode(model.canonical(document)) | {"schema": model.SOURCE_SCHEMA}
    return base.Source(files=(base.File("system.json", msgspec.json.encode(plain).decode()),))


@pytest.mark.parametrize("verb", [base.Verb.APPLY, base.Verb.PREPARE])
async def test_the_mode_cannot_be_turned_on_for_a_source_document(verb):
    world = World()
    served = await lead(world)
    assert (await world.ask(served, verb, base.Apply(source=as_source(builders.document()))))[0] == ""
    for dry_run in (True, False):
        request = compatibility.SetCompatibility(enabled=True, dry_run=dry_run)
        assert (await world.ask(served, base.Verb.COMPATIBILITY, request))[0] == "refused"
    assert await mode(world, served) == ""


async def test_a_source_document_is_rejected_until_the_mode_is_turned_off():
    world = World()
    served = await lead(world)
    source = as_source(builders.document())
    for enabled, code in ((True, "invalid"), (False, "")):
        await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=enabled))
        assert (await world.ask(served, base.Verb.PLAN, base.Plan(source=source)))[0] == code
        assert (await world.ask(served, base.Verb.APPLY, base.Apply(source=source)))[0] == code


async def test_the_target_says_which_revisions_were_written_in_the_second_schema():
    world = World()
    served = await lead(world)
    await world.ask(served, base.Verb.APPLY, base.Apply(source=as_source(builders.document())))
    assert served.ctx.state.content.target.content.second_schema == (2,)
    served = await after_0_1(world, served, only_0_1=False)
    assert served.ctx.state.content.target.content.second_schema == (2,)
    await world.apply(served, without_north(), allow_removals=9)
    assert served.ctx.state.content.target.content.second_schema == ()
    await world.ask(served, base.Verb.ROLLBACK, base.Rollback(to=2))
    assert served.ctx.state.content.target.content.second_schema == (4,)


@pytest.mark.parametrize(("enabled", "stages", "keep_per"), [(True, (), "system"), (False, ("1", "rest"), "")])
async def test_mode_0_2_uses_no_default_stages_for_a_confirmation(enabled, stages, keep_per):
    chain = await branches.Chain().open()
    await chain.ask(base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=enabled, release="0.2"))
    await chain.apply(branches.document("v2", rollout={"stages": ["1", "rest"]}), confirm_s=60.0)
    assert (chain.record.policy.stages, chain.record.policy.keep_per) == (stages, keep_per)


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


@pytest.mark.parametrize(("evidence", "expected"), [((), "0.2"), ((keys.VOTES + b"x",), "")])
async def test_a_system_whose_target_comes_from_0_2_is_in_that_mode_unless_0_3_has_run(evidence, expected):
    world = World()
    served = await lead(world)
    fields = msgspec.structs.astuple(served.ctx.state.content.target.content)[:9]
    raw = served.ctx.signer.sign("target", msgspec.msgpack.encode((fields[0], fields[1] + 1, *fields[2:])))
    await served.ctx.require_writable().release()
    writes = (commands.put(keys.TARGET, raw), *(commands.put(key, b"") for key in evidence))
    await memory.MemoryStore.commit(world.store, commands.Txn((), writes, ()))
    assert await mode(world, await lead(world)) == expected


def with_template(template):
    plain = msgspec.json.decode(model.canonical(builders.document())) | {"schema": model.SOURCE_SCHEMA}
    plain["roles"]["web1"] = {"type": "process", "params": {"command": ["a"], "files": {"f": template}}}
    return base.Source(files=(base.File("system.json", msgspec.json.encode(plain).decode()),))


async def after_0_3(world, served):
    fields = msgspec.structs.astuple(served.ctx.state.content.target.content)[:11]
    raw = served.ctx.signer.sign("target", msgspec.msgpack.encode((fields[0], fields[1] + 1, *fields[2:])))
    await served.ctx.require_writable().release()
    await memory.MemoryStore.commit(world.store, commands.Txn((), (commands.put(keys.TARGET, raw),), ()))
    return await lead(world)


async def test_a_system_from_0_3_renders_its_templates_as_that_release_did_until_the_mode_is_turned_off():
    async def applied(served):
        assert (await world.ask(served, base.Verb.APPLY, base.Apply(source=source)))[0] == ""
        _, status = await world.ask(served, base.Verb.STATUS, base.Status())
        return status["compatibility"], served.ctx.state.expanded.roles["web1"].params["files"]["f"]

    world, source = World(), with_template({"template": "{{ false | string }}"})
    served = await lead(world)
    assert await applied(served) == ("", "false")
    served = await after_0_3(world, served)
    await served.ctx.require_writable().release()
    served = await lead(world)
    assert await applied(served) == ("0.3", "False")
    assert served.ctx.mode() == "", "the earlier modes stay off"
    await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=False))
    assert await applied(served) == ("", "false")
    await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=True, release="0.3"))
    assert await applied(served) == ("0.3", "False")


async def test_a_system_from_0_3_without_templates_needs_no_mode():
    world = World()
    served = await lead(world)
    await world.ask(served, base.Verb.APPLY, base.Apply(source=with_template("plain")))
    assert await mode(world, await after_0_3(world, served)) == ""


FIELDS = {"0.4": (14, 14), "0.5": (15, 16), "0.6": (16, 18)}
"""The number of fields in a release's target and in an ack that the release has stored."""


async def after_release(world, served, signer, last, event_fields=14, **history):
    """Return the coordinator that follows the release `last`. The release `signer` has signed the target. By default,
    release 0.7.0 has stored an event since then.
    """
    fields = msgspec.structs.astuple(served.ctx.state.content.target.content)[: FIELDS[signer][0]]
    raw = served.ctx.signer.sign("target", msgspec.msgpack.encode((fields[0], fields[1] + 1, *fields[2:])))
    ack = messages.AckState(
        served.ctx.state.version, "", messages.Level.READY, next(iter(messages.Outcome)), names.Epoch(1, 1)
    )
    event = msgspec.structs.astuple(records.Event(0.0, "server", served.ctx.state.version))
    seen = [{mic_world.FIRST: [msgspec.structs.astuple(ack)[: FIELDS[last][1]], 0.0]}]
    writes = [
        commands.put(keys.TARGET, raw),
        commands.put(keys.last_seen_key("central"), msgspec.msgpack.encode(seen)),
        commands.put(keys.event_batch_key(1), msgspec.msgpack.encode([event[:event_fields]])),
    ]
    for entry in served.ctx.state.rollouts.values():
        older = msgspec.structs.replace(entry, **{"was_scheduled": None, "implies_keep": None, **history})
        writes.append(commands.put(keys.rollout(entry.id), records.encode(older)))
    await served.ctx.require_writable().release()
    await memory.MemoryStore.commit(world.store, commands.Txn((), tuple(writes), ()))
    return await lead(world)


async def modes(world, served):
    _, status = await world.ask(served, base.Verb.STATUS, base.Status())
    listed = status["compatibility_modes"]
    assert status["compatibility"] == next((mode for mode in listed if mode != "0.6-commands"), "")
    assert served.ctx.state.content.target.recent_mode == "".join({"0.5", "0.6"}.intersection(listed))
    return " ".join(listed)


@pytest.mark.parametrize(
    ("signer", "last", "history", "expected"),
    [
        ("0.4", "0.4", {}, ""),
        ("0.4", "0.5", {}, "0.5"),
        ("0.5", "0.5", {}, "0.5"),
        ("0.5", "0.5", {"was_scheduled": False}, "0.5"),
        ("0.5", "0.6", {}, ""),
        ("0.5", "0.6", {"was_scheduled": False}, "0.6"),
        ("0.6", "0.6", {"was_scheduled": False, "implies_keep": True}, "0.6"),
        ("0.6", "0.6", {"was_scheduled": False, "implies_keep": False}, ""),
    ],
)
async def test_the_recent_mode_keeps_the_behaviour_of_the_last_release(signer, last, history, expected):
    world = World()
    served = await after_release(world, await lead(world), signer, last, **history)
    assert await modes(world, served) == expected
    await world.apply(served, builders.document())
    assert served.ctx.state.rollouts[served.ctx.state.rollout].implies_keep == bool(expected)
    await served.ctx.require_writable().release()
    assert await modes(world, await lead(world)) == expected


@pytest.mark.parametrize(
    ("signer", "last", "event_fields", "expected"),
    [
        ("0.6", "0.6", 12, "0.6-commands"),
        ("0.5", "0.6", 12, "0.6-commands"),
        ("0.6", "0.6", 14, ""),
        ("0.5", "0.5", 12, "0.5"),
    ],
)
async def test_only_a_system_that_comes_directly_from_0_6_keeps_its_commands(signer, last, event_fields, expected):
    world = World()
    served = await after_release(world, await lead(world), signer, last, event_fields)
    await world.apply(served, builders.document())
    for _ in range(2):
        assert await modes(world, served) == expected
        assert served.ctx.state.content.target.commands_0_6 == (expected == "0.6-commands")
        served = await after_release(world, served, "0.6", "0.6")  # a downgrade drops the field of the target
    await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=False))
    assert await modes(world, await after_release(world, served, "0.6", "0.6", 12)) == ""


async def test_mode_0_6_commands_is_selected_independently_of_the_other_modes():
    world = World()
    served = await lead(world)
    for release, expected in (("0.1", "0.1"), ("0.6-commands", "0.1 0.6-commands"), ("0.6", "0.6 0.6-commands")):
        await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=True, release=release))
        assert await modes(world, served) == expected


async def test_mode_0_5_joins_an_earlier_mode_and_survives_downgrades_until_it_is_turned_off():
    world = World()
    served = await lead(world)
    await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=True))
    await memory.MemoryStore.commit(world.store, commands.Txn((), (commands.delete(keys.RECENT_MODE),), ()))
    served = await after_release(world, served, "0.5", "0.5")
    assert await modes(world, served) == "0.1 0.5"
    served = await after_release(world, served, "0.6", "0.6")
    for release, expected in (("0.2", "0.2 0.5"), ("0.5", "0.5")):
        request = compatibility.SetCompatibility(enabled=True, release=release)
        await world.ask(served, base.Verb.COMPATIBILITY, request)
        assert await modes(world, served) == expected
    await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=False))
    assert await modes(world, await after_release(world, served, "0.5", "0.5")) == ""


async def test_a_system_from_0_5_renders_a_plus_sign_as_that_release_did_until_the_mode_is_turned_off():
    text = with_template({"template": "{{ dial | tojson }}"}).files[0].text
    source = base.Source(files=(base.File("system.yaml", '{"variables": {"dial": +49}, ' + text[1:]),))
    world = World()
    served = await after_release(world, await lead(world), "0.5", "0.5")
    for expected in ('"+49"', "49"):
        _, plan = await world.ask(served, base.Verb.PLAN, base.Plan(source=source))
        assert 'dial: "+49"' in str(plan)
        assert (await world.ask(served, base.Verb.APPLY, base.Apply(source=source)))[0] == ""
        assert served.ctx.state.expanded.roles["web1"].params["files"]["f"] == expected
        await world.ask(served, base.Verb.COMPATIBILITY, compatibility.SetCompatibility(enabled=False))
