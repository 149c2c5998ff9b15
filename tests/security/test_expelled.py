"""What is left to a server that was expelled: nothing, on none of its links, under none of its words.

Its own link at every tier is in `test_hop_proof`, the store's port in `test_old_roots`, etcd's API in `test_etcd_api`,
its join line and its name in `test_join_tokens`.
"""

import msgspec
import pytest

from coordinator.mic import service
from coordinator.servers import unplaced
from tests.security import cluster, revocations
from tests.support import mic_world
from tiercast.api import base, servers
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import requests
from tiercast_core.propagation.protocol import events, join_messages, messages
from tiercast_core.trust import certificate_renewal, certificates, join_lines

KINDS = cluster.KINDS
KEY = certificates.new_key()


def test_with_a_server_go_the_links_of_all_its_roles_and_of_everybody_it_spoke_for() -> None:
    """An administrator's requests went on over the web role of a server that was out."""
    made = cluster.Cluster()
    served = made.mic()
    comers = ((KINDS.SHELL, ""), (KINDS.IC, "icn1"), (KINDS.WS, "ws2"), (KINDS.DC, "dc2"))
    for number, (kind, role) in enumerate(comers, 1):
        cluster.come(served, number, cluster.sid("n1"), made.hello(kind, role, "n1"))
    cluster.hear(served, 2, messages.Rollup(1, True, (messages.Row(cluster.sid("n2"), True, made.ack()),)))
    assert set(served.publisher.children) == {1, 2, 3, 4}
    assert served.convergence.facts[cluster.sid("n2")].links
    outputs = revocations.learn(served, made, revocations.revoking(made, "n1"))
    assert {one.link for one in outputs if isinstance(one, events.Close)} == {1, 2, 3, 4}
    assert not served.publisher.children
    assert not served.convergence.facts[cluster.sid("n2")].links, "what it told of others counts no more"
    for number in range(1, 5):
        request = messages.Ask(7, "cfg.apply", "", True, b"")
        assert cluster.hear(served, number, request, 6.0) == ()
    for number, (kind, role) in enumerate(comers, 11):
        answered = cluster.come(served, number, cluster.sid("n1"), made.hello(kind, role, "n1"), 7.0)
        assert [type(one) for one in cluster.sent_frames(answered, messages.Bye)] == [messages.Bye]
    assert not served.publisher.children


@pytest.mark.anyio
async def test_nothing_that_it_signs_is_heeded_once_the_command_has_returned() -> None:
    world = mic_world.World()
    async with world.running() as (served, tree):
        pem = certificates.signing_request(KEY, "n1").decode()
        server = await world.enroll(served, "n1", pem)
        tree.connect(server)
        link = tree.links[server]
        code, _ = await world.ask(served, base.Verb.EXPEL, servers.Expel(server="n1"))
        assert code == ""
        assert link not in served.ctx.master.publisher.children
        before = served.ctx.state.content
        for verb, word in _words(server):
            code, data = await served.handle_request(verb, messages.ChildKind.SHELL, word)
            response = msgspec.json.decode(data)
            assert code == "unauthenticated" or response.get("name") == "n1", (verb, response)
        assert served.ctx.state.content == before
        assert (await served.ctx.servers.try_call(operations.STATUS, server, None)).code == requests.UNREACHABLE
        assert server not in {one.id for one in unplaced.views(served.ctx)}
        await _ic_speaks_for(served, tree, server)


def _words(server: names.ServerId) -> list[tuple[str, bytes]]:
    public, signature = join_lines.sign_leave(KEY, mic_world.CLUSTER, server)
    leave = join_messages.encode(join_messages.LeaveRequest(server, public, signature, rehearse=False))
    same = certificate_renewal.request(mic_world.CLUSTER, server, KEY, KEY, uses=True)
    other = certificate_renewal.request(mic_world.CLUSTER, server, KEY, certificates.new_key(), uses=False)
    return [
        (requests.RENEW, join_messages.encode(join_messages.RelayedRequest(server, same))),
        (requests.RENEW, join_messages.encode(join_messages.RelayedRequest(server, other))),
        (join_messages.LEAVE, join_messages.encode(join_messages.RelayedRequest(server, leave))),
    ]


async def _ic_speaks_for(served: service.Mic, tree: mic_world.Tree, server: names.ServerId) -> None:
    tree.connect_relay("icc1", mic_world.FIRST, server)
    facts = served.ctx.master.convergence.facts.get(server)
    assert facts is None or not facts.links
    assert served.ctx.master.sightings.route_to(server) is None
