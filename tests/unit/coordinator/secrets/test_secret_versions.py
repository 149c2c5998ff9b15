"""Secrets at the coordinator: versions, pins, delivery, permissions and keys."""

import os

import anyio
import msgspec
import pytest

from coordinator.releases.rollout.actions import controller
from coordinator.releases.rollout.planning import windows
from coordinator.request import context
from coordinator.secrets import records, upkeep
from coordinator.servers import rotate_keys
from coordinator.state import chunks, secret_index
from coordinator.store import commands
from tests.support import feature_rows, mic_world, secret_world, shops
from tiercast import errors
from tiercast.api import base, holds, people, secrets, servers, views
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import secret_references
from tiercast_core.propagation.protocol import messages
from tiercast_core.trust import authority, certificates, secret_transfer, secret_values

pytestmark = pytest.mark.anyio
Verb, NAME = base.Verb, secret_world.NAME


@pytest.fixture(autouse=True)
def _fast(monkeypatch):
    monkeypatch.setattr(controller, "POLL_S", 0.001)
    monkeypatch.setattr(mic_world, "DEADLINE_S", 10.0)


async def plan(system, document):
    return await system.ask(Verb.PLAN, base.Plan(source=base.Source(files=(mic_world.file(document),))))


async def states(system):
    uses = (await system.ask(Verb.SECRET_STATUS, secrets.Query(prefix="db/")))[1]["uses"]
    return {use["server"]: (use["version"], use["state"]) for use in uses}


async def test_only_a_server_whose_role_names_a_secret_receives_it():
    async with secret_world.running(b"one") as system:
        assert await system.fetch("n1") == b"one"
        with pytest.raises(errors.NotFoundError):
            await system.fetch("n3")
        outsider = msgspec.structs.replace(system.identities["n3"], server_id=system.ids["n1"])
        request = secret_transfer.Download(*system.active).request(outsider)
        assert (await system.respond(request))[0] == "unauthenticated"
        assert (await system.respond(b"junk"))[0] == "unauthenticated"


@pytest.mark.parametrize(
    "size", [1, secret_transfer.PIECE_BYTES - 33, secret_transfer.PIECE_BYTES, limits.SECRET_BYTES]
)
async def test_a_binary_value_survives_byte_for_byte(size):
    value = (os.urandom(size) + b"\x80\0\r\n\0")[-size:]
    async with secret_world.running(value) as system:
        assert await system.fetch("n1") == await system.get() == value


async def test_a_relay_cannot_substitute_a_value():
    async with secret_world.running(b"one") as system:
        identity, download = system.identities["n1"], secret_transfer.Download(*system.active)
        wanted, _signer = secret_transfer.verify_request(mic_world.CLUSTER, download.request(identity))
        forged = secret_transfer.encrypt_chunk(wanted, secret_values.new_payload(b"forged"))
        with pytest.raises(errors.DamagedError):
            download.handle_response(identity, msgspec.json.encode(forged))


async def test_a_rotation_is_one_revision_that_changes_only_the_roles_that_use_the_secret():
    async with secret_world.running(b"one") as system:
        before, old = system.at.ctx.state, system.active
        code, stored = await system.put(b"two", message="quarterly")
        after = system.at.ctx.state
        assert (code, stored["version"], after.version.revision) == ("", 2, before.version.revision + 1)
        assert after.records[after.version.revision].message == "secret db/north: version 2 (quarterly)"
        assert {name for name, role in after.expanded.roles.items() if role != before.expanded.roles[name]} == {
            "web1",
            "web2",
        }
        assert "-> version 2 (" in stored["applied"]["plan_text"]
        assert await states(system) == {"n1": (1, "outdated"), "n2": (1, "outdated")}
        system.obey("n2")
        assert await states(system) == {"n1": (2, "current"), "n2": (0, "unknown")}
        with pytest.raises(errors.NotFoundError):
            await system.fetch("n1", old)
        assert (await system.put(b"two"))[1]["unchanged"]
        assert (await system.use())[1]["unchanged"]
        files = base.Source(files=(mic_world.file(secret_world.document()),))
        assert (await system.ask(Verb.DIFF, views.Diff(new=files)))[1]["same"]


@pytest.mark.parametrize(("outcome", "state"), [(messages.Outcome.FAILED, "failed"), (messages.Outcome.OK, "pending")])
async def test_the_status_shows_the_old_version_of_a_role_that_fell_back_or_waits(outcome, state):
    async with secret_world.running(b"one") as system:
        old = system.active.pin
        await system.put(b"two")
        await system.put(b"three")
        content, level = system.at.ctx.state.content, messages.Level.ACCEPTED
        for server, pins in (("n1", ("1-" + "0" * 32, old)), ("n2", ())):
            report = messages.RoleAck(f"web{server[1]}", level, outcome, secrets=pins)
            epoch = names.Epoch(99, 1)
            ack = messages.AckState(content.version, content.digest, level, outcome, epoch, roles=(report,))
            system.tree.say(system.ids[server], ack)
        assert await states(system) == {"n1": (1, state), "n2": (0, state)}


