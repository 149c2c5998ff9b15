"""Builds the hello that a child sends to a parent, and verifies the parent's identity. This module does no I/O.

Invariants:

- A hello fits within the frame size limit for unauthenticated peers.
- A parent is accepted only if its TLS identity, its membership record and the dialled address all belong to the
  same server.
"""

from collections.abc import Callable

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names, program
from tiercast_core.propagation import mirror
from tiercast_core.propagation.protocol import events, messages, objects, versions, wire
from tiercast_core.trust import signing


class ChildIdentity(msgspec.Struct, frozen=True):
    """The identity with which a child introduces itself to a parent."""

    cluster: names.ClusterId
    kind: messages.ChildKind
    name: str
    server_id: names.ServerId
    claim: Callable[[], messages.Claim | None] = lambda: None
    """Returns the machine's claim to the server's identity, which changes when a probation ends."""


class DialledPeer(msgspec.Struct, frozen=True):
    """The expected and the actual peer of an outgoing connection. `parent` is the parent that the child dialled,
    and `peer` is the server that TLS authenticated.
    """

    parent: events.Parent
    peer: names.ServerId
    proof: events.PeerAuthInfo


def hello(me: ChildIdentity, boot: int, content: mirror.Content, ack: messages.AckState | None) -> messages.Hello:
    """Build the first frame that a child sends to a parent."""
    own = content.admissions.get(me.server_id)
    admission = b"" if own is None or me.kind is messages.ChildKind.NODE else own.raw
    hello = messages.Hello(
        protocol=messages.GREETING,
        cluster=me.cluster,
        kind=me.kind,
        name=me.name,
        boot=boot,
        numbers=content.numbers,
        base=content.digest,
        admission=admission,
        ack=ack,
        max_protocol=messages.PROTOCOL,
        program=program.VERSION,
        claim=me.claim(),
    )
    if ack is None or len(wire.encode(hello)) <= limits.FRAME_BYTES_UNAUTHENTICATED:
        return hello
    # The complete ack follows after the welcome.
    parts = tuple(msgspec.structs.replace(part, detail="", roles=()) for part in ack.applications)
    brief = msgspec.structs.replace(ack, detail="", roles=(), applications=parts)
    if len(wire.encode(msgspec.structs.replace(hello, ack=brief))) > limits.FRAME_BYTES_UNAUTHENTICATED:
        brief = msgspec.structs.replace(brief, applications=())
    return msgspec.structs.replace(hello, ack=brief)


def rejection_reason(me: ChildIdentity, keyring: signing.Keyring, dialled: DialledPeer, frame: messages.Welcome) -> str:
    """Verify a parent's welcome frame. Return the reason to reject the parent, or an empty string if it is the
    expected parent.
    """
    if frame.cluster != me.cluster:
        return f"the parent belongs to another cluster: {frame.cluster[:32]} (expected {me.cluster})"
    if too_far := versions.incompatibility_reason(frame):
        return too_far
    if me.kind is messages.ChildKind.NODE:
        return ""
    try:
        newest = keyring.verify_update(frame.trust) if frame.trust else keyring
        signed = mirror.verify(frame.admission, newest)
    except errors.SignatureError as problem:
        return problem.message
    if not isinstance(signed, mirror.SignedAdmission):
        return "the parent sent no membership record"
    return _membership_problem(signed.content, newest, dialled)


def _membership_problem(admission: objects.Admission, keyring: signing.Keyring, dialled: DialledPeer) -> str:
    if admission.server_id != dialled.peer or admission.server_id in keyring.revoked:
        return f"the parent's membership record ({admission.name}) is revoked or belongs to another server"
    if not admission.accepts_key(dialled.proof.key):
        return f"the key of the parent {admission.name} does not match its membership record"
    if admission.state is not objects.AdmissionState.PLACED:
        return f"the parent {admission.name} is {admission.state} and cannot serve the configuration"
    if dialled.parent.server and admission.name != dialled.parent.server:
        return f"the server at this address is {admission.name} (expected {dialled.parent.server})"
    return ""
