"""Servers that no revision names: where they are is known whatever they are linked to, and a rotation reaches them
there.

Behind an IC they showed as having no link, and kept every rotation open for ever.
"""

import msgspec
import pytest

from coordinator.mic import service
from coordinator.request import context
from coordinator.servers import rotate_keys, unplaced
from tests.security import cluster
from tests.support import agent_status, builders, mic_world
from tiercast.api import base, servers
from tiercast_cli.local.coordinator import trust
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation import convergence, operations
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.trust import certificates, signing

pytestmark = pytest.mark.anyio
CALLER = context.Caller("root", "here", "rotate", "")
OWN = certificates.new_key()
PUBLICS = {mic_world.FIRST: certificates.public_pem(OWN)}
IC = names.LinkId(77)


def holding(served: service.Mic, server: names.ServerId, epoch: int) -> messages.AckState:
    """What it says once it holds everything, and a certificate of the newest CA."""
    content = served.ctx.state.content
    serials = objects.SerialNumbers(
        content.numbers.target, content.trust.content.serial, content.admissions[server].content.serial
    )
    return messages.AckState(
        content.version, content.digest, messages.Level.READY, messages.Outcome.OK, names.Epoch(1, epoch),
        stored_serials=serials, issuer=signing.ca_short_id(served.ctx.deps.authority.ca_pem),
    )  # fmt: skip


class Site:
    """The IC on c1, and what it tells."""

    def __init__(self, served: service.Mic, tree: mic_world.Tree) -> None:
        self._served = served
        self._tree = tree
        self._seq = 0

    async def begin(self, world: mic_world.World) -> None:
        plain = builders.written(mic_world.basic())
        plain["roles"]["icc1"] = {"type": "ic"}
        plain["structure"]["central"]["c1"].append("icc1")
        code, answer = await world.apply(self._served, msgspec.convert(plain, model.Document))
        assert code == "", answer
        self._tree.connect(mic_world.FIRST)
        self.come()

    def come(self) -> None:
        admission = self._served.ctx.state.content.admissions[mic_world.FIRST]
        kind = messages.ChildKind.IC
        hello = messages.Hello(
            1,
            mic_world.CLUSTER,
            kind,
            "icc1",
            1,
            objects.SerialNumbers(),
            "",
            admission.raw,
            None,
            max_protocol=messages.PROTOCOL,
        )
        self._tree.feed(events.ChildConnected(IC, mic_world.FIRST, events.PeerAuthInfo(admission.content.key_digest)))
        self._tree.feed(events.FrameReceived(IC, hello))

    def tell(self, *rows: messages.Row, full: bool = False) -> None:
        self._seq += 1
        self._tree.feed(events.FrameReceived(IC, messages.Rollup(self._seq, full or self._seq == 1, rows)))

    def go(self) -> None:
        self._tree.feed(events.Disconnected(IC, "gone"))
        self._seq = 0


def server_view(served: service.Mic, server: names.ServerId) -> base.ServerView:
    (found,) = [one for one in unplaced.views(served.ctx) if one.id == server]
    return found


async def test_an_unassigned_server_behind_a_relay_is_shown_connected_responds_and_delays_no_rotation() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        site, at = Site(served, tree), served.ctx
        await site.begin(world)
        server = await world.enroll(served, "n9")
        assert (server_view(served, server).linked, server_view(served, server).reason) == (
            False,
            "not listed in the document",
        )
        site.tell(messages.Row(server, True, None, "certificate expired"))
        shown = server_view(served, server)
        assert shown.linked
        assert shown.reason == "certificate expired; not listed in the document; connected through icc1 at central"
        tree.answers["status"] = ("", agent_status.encoded({"accepted": "0.0"}))
        assert (await at.servers.call(operations.STATUS, server, None)).accepted == "0.0"
        await rotate_keys.rotate_ca(at, PUBLICS, CALLER)
        tree.say(mic_world.FIRST, holding(served, mic_world.FIRST, 1))
        (waited,) = rotate_keys.progress(at).waits_for
        assert waited == rotate_keys.LaggingServer("n9", server, True, "connected through icc1 at central")
        assert not await rotate_keys.retire(at)
        site.tell(messages.Row(server, True, holding(served, server, 1)))
        site.go()  # its last report remains valid
        assert not server_view(served, server).linked
        assert await rotate_keys.retire(at)