async def test_a_role_that_gets_its_own_secret_causes_no_warning_about_earlier_secrets():
    async with secret_world.running(b"one") as system:
        await system.put(b"other", "db/other")
        plain = msgspec.to_builtins(secret_world.document())
        plain["templates"]["client"]["params"]["secrets"]["db"]["from"] = NAME
        plain["roles"]["web2"]["params"] = {"secrets": {"db": {"from": "db/other"}}}
        code, applied = await system.world.apply(system.at, msgspec.convert(plain, type(secret_world.document())))
        assert (code, [warning for warning in applied["warnings"] if warning.startswith("secrets")]) == (
            "",
            [],
        )


async def test_a_rollback_keeps_the_current_value():
    async with secret_world.running(b"one") as system:
        first = system.at.ctx.state.version.revision
        await system.use(port=81)
        await system.put(b"two")
        code, applied = await system.ask(Verb.ROLLBACK, base.Rollback(to=first))
        assert (code, [warning.partition(":")[0] for warning in applied["warnings"]]) == ("", ["secrets"])
        assert system.at.ctx.state.expanded.roles["web1"].params["command"] == ["/bin/web", "80"]
        assert await system.fetch("n1") == b"two"
        await system.use(pin=(await records.get(system.at.ctx, NAME)).versions[0].pin)
        assert system.active.version == 2


async def test_an_aborted_rotation_is_never_rolled_out_by_a_later_change():
    async with secret_world.running(b"one") as system:
        code, stored = await system.put(b"two", stages=("server:n1", "rest"))
        assert (code, stored["applied"]["staged"]) == ("", True)
        await mic_world.until(lambda: system.running()["n1"] > system.running()["n2"])
        system.obey()
        assert await states(system) == {"n1": (2, "staged"), "n2": (1, "current")}
        assert (await system.put(b"three"))[0] == "conflict"
        assert (await system.put(b"two", stages=("server:n1", "rest")))[1]["unchanged"]
        assert (await system.steer("abort"))[0] == ""
        system.obey()
        await mic_world.until(lambda: system.at.ctx.state.latest_rollout.in_progress is None)
        await system.use(users=())
        await system.use()
        assert await system.fetch("n1") == b"one"
        assert (await system.put(b"two"))[1]["version"] == 2


@pytest.mark.parametrize(("at_once", "period"), [(False, "22:00-05:00"), (True, None)])
async def test_a_rotation_does_not_end_the_wait_for_a_maintenance_window(monkeypatch, at_once, period):
    async with secret_world.running(b"one") as system:
        ctx = system.at.ctx
        assert (await system.put(b"two", window="22:00-05:00"))[0] == ""
        monkeypatch.setattr(windows, "servers_still_waiting", lambda _ctx: {system.ids["n1"]: ()})
        await mic_world.until(lambda: ctx.state.latest_rollout.record.activated)
        assert (await system.put(b"three", at_once=at_once))[0] == ""
        record = ctx.state.latest_rollout.in_progress
        assert (record and record.policy.window) == period


async def test_a_secret_that_is_used_again_has_its_last_rolled_out_value():
    async with secret_world.running(b"one") as system:
        await system.put(b"two")
        await system.use(users=())
        await system.use()
        assert await system.fetch("n1") == b"two"


async def test_a_rejected_or_dry_rotation_stores_nothing():
    async with secret_world.running(b"one") as system:
        assert (await system.put(b"two", dry_run=True))[1]["version"] == 2
        await system.ask(Verb.FREEZE, holds.Freeze(seconds=60, message="stocktaking"))
        assert (await system.put(b"two"))[0] != ""
        assert [version.number for version in (await records.get(system.at.ctx, NAME)).versions] == [1]


async def test_concurrent_rotations_and_applies_lose_nothing():
    async with secret_world.running(b"one") as system:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(lambda: system.use(port=81))
            tasks.start_soon(system.put, b"two")
            tasks.start_soon(system.put, b"three")
        assert system.at.ctx.state.expanded.roles["web1"].params["command"] == ["/bin/web", "81"]
        assert system.active.version == 3


