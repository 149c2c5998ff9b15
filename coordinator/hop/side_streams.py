"""Routes and authorizes connections for the services that share their ports with configuration traffic, such as
artifacts and published keys. The first bytes of a connection (its preface) select the service.
"""

import socket

from coordinator import errors
from coordinator.hop import serve
from coordinator.propagation import mirror
from coordinator.propagation.parent import authorization, publisher
from coordinator.propagation.protocol import events, messages, objects
from coordinator.trust import peers, signing


class Router:
    """Passes a connection to `service` if its first byte is the first byte of `preface`, and passes all other
    connections to `others`.
    """

    def __init__(self, preface: bytes, service: serve.Strangers, others: serve.Strangers) -> None:
        self._preface, self._service, self._others = preface, service, others

    async def attend(self, connected: socket.socket, until: float) -> None:
        is_ours = connected.recv(1, socket.MSG_PEEK) == self._preface[:1]
        await (self._service if is_ours else self._others).attend(connected, until)


def admitted(
    content: mirror.Content, peer: peers.PeerIdentity, admission: bytes, *, may_be_unassigned: bool = False
) -> objects.Admission:
    """Authorize a server that connects to the artifact service, the published-keys service or a site relay's etcd
    port, and return its membership record. The client must meet the same conditions as a connecting server agent.
    In addition, its certificate must not have expired, and it must be assigned to a site unless `may_be_unassigned`
    is set. Raises `NotAllowedError` if the client is not authorized.
    """
    situation = authorization.Situation(content, signing.Keyring(peer.cluster, content.trust.content), None)
    as_agent = messages.Hello(
        messages.GREETING,
        peer.cluster,
        messages.ChildKind.SHELL,
        "",
        0,
        objects.Numbers(),
        "",
        admission,
        None,
    )
    proof = events.Proof(key=peer.key, expired=peer.expired)
    verdict = authorization.judge(authorization.MIC, situation, peer.server_id, as_agent, proof)
    if isinstance(verdict, publisher.Refuse):
        raise errors.NotAllowedError(verdict.reason)
    if peer.expired:
        raise errors.NotAllowedError("this server's certificate has expired")
    if verdict.scope is not publisher.Scope.SERVER and not may_be_unassigned:
        raise errors.NotAllowedError("this server is not assigned to a site")
    member = authorization.admission_of(situation, peer.server_id, as_agent)
    assert member is not None
    return member
