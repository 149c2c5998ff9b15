"""The permission table of a hop: the outcome for each kind of parent, kind of child and membership record, what each
scope may read and send, and who may send which request.

The table deliberately duplicates the product's rules, so that a change of permissions must be made in both places."""

from collections.abc import Callable

import pytest

from nodeagent.servershell import core
from nodeagent.servershell import events as shell_events
from tests.security import cluster
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.propagation.parent import publisher, requests
from tiercast_core.propagation.protocol import events, messages, objects, permissions

KINDS = cluster.KINDS
PLACES = {"here": "n", "elsewhere": "c", "parked": "p1", "expelled": "x1", "revoked": "r1", "unknown": "u1"}
"""The connecting server for each case, as seen from n1 and its site relay. In the first two cases, it is the server
with the roles, if there is one."""

NOBODY = dict.fromkeys(PLACES, "refused")
ROLE = {**NOBODY, "here": "nothing", "elsewhere": "nothing"}
SERVER = {**NOBODY, "here": "server", "elsewhere": "server", "parked": "parked"}
TABLE: dict[str, dict[str, dict[str, str]]] = {
    "mic": {
        "ic": {**NOBODY, "here": "everything", "elsewhere": "everything"},
        "shell": SERVER,
        "node": NOBODY,
        "ws": ROLE,
        "dc": ROLE,
        "local": NOBODY,
        "unknown": NOBODY,
    },
    "ic": {
        "ic": NOBODY,
        "shell": {**SERVER, "elsewhere": "refused"},
        "node": NOBODY,
        "ws": NOBODY,
        "dc": NOBODY,
        "local": NOBODY,
        "unknown": NOBODY,
    },
    "shell": {
        "ic": NOBODY,
        "shell": SERVER,
        "node": NOBODY,
        "ws": NOBODY,
        "dc": NOBODY,
        "local": NOBODY,
        "unknown": NOBODY,
    },
}
OVER_UNIX = {
    "ic": "refused",
    "shell": "refused",
    "node": "node",
    "ws": "refused",
    "dc": "refused",
    "local": "nothing",
    "unknown": "refused",
}


@pytest.fixture(scope="module")
def made() -> cluster.Cluster:
    return cluster.Cluster()


def machine(made: cluster.Cluster, kind: str) -> cluster.Machine:
    makers: dict[str, Callable[[], cluster.Machine]] = {
        "mic": made.mic,
        "ic": made.ic,
        "shell": made.shell,
    }
    return makers[kind]()


def scope_of(parent: cluster.Machine, link: int) -> str:
    sides = [parent.peers, parent.below] if isinstance(parent, core.Shell) else [parent.publisher]
    found = [side.children[names.LinkId(link)] for side in sides if link in side.children]
    return str(found[0].admit.scope.value) if found else "refused"


def server_of(kind: str, place: str) -> str:
    server = PLACES[place]
    if place not in {"here", "elsewhere"}:
        return server
    return f"{server}1" if (kind, f"{server}1") in cluster.ROLES else f"{server}2"


def test_every_kind_of_child_has_a_row_at_every_parent() -> None:
    assert set(OVER_UNIX) == set(KINDS)
    for rows in TABLE.values():
        assert set(rows) == set(KINDS)
        assert all(set(row) == set(PLACES) for row in rows.values())


@pytest.mark.parametrize("parent", list(TABLE))
def test_a_child_gets_what_the_table_says_and_nothing_else(made: cluster.Cluster, parent: str) -> None:
    found: dict[str, dict[str, str]] = {}
    for kind in KINDS:
        for place in PLACES:
            server = server_of(kind, place)
            name = cluster.ROLES.get((kind, server), "" if kind == "shell" else str(cluster.NODE))
            served = machine(made, parent)
            outputs = cluster.come(served, 1, cluster.sid(server), made.hello(kind, name, server))
            scope = scope_of(served, 1)
            found.setdefault(kind, {})[place] = scope
            assert len(cluster.sent_frames(outputs, messages.Bye)) == (scope == "refused")
            assert any(isinstance(one, events.Close) for one in outputs) == (scope == "refused")
    assert found == TABLE[parent]


def test_the_unix_socket_admits_workers_and_local_programs_of_this_server(made: cluster.Cluster) -> None:
    for kind in KINDS:
        served = made.shell()
        cluster.come(served, 1, "process 7", made.hello(kind, cluster.NODE))
        assert scope_of(served, 1) == OVER_UNIX[kind]
    served = made.shell()
    cluster.come(served, 1, "process 7", made.hello(KINDS.NODE, "mic1@10.1.0.11"))
    assert scope_of(served, 1) == "refused"