async def test_bad_input_is_rejected():
    async with secret_world.running() as system:
        code, problem = await plan(system, secret_world.document())
        assert code == "invalid"
        assert "db/north" in problem["detail"]
        assert "site north" in problem["detail"]
        assert (await system.put(b"x" * (limits.SECRET_BYTES + 1)))[0] == "too_large"
        assert (await system.put(b""))[0] == "usage"
        for name in ("", "/db", "db/", "a//b", "../a", "a b", "a\n", "x" * 201):
            assert (await system.put(b"value", name))[0] == "usage"
        await system.put(b"a\0b")
        assert (await system.use(environment="PASSWORD"))[0] == "invalid"
        await system.put(b"text")
        assert (await system.use(environment="PASSWORD"))[0] == ""
        assert (await system.put(b"a\0b"))[0] == "invalid"
        assert (await system.ask(Verb.SECRET_REMOVE, secrets.Remove(name=NAME)))[0] == "refused"
        await system.use(users=())
        assert (await system.ask(Verb.SECRET_REMOVE, secrets.Remove(name=NAME)))[1]["versions"] == 2
        assert await system.get() == "not_found"
        assert not (await system.world.store.scan(records.VALUES)).items


async def test_old_versions_are_deleted():
    async with secret_world.running(b"one") as system:
        for number in range(2, limits.SECRET_VERSIONS + 3):
            await system.put(b"value %d" % number, keep=0)  # a replica that waits for its turn keeps its version
        assert await system.get(version=2) == "not_found"
        assert await system.get(version=3) == b"value 3"
        assert len((await system.world.store.scan(records.VALUES)).items) == limits.SECRET_VERSIONS


@pytest.mark.usefixtures("example_features")
async def test_the_plan_names_old_servers():
    async with secret_world.running() as system:
        await system.put(b"one")
        content = system.at.ctx.state.content
        old = messages.AckState(
            content.version,
            content.digest,
            messages.Level.READY,
            messages.Outcome.OK,
            names.Epoch(99, 1),
            max_protocol=feature_rows.OLD,
        )
        system.tree.say(system.ids["n2"], old)
        planned = (await plan(system, secret_world.document()))[1]
        assert planned["verdict"] == "refused"
        assert any("n2" in refusal["message"] for refusal in planned["plan"]["refusals"])
        system.tree.leave(system.ids["n2"])
        planned = (await plan(system, secret_world.document()))[1]
        (warning,) = (warning for warning in planned["plan"]["warnings"] if warning["rule"] == "D13")
        assert (planned["verdict"], "n2 (0.13.0, offline)" in warning["message"]) == ("direct", True)
        system.tree.say(system.ids["n1"], old)  # it runs the site's relay
        assert (await plan(system, secret_world.document(("n3",))))[1]["verdict"] == "refused"


async def test_a_token_writes_only_below_its_prefix_and_only_an_administrator_reads():
    async with secret_world.running(b"one") as system:
        world, coordinator = system.world, system.at
        await system.put(b"other", "tls/key")
        await world.add(coordinator, "eve", "administrator")

        async def token(role, *scopes):
            return {"token": await world.new_token(coordinator, "eve", role=role, scopes=scopes)}

        writer = await token("operator", "secrets:db/:rw")
        assert (await system.put(b"two", how=writer))[0] == ""
        assert (await system.put(b"two", "tls/key", how=writer))[0] == "not_allowed"
        assert (await system.put(b"two", "api", how=writer))[1]["hint"].endswith(" secrets:api:rw")
        assert (await system.put(b"three", how=writer, at_once=True))[0] == "not_allowed"
        assert [row["name"] for row in (await system.ask(Verb.SECRETS, secrets.Query(), **writer))[1]["secrets"]] == [
            NAME
        ]
        assert await system.get(**writer) == "not_allowed"
        for how in (
            await token("operator"),
            await token("administrator", "cfg"),
            await token("administrator", "secrets:r"),
        ):
            assert (await system.put(b"three", how=how))[0] == "not_allowed"
            assert await system.get(**how) == "not_allowed"
        assert await system.get("tls/key", **await token("administrator", "secrets:db/:rw")) == "not_allowed"
        assert await system.get(**await token("administrator")) == b"two"
        audit = (await system.ask(Verb.AUDIT, people.ListAudit()))[1]["entries"]
        assert [entry["outcome"] for entry in audit if entry["verb"] == Verb.SECRET_REVEAL].count("ok") == 1


