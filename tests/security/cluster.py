"""A small signed system for attacks on it: its machines, children of every kind, and frames as a peer would send them.

Two sites: `central` with c1 (mic, dc, ws, ic) and c2, `north` with n1 (ic, ws, dc) and n2. Beside them p1 (parked), x1
(expelled), r1 (placed, and revoked by `trust`) and u1, whom nobody has ever admitted.
"""

import functools
from collections.abc import Iterable

import msgspec
from cryptography.hazmat.primitives import serialization

from coordinator.ic import state_machine
from nodeagent.servershell import core
from nodeagent.servershell import events as shell_events
from tests.support import builders
from tiercast_core import names
from tiercast_core.document import expansion, model
from tiercast_core.propagation import convergence, master, mirror, signed_revision
from tiercast_core.propagation.child import subscriber
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.propagation.transfer import encoding
from tiercast_core.trust import authority, certificates, signing

CLUSTER = names.ClusterId("attacked")
WALL = 1_700_000_000.0
KINDS = messages.ChildKind
STATE = objects.AdmissionState
NODE = names.NodeName("web1@10.2.0.11")
ROLES = {
    ("ic", "c1"): "icc1",
    ("ws", "c1"): "ws1",
    ("dc", "c1"): "dc1",
    ("ic", "n1"): "icn1",
    ("ws", "n1"): "ws2",
    ("dc", "n1"): "dc2",
}
MEMBERS = {
    "c1": (STATE.PLACED, "central"),
    "c2": (STATE.PLACED, "central"),
    "n1": (STATE.PLACED, "north"),
    "n2": (STATE.PLACED, "north"),
    "p1": (STATE.PARKED, ""),
    "x1": (STATE.EXPELLED, "north"),
    "r1": (STATE.PLACED, "north"),
}


def sid(name: str) -> names.ServerId:
    return names.ServerId(f"id-{name}")


@functools.cache
def private(name: str) -> bytes:
    """Of a server; the same in every cluster of this process."""
    return certificates.new_key()


@functools.cache
def key(name: str) -> str:
    """Digest of its public key, as its admission names it."""
    public = serialization.load_pem_public_key(certificates.public_pem(private(name)))
    return certificates.key_digest(public)


def proof(peer: str, *, expired: bool = False) -> events.PeerAuthInfo:
    """What a handshake shows of a server that is who it says it is."""
    return events.PeerAuthInfo(key(peer.removeprefix("id-")), expired)


def document() -> model.Document:
    plain = builders.written(builders.document())
    plain["servers"] |= {
        "c2": {"interfaces": {"lan": "10.1.0.12"}},
        "n2": {"interfaces": {"lan": "10.2.0.12"}},
    }
    plain["roles"] |= {"ws2": {"type": "ws"}, "dc2": {"type": "dc"}}
    plain["structure"]["central"]["c2"] = []
    plain["structure"]["north"]["n1"] += ["ws2", "dc2"]
    plain["structure"]["north"]["n2"] = []
    return msgspec.convert(plain, model.Document)


