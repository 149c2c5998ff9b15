"""Decides which kinds of child may connect to which kinds of parent. This module contains all authorization rules
for children, and denies every combination that its tables do not list.

TLS has already authenticated the child's server id. The decision is a pure function of the parent's signed objects,
the active document and the child's hello.
"""

from collections import OrderedDict
from collections.abc import Callable, Container

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, model, references
from tiercast_core.propagation import mirror
from tiercast_core.propagation.parent import publisher
from tiercast_core.propagation.protocol import events, messages, objects
from tiercast_core.trust import signing

NOT_READY_S = 0.5  # a relay without a configuration will have one soon
REVOKED = "this identity is revoked"
EXPELLED = "this server is expelled"
REPLACED = "another machine has replaced this one"


LARGE_BYTES = 1024 * 1024  # decoding more than this at once delays the other threads of the interpreter
_KEPT = 2  # the active document and the next one; expanding 10,000 servers takes seconds
_expanded: OrderedDict[names.Digest, expansion.Expanded] = OrderedDict()


class ExpandedDocumentCache:
    """A process-wide cache of whole expanded documents by digest, for readers that need every site. A server's own
    part of a document comes from `site_reader`.

    The cache is thread-safe without a lock. At worst, a document is expanded twice.
    """

    def read(self, digest: names.Digest, body: bytes | None) -> expansion.Expanded | None:
        """Decode and expand the document `body`, or return the cached result. `digest` must be the digest of
        `body`. Return None if `body` is None.

        Raises the same exceptions as `document.model.decode`.
        """
        if body is None:
            return None
        expanded = _expanded.get(digest)
        if expanded is None:
            read = model.decode if len(body) < LARGE_BYTES else model.decode_by_parts
            expanded = expansion.expand(read(body), referring=references.may_be_in_body(body))
        _expanded.pop(digest, None)
        _expanded[digest] = expanded
        while len(_expanded) > _KEPT:
            _expanded.popitem(last=False)
        return expanded


class AuthorizationContext(msgspec.Struct, frozen=True):
    """The information that a parent uses to decide whether a child may connect."""

    content: mirror.Content
    keyring: signing.Keyring
    expanded: expansion.Expanded | None
    site: names.SiteName | None = None
    """If the parent is a site relay, the site that it serves."""
    replaced: Container[tuple[names.ServerName, str]] = ()
    """On the coordinator, the (server, role name) of each site relay of an earlier document that has since been
    removed or moved. A relay is listed until its server has applied the active document.
    """


Verdict = publisher.Admit | publisher.Refuse
Table = dict[messages.ChildKind, Callable[[AuthorizationContext, objects.Admission, messages.Hello], Verdict]]


def admission_of(
    situation: AuthorizationContext, peer: names.ServerId, hello: messages.Hello
) -> objects.Admission | None:
    """Return the newest verified membership record of the server `peer`, or None if there is none. The record comes
    either from the parent's own copy or from the server's hello.
    """
    stored = situation.content.admissions.get(peer)
    best = None if stored is None else stored.content
    if hello.admission and (stored is None or hello.admission != stored.raw):
        try:
            presented = mirror.verify(hello.admission, situation.keyring)
        except errors.SignatureError:
            return best
        if (
            isinstance(presented, mirror.SignedAdmission)
            and presented.content.server_id == peer
            and (best is None or presented.content.serial > best.serial)
        ):
            best = presented.content
    return best


def authorize(
    table: Table,
    situation: AuthorizationContext,
    peer: names.ServerId,
    hello: messages.Hello,
    proof: events.PeerAuthInfo = events.NO_PROOF,
) -> Verdict:
    """Decide whether a parent admits a connecting child. `table` contains the authorization rules for this kind of
    parent.
    """
    if peer in situation.keyring.revoked:
        return publisher.Refuse(REVOKED, 30.0)
    if signing.revoked_key(proof.key) in situation.keyring.revoked:
        return publisher.Refuse(REPLACED, 30.0)
    admission = admission_of(situation, peer, hello)
    if admission is None:
        return publisher.Refuse("unknown server", 5.0)
    if admission.state is objects.AdmissionState.EXPELLED:
        return publisher.Refuse(EXPELLED, 30.0)
    if not admission.accepts_key(proof.key):
        return publisher.Refuse("the server's key does not match its membership record", 5.0)
    row = table.get(hello.kind)
    if row is None:
        return publisher.Refuse(f"this parent does not accept children of kind {hello.kind}", 5.0)
    verdict = row(situation, admission, hello)
    if isinstance(verdict, publisher.Admit) and proof.expired:
        return msgspec.structs.replace(verdict, expired=True)
    return verdict


def _authorize_agent(_situation: AuthorizationContext, admission: objects.Admission, hello: messages.Hello) -> Verdict:
    if hello.name:  # otherwise one server could open any number of links under different names
        return publisher.Refuse(
            "a server agent must not send a name, because its membership record defines the name",
            limits.BACKOFF_CLAMP_MAX_S,
        )
    placed = admission.state is objects.AdmissionState.PLACED
    scope = publisher.Scope.SERVER if placed else publisher.Scope.PARKED
    return publisher.Admit(scope, admission.name)


def _authorize_remote_agent(
    situation: AuthorizationContext, admission: objects.Admission, hello: messages.Hello
) -> Verdict:
    if situation.content.target is None:
        return publisher.Refuse("this parent has no configuration yet", NOT_READY_S)
    if situation.content.spares(hello.numbers.target):  # only the coordinator can adopt that revision
        return publisher.Refuse("the server has a newer revision than the recovered one", 5.0)
    return _authorize_agent(situation, admission, hello)


def _authorize_agent_at_relay(
    situation: AuthorizationContext, admission: objects.Admission, hello: messages.Hello
) -> Verdict:
    """Admit a server to a site relay if the server belongs to the relay's site or is unassigned."""
    placed = admission.state is objects.AdmissionState.PLACED
    if situation.content.target is not None and placed and admission.site != situation.site:
        return publisher.Refuse(
            f"this relay serves site {situation.site}, but the server belongs to site {admission.site}"
        )
    return _authorize_remote_agent(situation, admission, hello)


def _authorize_role(situation: AuthorizationContext, admission: objects.Admission, hello: messages.Hello) -> Verdict:
    placed = None if situation.expanded is None else situation.expanded.roles.get(names.RoleName(hello.name))
    is_configured = (
        placed is not None
        and placed.running
        and placed.server == admission.name
        and placed.type == hello.kind.value
        and admission.state is objects.AdmissionState.PLACED
    )
    is_replaced_relay = (
        hello.kind is messages.ChildKind.IC
        and admission.state is objects.AdmissionState.PLACED
        and (admission.name, hello.name) in situation.replaced
    )
    if not (is_configured or is_replaced_relay):
        return publisher.Refuse(
            f"the configuration has no running {hello.kind} role {hello.name[:64]} on server {admission.name}",
            2.0,
        )
    scope = publisher.Scope.EVERYTHING if hello.kind is messages.ChildKind.IC else publisher.Scope.NOTHING
    return publisher.Admit(scope, admission.name)


MIC: Table = {
    messages.ChildKind.IC: _authorize_role,
    messages.ChildKind.SHELL: _authorize_agent,
    messages.ChildKind.WS: _authorize_role,
    messages.ChildKind.DC: _authorize_role,
}
IC: Table = {messages.ChildKind.SHELL: _authorize_agent_at_relay}
SHELL: Table = {messages.ChildKind.SHELL: _authorize_remote_agent}