async def test_expel_lists_what_the_server_received_even_if_its_role_has_moved():
    async with secret_world.running(b"one") as system:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(system.fetch, "n1")
            tasks.start_soon(system.fetch, "n2")
        await system.use(users=("n1", "n3"))

        async def expel(server):
            return (await system.ask(Verb.EXPEL, servers.Expel(server=server)))[1]["secrets"]

        assert await expel("n2") == [{"name": NAME, "version": 1, "is_current": True, "in_use": True}]
        assert await expel("n3") == []
        assert await system.fetch("n3") == "unauthenticated"
        await system.put(b"two")
        assert await expel("n1") == [{"name": NAME, "version": 1, "is_current": False, "in_use": True}]


async def test_a_key_rotation_encrypts_every_value_again_and_old_snapshots_stay_readable():
    async with secret_world.running(b"one") as system:
        ctx, pin = system.at.ctx, system.active.pin
        prefix, old_key = records.VALUES + pin.encode() + b"/", ctx.deps.authority.secret_keys()[0]
        snapshot = await chunks.read(ctx.store, prefix)
        publics = {mic_world.FIRST: certificates.public_pem(certificates.new_key())}
        caller = context.Caller("root", "local", "server.rotate-keys", "")
        await rotate_keys.rotate_signing_key(ctx, publics, caller)
        await rotate_keys.rotate_ca(ctx, publics, caller)
        await upkeep.reencrypt(ctx)
        with pytest.raises(errors.DamagedError):
            secret_values.decrypt(old_key, await chunks.read(ctx.store, prefix), pin)
        assert await system.fetch("n1") == b"one"
        restored = authority.Authority.decode(ctx.deps.authority.encode())
        assert secret_values.value_of(secret_values.decrypt(restored.secret_keys()[1], snapshot, pin)) == b"one"
        everything = msgspec.msgpack.encode(system.world.store.commits)
        assert not any(key in everything for key in restored.secret_keys())


async def test_a_store_that_has_lost_a_secret_still_accepts_changes_and_a_new_value():
    async with secret_world.running(b"one") as system:
        await system.put(b"two")
        ctx, before = system.at.ctx, system.active
        async with ctx.write_lock:
            lost = (commands.delete_prefix(secret_index.PREFIX), commands.delete_prefix(records.VALUES))
            await ctx.commit(context.Change(lost, ctx.state))
        code, applied = await system.use(port=81)
        assert (code, system.active) == ("", before)
        assert any(warning.startswith("secrets: ") for warning in applied["warnings"])
        assert (await system.ask(Verb.SECRETS, secrets.Query()))[1]["secrets"][0]["lost"]
        assert (await system.put(b"again"))[1]["version"] == 3
        assert await system.fetch("n1") == b"again"


async def test_setting_a_lost_secret_to_its_old_value_changes_no_revision():
    async with secret_world.running(b"one") as system:
        await system.put(b"two")
        ctx, before = system.at.ctx, system.at.ctx.state.version
        async with ctx.write_lock:
            lost = (commands.delete_prefix(secret_index.PREFIX), commands.delete_prefix(records.VALUES))
            await ctx.commit(context.Change(lost, ctx.state))
        assert (await system.put(b"two"))[1]["version"] == 2
        assert ctx.state.version == before
        assert await system.fetch("n1") == b"two"


async def test_a_role_that_overrides_the_name_in_its_template_gets_its_own_pin():
    async with secret_world.running(b"one") as system:
        await system.put(b"shared", "db/shared")
        await system.put(b"own", "db/own")
        plain = msgspec.json.decode(msgspec.json.encode(secret_world.document(shops.SERVERS, **{"from": "db/shared"})))
        plain["roles"]["web2"]["params"] = {"secrets": {"db": {"from": "db/own"}}}
        plain["roles"]["web3"]["params"] = {"secrets": {"db": None}}
        assert (await system.world.apply(system.at, msgspec.convert(plain, type(shops.document(80)))))[0] == ""
        expanded = system.at.ctx.state.expanded
        values = {
            server: [await system.fetch(server, one) for one in secret_references.of_server(expanded, server)]
            for server in shops.SERVERS
        }
        assert values == {"n1": [b"shared"], "n2": [b"own"], "n3": [], "n4": [b"shared"]}


async def test_a_rotation_keeps_the_source_and_a_new_source_keeps_the_rotation():
    async with secret_world.running(b"one") as system:
        source = mic_world.file(secret_world.document())
        await system.put(b"two")
        shown = (await system.ask(Verb.SHOW, base.Show(document=True)))[1]
        assert [file["text"] for file in shown["files"]] == [source.text]
        before = system.at.ctx.state
        await system.ask(
            Verb.APPLY, base.Apply(source=base.Source(files=(base.File("a.yaml", f"# new\n{source.text}"),)))
        )
        after = system.at.ctx.state
        assert (after.version.revision, after.body) == (before.version.revision + 1, before.body)