def test_a_role_can_connect_only_under_its_own_identity(made: cluster.Cluster) -> None:
    """A role is rejected if it gives the name of another server's role, of a role of another type, or of no role."""
    for kind, name, server in (
        (KINDS.WS, "ws1", "n1"),
        (KINDS.WS, "dc2", "n1"),
        (KINDS.DC, "ws2", "n1"),
        (KINDS.IC, "icc1", "n1"),
        (KINDS.IC, "ws2", "n1"),
        (KINDS.IC, "web1", "n1"),
        (KINDS.IC, "", "n1"),
        (KINDS.SHELL, "another", "n1"),
    ):
        served = made.mic()
        cluster.come(served, 1, cluster.sid(server), made.hello(kind, name, server))
        assert scope_of(served, 1) == "refused", (kind, name)


def test_tls_identifies_a_peer_that_presents_a_foreign_or_old_membership_record(
    made: cluster.Cluster,
) -> None:
    for server, shown in (("u1", "n1"), ("p1", "n1"), ("x1", "n1"), ("u1", "c1")):
        served = made.ic()
        hello = made.hello(KINDS.SHELL, "", shown)
        cluster.come(served, 1, cluster.sid(server), hello)
        assert scope_of(served, 1) == ("parked" if server == "p1" else "refused")
    old = made.admission("x1", 1, cluster.STATE.PLACED, "north")
    served = made.ic()
    cluster.come(served, 1, cluster.sid("x1"), made.hello(KINDS.SHELL, "", admission=old.raw))
    assert scope_of(served, 1) == "refused"


def test_another_cluster_and_another_age_are_refused(made: cluster.Cluster) -> None:
    for changes in ({"cluster": "other"}, {"protocol": 3}, {"protocol": -1}, {"protocol": 2**63}):
        served = made.mic()
        cluster.come(served, 1, cluster.sid("n1"), made.hello(KINDS.SHELL, "", "n1", **changes))
        assert scope_of(served, 1) == "refused"