class Cluster:
    """Keys, and everything that MIC has signed."""

    def __init__(self) -> None:
        self.authority = authority.create_authority(CLUSTER, WALL)
        self.signer = self.authority.signer()
        self.body = model.canonical(document())
        self.digest = model.digest(self.body)
        self.cached_bodies = {self.digest: self.body}
        trust = signing.TrustBody(1, 2, (self.signer.unendorsed_key(),), (self.authority.ca_pem,), (sid("r1"),))
        self.trust = mirror.SignedTrust(self.signer.sign("trust", objects.encode(trust)), trust)
        self.admissions = {
            sid(name): self.admission(name, number, *member) for number, (name, member) in enumerate(MEMBERS.items(), 1)
        }
        self.content = self.issued(1)

    def identity(self, name: str, wall_s: float) -> authority.Identity:
        """What that server shows over TLS, issued at `wall_s`."""
        pem = private(name)
        issued = authority.issue_server_certificate(self.authority, sid(name), certificates.public_pem(pem), wall_s)
        return authority.Identity(sid(name), CLUSTER, pem, issued, self.authority.ca_pem)

    def sign(self, kind: objects.Kind, content: msgspec.Struct) -> bytes:
        return self.signer.sign(kind, objects.encode(content))

    def admission(self, name: str, seq: int, state: STATE, site: str) -> mirror.SignedAdmission:
        content = objects.Admission(
            1, seq, sid(name), key(name), state, names.ServerName(name), names.SiteName(site), ()
        )
        return mirror.SignedAdmission(self.sign(objects.Kind.ADMISSION, content), content)

    def pair(self, revision: int, digest: names.Digest, size: int) -> tuple[mirror.SignedRecord, mirror.SignedTarget]:
        """Record and target of a revision, as MIC would sign them."""
        record = objects.Record(1, revision, "", digest, size, "admin", "", WALL)
        target = objects.Target(
            1, revision, objects.RevisionPointer(revision, digest), None, names.RolloutId(f"r{revision}"), 1
        )
        signed = mirror.SignedRecord(self.sign(objects.Kind.RECORD, record), record)
        return signed, signed_revision.sign_target(self.signer, target, signed)

    def issued(self, revision: int) -> mirror.Content:
        record, target = self.pair(revision, self.digest, len(self.body))
        return mirror.Content(self.trust, target, record, dict(self.admissions))

    def body_cache(self) -> encoding.BodyCache:
        made = encoding.BodyCache()
        for digest, body in self.cached_bodies.items():
            made.add(digest, body)
        return made

    def own(self, name: str) -> mirror.Content:
        """What a server holds: its own admission and nobody else's."""
        return msgspec.structs.replace(self.content, admissions={sid(name): self.admissions[sid(name)]})

    # --- machines -------------------------------------------------------------------------------------------------

    def served(self) -> master.ServedState:
        expanded = expansion.expand(document())
        request = {
            sid(name): convergence.TargetServer(names.ServerName(name), names.SiteName(site))
            for name, (state, site) in MEMBERS.items()
            if state is STATE.PLACED and name != "r1"
        }
        return master.ServedState(self.content, expanded, names.RolloutId("r1"), request)

    def mic(self) -> master.Master:
        made = master.Master(CLUSTER, sid("c1"), self.served(), self.body_cache())
        made.serve(self.served(), 0.0)
        made.handle(events.Tick(), 0.0)
        return made

    def ic(self, content: mirror.Content | None = None) -> state_machine.Relay:
        me = subscriber.Me(CLUSTER, KINDS.IC, "icn1", sid("n1"))
        made = state_machine.Relay(me, content or self.content, self.body_cache(), lambda _body: None)
        made.handle(events.Tick(), 0.0)
        return made

    def shell(self) -> core.Shell:
        """Of n1, its nodes wanted and running as far as it knows."""
        me = subscriber.Me(CLUSTER, KINDS.SHELL, "", sid("n1"))
        made = core.Shell(me, self.own("n1"), self.body_cache(), 1, ())
        made.handle(shell_events.AdoptionFinished(), 0.0)
        return made

    # --- what a child says ----------------------------------------------------------------------------------------

    def hello(self, kind: KINDS, name: str, server: str = "", **changes: object) -> messages.Hello:
        held = self.admissions.get(sid(server))
        plain = messages.Hello(
            1,
            CLUSTER,
            kind,
            name,
            1,
            objects.SerialNumbers(),
            "",
            b"" if held is None else held.raw,
            None,
            max_protocol=messages.PROTOCOL,
        )
        return msgspec.structs.replace(plain, **changes)

    def ack(self, **changes: object) -> messages.AckState:
        plain = messages.AckState(
            names.Version(1, 1), self.digest, messages.Level.READY, messages.Outcome.OK, names.Epoch(1, 1)
        )
        return msgspec.structs.replace(plain, **changes)


Machine = master.Master | state_machine.Relay | core.Shell


def sent_frames(outputs: Iterable[object], kind: type[messages.AnyFrame]) -> list[messages.AnyFrame]:
    """The frames of one kind among the outputs."""
    return [one.frame for one in outputs if isinstance(one, events.Send) and isinstance(one.frame, kind)]


def come(
    machine: Machine,
    link: int,
    peer: str,
    hello: messages.AnyFrame,
    now: float = 1.0,
    shown: events.PeerAuthInfo | None = None,
) -> tuple[object, ...]:
    """A child connects and says its first frame."""
    number = names.LinkId(link)
    arrived = events.ChildConnected(number, names.ServerId(peer), shown or proof(peer))
    before = machine.handle(arrived, now)
    return (*before, *machine.handle(events.FrameReceived(number, hello), now))


def hear(machine: Machine, link: int, frame: messages.AnyFrame, now: float = 2.0) -> tuple[object, ...]:
    return machine.handle(events.FrameReceived(names.LinkId(link), frame), now)


def linked_upwards(machine: state_machine.Relay | core.Shell, made: Cluster, link: int = 900) -> names.LinkId:
    """Give it a parent that greets it as the active MIC on c1 does."""
    parents = (events.Parent(names.ServerName("c1"), "10.1.0.11", 7401),)
    outputs = machine.subscriber.set_parents(parents, 1.0)
    dial = next((one.dial for one in outputs if isinstance(one, events.Dial)), 0)
    if not dial:  # it was dialling somebody else
        outputs = machine.subscriber.handle(events.DialFailed(1, "not there"), 1.0)
        dial = next(one.dial for one in outputs if isinstance(one, events.Dial))
    number = names.LinkId(link)
    machine.handle(events.Opened(dial, number, sid("c1"), proof("c1")), 1.0)
    welcome = messages.Welcome(
        1, CLUSTER, 0, made.content.numbers, made.admissions[sid("c1")].raw, max_protocol=messages.PROTOCOL
    )
    machine.handle(events.FrameReceived(number, welcome), 1.0)
    assert machine.subscriber.link == number
    return number


__all__ = [
    "CLUSTER",
    "KINDS",
    "NODE",
    "ROLES",
    "MEMBERS",
    "STATE",
    "Cluster",
    "come",
    "hear",
    "sent_frames",
    "sid",
]
