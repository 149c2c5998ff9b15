"""A parent that withholds updates, replays old data or activates more than the coordinator has signed is detected and
has no effect."""

import msgspec
import pytest

from nodeagent.servershell import core
from tests.security import cluster
from tests.support import mic_world
from tiercast.api import base
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation.child import object_verifier
from tiercast_core.propagation.protocol import events, messages, objects

OTHERS = (
    events.Parent(names.ServerName("c1"), "10.1.0.11", 7401),
    events.Parent(names.ServerName("n1"), "10.2.0.11", 7402),
)


@pytest.fixture
def made() -> cluster.Cluster:
    return cluster.Cluster()


def fresh(made: cluster.Cluster, count: int, seq: int = 1, trust: int = 2, term: int = 1) -> bytes:
    reported = objects.CoordinatorHeartbeat(1, term, count, names.Serial(1, seq), names.Serial(1, trust))
    return made.sign(objects.Kind.FRESH, reported)


def beat(made: cluster.Cluster, raw: bytes) -> messages.Heartbeat:
    return messages.Heartbeat(raw, made.content.numbers, 0)


def through(
    shell: core.Shell, made: cluster.Cluster, link: names.LinkId, seconds: int, *, seq: int, renew: bool
) -> list[object]:
    """Simulate a parent that sends its own heartbeats for this long. The coordinator's heartbeats that it forwards are
    either new or always the same."""
    outputs: list[object] = []
    for second in range(2, seconds, 2):
        raw = fresh(made, second if renew else 2, seq)
        outputs += shell.handle(events.FrameReceived(link, beat(made, raw)), float(second))
        outputs += shell.handle(events.Tick(), float(second))
    return outputs


@pytest.mark.parametrize("seq", [1, 7])
def test_a_child_that_gets_heartbeats_but_not_the_announced_target_is_stale_within_a_minute(
    made: cluster.Cluster, seq: int
) -> None:
    shell = made.shell()
    link = cluster.linked_upwards(shell, made)
    through(shell, made, link, 60, seq=seq, renew=True)
    assert shell.subscriber.stale_since(60.0) is None
    through(shell, made, link, 70, seq=seq, renew=True)
    since = shell.subscriber.stale_since(70.0)
    assert (since is not None) == (seq == 7)
    if since is not None:
        status = shell.status(70.0)
        assert status.stale_since_s is not None
        assert status.stale_since_s > limits.STALE_S
        assert status.detail.startswith(messages.STALE)


def test_a_child_leaves_a_withholding_parent_once_another_parent_has_newer_data(
    made: cluster.Cluster,
) -> None:
    shell = made.shell()
    cluster.linked_upwards(shell, made)
    shell.subscriber.set_parents(OTHERS, 1.0)
    link = shell.subscriber.link
    assert link is not None
    outputs = through(shell, made, link, 140, seq=1, renew=False)
    assert shell.subscriber.stale_since(139.0) is not None
    dialled = {one.parent.server for one in outputs if isinstance(one, events.Dial)}
    assert "n1" in dialled
    # The connection stays until the other one is open, so everything keeps running.
    assert shell.subscriber.link == link


def test_a_month_old_heartbeat_does_not_count(made: cluster.Cluster) -> None:
    shell = made.shell()
    link = cluster.linked_upwards(shell, made)
    shell.handle(events.FrameReceived(link, beat(made, fresh(made, 500, term=3))), 2.0)
    newest = shell.subscriber.freshness.raw
    for count, term in ((500, 3), (499, 3), (9999, 2)):
        shell.handle(events.FrameReceived(link, beat(made, fresh(made, count, term=term))), 3.0)
        assert shell.subscriber.freshness.raw == newest
        assert shell.subscriber.freshness.received == 2.0


@pytest.mark.parametrize("child", ["ic", "shell"])
def test_only_the_coordinators_signature_activates_a_prepared_revision(made: cluster.Cluster, child: str) -> None:
    """A relay may alter the target as it likes; it cannot sign it."""
    one = made.ic() if child == "ic" else made.shell()
    link = cluster.linked_upwards(one, made)
    before = one.content.target
    assert before is not None
    assert made.content.record is not None
    other = objects.RevisionPointer(2, names.Digest("d" * 64))
    prepared = msgspec.structs.replace(before.content, seq=2, prepared=other)
    raw = made.sign(objects.Kind.TARGET, prepared)
    flipped = msgspec.structs.replace(prepared, seq=3, active=other, prepared=None)
    envelope = msgspec.msgpack.decode(raw)
    envelope[3] = objects.encode(flipped)
    forged = msgspec.msgpack.encode(envelope)
    outputs = cluster.hear(one, link, messages.Offer((made.content.record.raw, forged), None))
    assert not [
        each for each in outputs if isinstance(each, events.Store | events.Accepted | object_verifier.ContentStored)
    ]
    assert one.content.target is before
    assert "object is invalid" in one.verifier.last_rejection_reason


def test_a_month_old_trust_bundle_does_not_restore_a_revoked_server(made: cluster.Cluster) -> None:
    shell = made.shell()
    link = cluster.linked_upwards(shell, made)
    held = made.trust.content
    older = msgspec.structs.replace(held, seq=held.seq - 1, revoked=())
    raw = made.sign(objects.Kind.TRUST, older)
    cluster.hear(shell, link, messages.Offer((raw,), None))
    assert shell.verifier.keyring.revoked == {cluster.sid("r1")}
    assert "older than the current one" in shell.verifier.last_rejection_reason


@pytest.mark.anyio
async def test_nothing_private_is_served_to_anybody() -> None:
    """Documents are requested by digest. Whoever uploaded a draft knows its digest, but the draft is served to
    nobody."""
    world = mic_world.World()
    async with world.running() as (served, tree):
        document = mic_world.basic()
        changed = msgspec.structs.replace(document, servers={**document.servers})
        code, draft = await world.ask(
            served, base.Verb.UPLOAD,
            base.Upload(files=(base.File("a.json", model.canonical(changed).decode() + "\n"),)),
        )  # fmt: skip
        assert code == "", draft
        tree.connect(mic_world.FIRST)
        tree.sent.clear()
        other = names.Digest("0" * 64)
        for digest in (other, names.Digest(draft["draft"])):
            tree.feed(events.FrameReceived(tree.links[mic_world.FIRST], messages.Pull(digest, "", 0)))
        assert [one for one in tree.sent if isinstance(one.frame, messages.Chunk)] == []
        for verb in ("/private/term", "kv.get", "store.get", "private", "servers.renew"):
            tree.feed(events.FrameReceived(tree.links[mic_world.FIRST], messages.Ask(9, verb, "", True, b"/private/")))
        await mic_world.until(lambda: len([s for s in tree.sent if isinstance(s.frame, messages.Answer)]) == 5)
        answers = [one.frame for one in tree.sent if isinstance(one.frame, messages.Answer)]
        assert all(one.code for one in answers)