def test_an_expelled_server_is_disconnected_as_soon_as_the_change_is_stored(made: cluster.Cluster) -> None:
    served = made.ic()
    cluster.come(served, 1, cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2"))
    expelled = made.admission("n2", 99, cluster.STATE.EXPELLED, "north")
    parent = cluster.linked_upwards(served, made)
    outputs = cluster.hear(served, parent, messages.Offer((expelled.raw,), None))
    (store,) = [one for one in outputs if isinstance(one, events.Store)]
    outputs = served.handle(events.StoreResult(store.ticket), 2.0)
    assert scope_of(served, 1) == "refused"
    assert events.Close(names.LinkId(1), "this server is expelled") in outputs


# --- what a scope may read and send ---------------------------------------------------------------------------------

READS = {
    permissions.Scope.EVERYTHING: {"target", "record", "trust", "admissions", "body"},
    permissions.Scope.SERVER: {"target", "record", "trust", "admission", "body"},
    permissions.Scope.PARKED: {"trust", "admission"},
    permissions.Scope.NODE: {"target", "record", "trust", "body"},
    permissions.Scope.NOTHING: set(),
}
SAYS = {
    permissions.Scope.EVERYTHING: {"offer", "chunk", "rollup"},
    permissions.Scope.SERVER: {"offer", "chunk", "ack"},
    permissions.Scope.PARKED: {"offer", "chunk", "ack"},
    permissions.Scope.NODE: {"ack"},
    permissions.Scope.NOTHING: set(),
}


def admitted(made: cluster.Cluster, scope: permissions.Scope) -> publisher.Publisher:
    verdict = publisher.Admit(scope, names.ServerName("n1"))
    return publisher.Publisher(
        cluster.CLUSTER,
        cluster.sid("c1"),
        made.content,
        made.body_cache(),
        lambda _peer, _hello, _proof: verdict,
    )


def test_every_scope_has_a_row() -> None:
    assert set(READS) == set(SAYS) == set(permissions.Scope)


@pytest.mark.parametrize("scope", list(permissions.Scope))
def test_a_scope_reads_only_what_the_table_allows(made: cluster.Cluster, scope: permissions.Scope) -> None:
    served = admitted(made, scope)
    link = names.LinkId(1)
    served.handle(events.ChildConnected(link, cluster.sid("n1")), 0.0)
    outputs = served.handle(events.FrameReceived(link, made.hello(KINDS.SHELL, "")), 0.0)
    raws = [raw for offer in cluster.sent_frames(outputs, messages.Offer) for raw in offer.objects]  # type: ignore[union-attr]
    content = made.content
    assert content.target is not None
    assert content.record is not None
    found = {
        word
        for word, raw in (
            ("target", content.target.raw),
            ("record", content.record.raw),
            ("trust", content.trust.raw),
        )
        if raw in raws
    }
    own = content.admissions[cluster.sid("n1")].raw
    others = {one.raw for one in content.admissions.values()} - {own}
    found |= {"admissions"} if others <= set(raws) else {"admission"} if own in raws else set()
    assert bool(others & set(raws)) == ("admissions" in found)
    offered = any(offer.body is not None for offer in cluster.sent_frames(outputs, messages.Offer))  # type: ignore[union-attr]
    pull = messages.Pull(made.digest, "", 0)
    pulled = cluster.sent_frames(served.handle(events.FrameReceived(link, pull), 0.0), messages.Chunk)
    assert bool(pulled) == offered
    found |= {"body"} if pulled else set()
    assert found == READS[scope]
    again = served.handle(events.FrameReceived(link, messages.Newest(objects.SerialNumbers())), 0.0)
    assert [raw for offer in cluster.sent_frames(again, messages.Offer) for raw in offer.objects] == raws  # type: ignore[union-attr]


@pytest.mark.parametrize("scope", list(permissions.Scope))
def test_a_scope_sends_only_what_the_table_allows(made: cluster.Cluster, scope: permissions.Scope) -> None:
    served = admitted(made, scope)
    link = names.LinkId(1)
    served.handle(events.ChildConnected(link, cluster.sid("n1")), 0.0)
    served.handle(events.FrameReceived(link, made.hello(KINDS.SHELL, "")), 0.0)
    frames: dict[str, messages.AnyFrame] = {
        "offer": messages.Offer((b"x",), None),
        "chunk": messages.Chunk(made.digest, "", 0, 1, 1, b"x"),
        "ack": messages.Ack(made.ack()),
        "rollup": messages.Rollup(1, True, ()),
    }
    received = (publisher.UpwardOffer, publisher.UpwardChunk, publisher.ChildAck, publisher.ChildRollup)
    found = {
        word
        for word, frame in frames.items()
        if any(isinstance(one, received) for one in served.handle(events.FrameReceived(link, frame), 0.0))
    }
    assert found == SAYS[scope]


# --- requests -------------------------------------------------------------------------------------------------------

UPWARDS = dict.fromkeys(
    (
        "servers.enroll",
        "servers.join",
        "servers.leave",
        "servers.renew",
        "servers.secret",
        "servers.revision",
    ),
    "relayed",
)
VERBS = (
    "status",
    "boot",
    "stop",
    "rest",
    "retry",
    *UPWARDS,
    "servers.expel",
    "cfg.apply",
    "log",
    "exits",
    "restart",
    "",
)
LOCALLY = {
    "restart": "no_node",
    "status": "answered",
    "stop": "answered",
    "rest": "answered",
    "retry": "answered",
    **UPWARDS,
}
PEERS = {"servers.leave": "relayed", "servers.secret": "relayed", "servers.revision": "relayed"}
ABOVE = {"status": "answered", "boot": "answered", "log": "asked", "exits": "asked", "restart": "signature"}
"""A restart requires the coordinator's signature, which no relay can produce."""


def outcome(outputs: tuple[object, ...]) -> str:
    """Return the outcome of one request."""
    for one in outputs:
        match one:
            case requests.RequestReceived():
                return "asked"
            case events.Send(frame=messages.Ask()):
                return "relayed"
            case events.Send(frame=messages.Answer(code=code)):
                return code or "answered"
            case _:
                continue
    return "nothing"


@pytest.mark.parametrize(
    ("peer", "kind", "name", "allowed"),
    [
        ("process 7", KINDS.LOCAL, "", LOCALLY),
        ("process 7", KINDS.NODE, cluster.NODE, {}),
        (cluster.sid("n2"), KINDS.SHELL, "", PEERS),
        (cluster.sid("p1"), KINDS.SHELL, "", PEERS),
    ],
)
def test_an_agent_accepts_local_requests_and_leave_notices_of_other_servers(
    made: cluster.Cluster, peer: str, kind: cluster.KINDS, name: str, allowed: dict[str, str]
) -> None:
    for verb in VERBS:
        served = made.shell()
        cluster.linked_upwards(served, made)
        cluster.come(served, 1, peer, made.hello(kind, name, str(peer).removeprefix("id-")))
        outputs = cluster.hear(served, 1, messages.Ask(1, verb, "", True, b"1"))
        assert outcome(outputs) == allowed.get(verb, "not_allowed"), verb
        stops = any(isinstance(one, shell_events.AllStopped | shell_events.SignalNode) for one in outputs)
        assert not stops or verb in {"stop", "rest"}


@pytest.mark.parametrize("verb", operations.TABLE)
def test_a_server_and_a_relay_deny_exactly_what_the_table_of_operations_denies(
    made: cluster.Cluster, verb: str
) -> None:
    sender, peer = operations.SenderKind, (cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2"))
    for who, start, child in (
        (sender.PARENT, made.shell, None),
        (sender.PEER, made.shell, peer),
        (sender.LOCAL, made.shell, ("process 7", made.hello(KINDS.LOCAL, "", "process 7"))),
        (sender.RELAY_CHILD, made.ic, peer),
    ):
        served = start()
        link = cluster.linked_upwards(served, made)
        if child is not None:
            cluster.come(served, link := 1, *child)
        outputs = cluster.hear(served, link, messages.Ask(1, verb, "", True, b"1"))
        assert (outcome(outputs) != "not_allowed") == (who in operations.TABLE[verb].senders), who


def test_a_parent_may_read_but_not_write(made: cluster.Cluster) -> None:
    for verb in VERBS:
        served = made.shell()
        up = cluster.linked_upwards(served, made)
        outputs = cluster.hear(served, up, messages.Ask(1, verb, "", True, b"1"))
        assert outcome(outputs) == ABOVE.get(verb, "not_allowed"), verb


@pytest.mark.parametrize("server", ["n2", "p1"])
def test_a_relay_forwards_upstream_only_the_requests_that_the_coordinator_decides_itself(
    made: cluster.Cluster, server: str
) -> None:
    for verb in VERBS:
        served = made.ic()
        cluster.linked_upwards(served, made)
        cluster.come(served, 1, cluster.sid(server), made.hello(KINDS.SHELL, "", server))
        outputs = cluster.hear(served, 1, messages.Ask(1, verb, "id-n2", True, b"1"))
        assert outcome(outputs) == UPWARDS.get(verb, "not_allowed"), verb
        relayed = cluster.sent_frames(outputs, messages.Ask)
        assert all(isinstance(ask, messages.Ask) and ask.server == "" for ask in relayed)


def test_a_relay_forwards_coordinator_requests_only_to_its_own_servers(made: cluster.Cluster) -> None:
    served = made.ic()
    up = cluster.linked_upwards(served, made)
    cluster.come(served, 1, cluster.sid("n2"), made.hello(KINDS.SHELL, "", "n2"))
    wanted = (("id-n2", "relayed"), ("id-c2", "unreachable"), ("x" * 10_000, "unreachable"))
    for number, (server, expected) in enumerate(wanted, 1):
        outputs = cluster.hear(served, up, messages.Ask(number, "status", server, True, b""))
        assert outcome(outputs) == expected


@pytest.mark.parametrize("parent", list(TABLE))
@pytest.mark.parametrize(
    "frame",
    [
        messages.Ask(1, "servers.enroll", "", True, b"x"),
        messages.Ask(1, "status", "", False, b"x"),
        messages.Answer(1, "", True, b"x"),
        messages.Heartbeat(b"", objects.SerialNumbers(), 0),
        messages.Pull(names.Digest("d"), "", 0),
        messages.Rollup(1, True, ()),
        messages.Newest(objects.SerialNumbers()),
        messages.Offer((b"x",), None),
        messages.Welcome(1, cluster.CLUSTER, 0, objects.SerialNumbers(), b"", max_protocol=messages.PROTOCOL),
        messages.Bye("", 0.0),
    ],
    ids=lambda frame: type(frame).__name__.lower(),
)
def test_before_its_hello_a_peer_can_only_disconnect(
    made: cluster.Cluster, parent: str, frame: messages.AnyFrame
) -> None:
    for server in ("n1", "r1", "u1"):
        served = machine(made, parent)
        if not isinstance(served, (core.Shell,)) and parent == "ic":
            cluster.linked_upwards(served, made)  # type: ignore[arg-type]
        outputs = cluster.come(served, 1, cluster.sid(server), frame)
        assert [type(one) for one in outputs] == [events.Close]


def test_before_the_welcome_a_parent_can_send_no_request(made: cluster.Cluster) -> None:
    for served in (made.ic(), made.shell()):
        link = cluster.linked_upwards(served, made)
        better = (
            events.Parent(names.ServerName("c2"), "10.1.0.12", 7401),
            events.Parent(names.ServerName("c1"), "10.1.0.11", 7401),
        )
        dials = [one for one in served.subscriber.set_parents(better, 5.0) if isinstance(one, events.Dial)]
        candidate = names.LinkId(901)
        served.handle(events.Opened(dials[0].dial, candidate, cluster.sid("c2"), cluster.proof("c2")), 5.0)
        outputs = served.handle(events.FrameReceived(candidate, messages.Ask(1, "status", "", True, b"")), 5.0)
        assert outcome(outputs) == "nothing"
        assert served.subscriber.link == link