async def test_what_an_ic_says_of_one_binds_nobody_once_it_has_a_place() -> None:
    """A number that no server reaches would have made it deaf for ever."""
    world = mic_world.World()
    async with world.running() as (served, tree):
        site, at = Site(served, tree), served.ctx
        await site.begin(world)
        server = await world.enroll(served, "n9")
        site.tell(messages.Row(server, True, holding(served, server, 2**40)))
        facts = at.master.convergence.facts.get(server)
        assert facts is None or (facts.ack is None and not facts.links)
        assert at.master.sightings.ack(server) is not None
        plain = builders.written(at.state.document)
        plain["servers"]["n9"] = {"interfaces": {"lan": "10.1.0.19"}}
        plain["structure"]["central"]["n9"] = []
        code, answer = await world.apply(served, msgspec.convert(plain, model.Document))
        assert code == "", answer
        assert at.master.sightings.ack(server) is None
        tree.connect(server)
        tree.say(server, holding(served, server, 1))
        assert at.master.convergence.facts[server].sync is convergence.Sync.CONVERGED


async def test_a_full_table_without_it_and_one_that_is_out_show_no_link() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        site = Site(served, tree)
        await site.begin(world)
        server = await world.enroll(served, "n9")
        site.tell(messages.Row(server, True, None))
        assert server_view(served, server).linked
        site.tell(full=True)
        assert not server_view(served, server).linked
        site.tell(messages.Row(server, True, None))
        site.tell(messages.Row(server, False, None))
        assert not server_view(served, server).linked
        site.tell(messages.Row(server, True, None))
        request = servers.Expel(server="n9")
        code, answer = await world.ask(served, base.Verb.EXPEL, request)
        assert code == "", answer
        assert served.ctx.master.sightings.route_to(server) is None
        site.tell(messages.Row(server, True, holding(served, server, 1)))
        assert served.ctx.master.sightings.route_to(server) is None
        assert (await served.ctx.servers.try_call(operations.STATUS, server, None)).code == requests.UNREACHABLE


async def test_linked_to_mic_itself_it_says_so() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        server = await world.enroll(served, "n9")
        tree.connect(server)
        assert server_view(served, server).reason == f"not listed in the document; {unplaced.DIRECTLY}"


def test_an_ic_tells_of_a_parked_server_and_carries_its_request_for_a_certificate() -> None:
    made = cluster.Cluster()
    ic = made.ic()
    up = cluster.linked_upwards(ic, made)
    outputs = cluster.come(ic, 5, "id-p1", made.hello(cluster.KINDS.SHELL, "", "p1"))
    state = made.ack(level=messages.Level.NONE, digest=names.Digest(""), version=names.NO_VERSION)
    outputs += cluster.hear(ic, 5, messages.Ack(state))
    outputs += ic.handle(events.Tick(), 3.0)
    rows = [row for one in cluster.sent_frames(outputs, messages.Rollup) for row in one.rows]  # type: ignore[union-attr]
    assert messages.Row(cluster.sid("p1"), True, state) in rows
    request = cluster.hear(ic, 5, messages.Ask(1, requests.RENEW, "", True, b"x"))
    (sent,) = [one for one in request if isinstance(one, events.Send)]
    assert sent.links == (up,)


@pytest.mark.parametrize(
    ("waited", "expected_text"),
    [
        (rotate_keys.LaggingServer("n1", names.ServerId("i1"), False, ""), "tiercast server expel n1"),
        (rotate_keys.LaggingServer("n2", names.ServerId("i2"), True, ""), "tiercast server expel i2"),
        (
            rotate_keys.LaggingServer("n3", names.ServerId("i3"), True, "connected through icc1 at central"),
            "automatically",
        ),
    ],
)
def test_a_rotation_that_waits_says_for_whom_and_what_to_do(
    waited: rotate_keys.LaggingServer, expected_text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    trust._print_rotation_progress(rotate_keys.RotationProgress(2, 1, (waited,), 1))
    out = capsys.readouterr().out
    assert f"waiting for   {waited.name}\n" in out
    assert expected_text in out
