"""MIC dies before, or right after, any commit of a rotation: the next one opens the keys that were announced, and ends
it.
"""

import pytest

from coordinator.mic import service
from coordinator.request import context
from coordinator.servers import rotate_keys
from coordinator.state import keys
from coordinator.store import commands
from tests.support import mic_world
from tiercast_core import names
from tiercast_core.propagation.protocol import messages, objects
from tiercast_core.trust import authority, certificates, sealing, signing

pytestmark = pytest.mark.anyio
CALLER = context.Caller("root", "here", "rotate", "")
OWN = certificates.new_key()
PUBLICS = {mic_world.FIRST: certificates.public_pem(OWN)}


class KilledError(Exception):
    """The process of MIC ends here."""


class Killing:
    """At the n-th of the commits of keys; the tree's own (who was seen) count for nothing."""

    def __init__(self, store: mic_world.Store, until: int) -> None:
        self.points = 0
        self.until = until
        store.before = store.after = self.point

    def point(self, txn: commands.Txn) -> None:
        named = [getattr(one, "key", b"") for one in txn.success]
        if not any(one.startswith((b"/config/", keys.encrypted_ca_keys_key(mic_world.FIRST))) for one in named):
            return
        self.points += 1
        if self.points == self.until:
            raise KilledError


async def rotated(served: service.Mic, tree: mic_world.Tree, epoch: int) -> None:
    """Both kinds, and the end of them."""
    at = served.ctx
    tree.connect(mic_world.FIRST)
    await rotate_keys.rotate_ca(at, PUBLICS, CALLER)
    await rotate_keys.rotate_signing_key(at, PUBLICS, CALLER)
    await ended(served, tree, epoch)


async def ended(served: service.Mic, tree: mic_world.Tree, epoch: int) -> None:
    """What MIC does by itself, again and again, with everybody there."""
    await rotate_keys.sign_with_current_key(served.ctx)
    content = served.ctx.state.content
    serials = objects.SerialNumbers(
        content.numbers.target,
        content.trust.content.serial,
        content.admissions[mic_world.FIRST].content.serial,
    )
    issuer = signing.ca_short_id(served.ctx.deps.authority.ca_pem)
    tree.say(
        mic_world.FIRST,
        messages.AckState(
            content.version, content.digest, messages.Level.READY, messages.Outcome.OK, names.Epoch(1, epoch),
            stored_serials=serials, issuer=issuer,
        ),
    )  # fmt: skip
    await rotate_keys.retire(served.ctx)


async def newest(world: mic_world.World) -> authority.Authority:
    """The state as a coordinator finds it when it becomes the leader."""
    item = await world.store.get(keys.encrypted_ca_keys_key(mic_world.FIRST))
    if item is None:
        return world.authority
    found = authority.Authority.decode(sealing.decrypt(OWN, item.value, mic_world.FIRST))
    return found if found.number > world.authority.number else world.authority


async def test_a_rotation_that_died_at_any_commit_is_ended_by_the_next_mic() -> None:
    world = mic_world.World()
    served, tree = await world.open()
    whole = Killing(world.store, 0)
    await rotated(served, tree, 1)
    assert whole.points >= 8
    for until in range(1, whole.points + 1):
        world = mic_world.World()
        served, tree = await world.open()
        Killing(world.store, until)
        with pytest.raises(KilledError):
            await rotated(served, tree, 1)
        world.store.before = world.store.after = lambda _txn: None
        world.authority = await newest(world)
        served, tree = await world.open()
        announced = served.ctx.state.content.trust.content
        assert world.authority.ca_pem in announced.roots, until
        assert served.ctx.signer.key_id in {key.id for key in announced.keys}, until
        tree.connect(mic_world.FIRST)
        await ended(served, tree, 2)
        body = served.ctx.state.content.trust.content
        assert body.roots == (world.authority.ca_pem,), until
        assert set(body.retired) == {key.id for key in body.keys} - {served.ctx.signer.key_id}, until
        raws = [one.raw for one in served.ctx.state.content.admissions.values()]
        raws += [one.value for one in (await served.ctx.store.scan(keys.RECORDS)).items]
        assert {signing.decode_envelope(raw).key for raw in raws} == {served.ctx.signer.key_id}, until
        await rotated(served, tree, 3)  # and it can be begun anew
