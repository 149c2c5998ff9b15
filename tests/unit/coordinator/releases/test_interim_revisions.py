"""A server that rejects the active document gets its release in an interim revision, which changes nothing else."""

import msgspec
import pytest

from coordinator.releases.upgrades import interim_revisions
from nodeagent.servershell.restarts import running
from tests.support import branches, mic_world
from tests.unit.coordinator.releases import upgrade_world
from tiercast.api import base, upgrades
from tiercast_core import names
from tiercast_core.document import model, release_labels
from tiercast_core.propagation import interim, mirror, operations, site_reader
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import events, messages, server_status
from tiercast_core.propagation.transfer import encoding

pytestmark = pytest.mark.anyio
system = upgrade_world.system
PARENT = names.LinkId(1)


async def lock_out(system, **options):
    """Let the site a miss an upgrade and a change, and let a1 reject the change. Return what the site holds."""
    held = system.ctx.state
    await system.set_line("a", is_up=False)
    await system.upload("9.0.0")
    assert (await system.upgrade("9.0.0", at_once=True))[0] == ""
    await system.at_utc(10, 0)
    await system.change(branches.document("v2"), 20, **options)
    system.tree.connect(system.agents["a1"].id)
    reject(system, 1)
    runs(system, str(held.version), held.content.digest)
    return held


def reject(system, number, **fields):
    content = system.ctx.state.content
    refusal = (messages.Level.NONE, messages.Outcome.REFUSED, names.Epoch(2, number), site_reader.UNREADABLE)
    ack = messages.AckState(content.version, content.digest, *refusal, program="0.5.0", platform="riscv64-3.12")
    system.tree.say(system.agents["a1"].id, msgspec.structs.replace(ack, **fields))


def runs(system, version, digest):
    status = server_status.Status("a1", "a", "placed", version, digest, "", "", "", 2, "", "", None, ())
    system.tree.answers[operations.STATUS.name] = ("", operations.STATUS.encode_response(status))


async def step(system):
    """Run the controller, and return the frames of the interim revision and the row of a1 in `upgrade status`."""
    system.tree.sent.clear()
    await interim_revisions.reconcile(system.ctx)
    frames = [one.frame for one in system.tree.sent if isinstance(one.frame, messages.Offer | messages.Chunk)]
    _, status = await system.ask(base.Verb.UPGRADE_STATUS, upgrades.Look())
    return frames, next(row for row in status["servers"] if row["server"] == "a1")


def receive(system, name, held, frames, revision=None):
    """Pass the frames to a server that holds the state `held`, and return its verifier and what it then runs."""
    bodies, server = encoding.BodyCache(), system.agents[name].id
    bodies.add(held.content.digest, held.body)
    taking = object_verifier.Verifier(held.content, bodies, mic_world.CLUSTER, site_reader.check_readable)
    chooser = running.RevisionTracker(server, taking, names.NO_VERSION)
    if revision is not None:
        chooser.content = held.content.with_running(
            msgspec.structs.replace(held.content.target.content.active, revision=revision)
        )
    outputs = [
        *taking.on_offer(PARENT, frames[0]),
        *(one for chunk in frames[1:] for one in taking.on_chunk(PARENT, chunk)),
    ]
    (store,) = (one for one in outputs if isinstance(one, events.Store))
    taking.on_stored(store.ticket)
    chooser.choose(held.content.admissions[server].content, 0.0)
    return taking, chooser.content


async def test_the_server_runs_its_own_revision_with_the_new_release_and_then_accepts_the_real_one(system):
    held = await lock_out(system)
    frames, row = await step(system)
    taking, content = receive(system, "a1", held, frames)
    document = model.decode(taking.bodies.get(content.digest))
    assert (row["state"], content.version, interim.is_interim(content.target)) == (
        "upgrading",
        held.version,
        True,
    )
    assert release_labels.version(release_labels.current(document)) == "9.0.0"
    assert release_labels.with_releases(document, release_labels.of_document(held.document)) == held.document
    assert system.target.follows(taking.content.target.content)

    runs(system, str(held.version), content.digest)
    system.world.clock.now += interim_revisions.AGAIN_S
    assert (await step(system))[0] == []


async def test_another_server_and_a_server_that_has_just_started_another_revision_stay_where_they_are(system):
    held = await lock_out(system)
    frames, _ = await step(system)
    assert receive(system, "a2", held, frames)[1].digest == held.content.digest
    assert receive(system, "a1", held, frames, held.version.revision + 1)[1].digest == held.content.digest


async def test_a_server_on_probation_ignores_the_revision_that_its_previous_version_cannot_read(system):
    held = await lock_out(system)
    taking, _ = receive(system, "a1", held, (await step(system))[0])
    raws = mirror.to_ledger(system.ctx.state.content)
    offer = messages.Offer((raws[mirror.RECORD_KEY], raws[mirror.TARGET_KEY]), None)
    taking.keeps_target = True
    assert taking.on_offer(PARENT, offer) == ()
    taking.keeps_target = False
    assert [type(one.frame) for one in taking.on_offer(PARENT, offer)] == [messages.Pull]


async def test_the_interim_revision_waits_for_the_window(system):
    await lock_out(system, window="22:00-05:00")
    frames, row = await step(system)
    assert (frames, row["state"], "22:00" in row["detail"]) == ([], "waiting", True)
    system.world.clock.ahead += 13 * 3600
    assert (await step(system))[0]


async def test_a_server_that_returns_to_its_old_version_has_failed(system):
    await lock_out(system)
    await step(system)
    reject(system, 2, program="9.0.0", outcome=messages.Outcome.OK, code=messages.UPGRADE_PENDING)
    await step(system)
    reject(system, 3)
    assert (await step(system))[1]["state"] == "failed"
