"""Authorizes the requests that the server agent receives, and routes each one to its handler. The module is pure.

A request is denied, forwarded to the parent or to a worker process, turned into an input of the agent's state
machine, or passed on unchanged as `requests.RequestReceived`.
"""

from typing import Any, cast

from nodeagent.servershell import events
from nodeagent.servershell.workers import node_refresh, node_set, replacement
from tiercast import errors
from tiercast_core import names
from tiercast_core.propagation import operations
from tiercast_core.propagation.child import subscriber
from tiercast_core.propagation.parent import publisher, requests
from tiercast_core.propagation.protocol import messages, orders

Output = requests.Output | events.NodeInput | events.RenewCertificate | events.FailoverDecisionsReceived

_NODE_INPUTS: dict[object, events.NodeInput] = {
    operations.STOP: events.StopNodes(),
    operations.REST: events.SuspendNodes(),
    operations.REFRESH: events.RestartOutdatedWorkers(everything=False),
    operations.REFRESH_ALL: events.RestartOutdatedWorkers(everything=True),
    operations.RETRY: events.Retry(),
}
"""The requests from local programs that change the worker processes."""


class Router:
    """Routes the requests that arrive from the parent, from other servers (`peers`) and over the local socket."""

    def __init__(
        self,
        parent: subscriber.Subscriber,
        peers: publisher.Publisher,
        local: publisher.Publisher,
        crew: node_set.WorkerSet,
    ) -> None:
        self.asks = requests.RequestTracker()
        self._parent, self._peers, self._local, self._workers = parent, peers, local, crew
        self._orders = orders.OrderVerifier(parent.me.server_id)

    def is_established(self, link: names.LinkId) -> bool:
        """Return whether the protocol handshake on this connection is complete. Requests are accepted only after
        the handshake.
        """
        return link in self._local.children or link in self._peers.children or link == self._parent.link

    def on_frame(self, link: names.LinkId, frame: messages.Ask, now: float) -> list[Output]:
        """Handle one part of a request, and route the request once it is complete."""
        if link in self._peers.children and not self._peers.may_send_request(link, frame.verb):
            return [requests.not_allowed_response(link, frame)]
        outputs: list[Output] = []
        for output in self.asks.on_request(link, frame):
            outputs += self._route(output, now) if isinstance(output, requests.RequestReceived) else [output]
        return outputs

    def respond(self, request: requests.RequestReceived, code: str = "", data: bytes = b"") -> list[Output]:
        """Send the response to a request."""
        return list(self.asks.answer(request.link, request.id, code, data))

    def decode_request[Request](self, operation: operations.Operation[Request, Any], data: bytes) -> Request:
        """Decode a request, and verify it if the coordinator must sign it. Raises `TiercastError` if the request is
        invalid.
        """
        if not operation.signed:
            return operation.decode_request(data)
        fields: Any = operation.request
        keyring, boot = self._parent.verifier.keyring, self._parent.boot
        return cast("Request", self._orders.accept(data, operation.signed, fields, keyring, boot))

    def _route(self, request: requests.RequestReceived, now: float) -> list[Output]:
        sender = self._sender(request.link)
        operation = operations.find_permitted(request.verb, sender)
        if operation is None:
            return self.respond(request, errors.NotAllowedError.code)
        if operation.handler is operations.HandlingComponent.COORDINATOR:
            return self._forward(request, self._parent.link, request.data, now)
        if operation in _NODE_INPUTS:
            return [*self.respond(request), _NODE_INPUTS[operation]]
        match operation:
            case operations.RENEW_NOW:
                return [*self.respond(request), events.RenewCertificate(new_key=request.data == b"new key")]
            case operations.RESTART | operations.ACTIVITY:
                return self._route_restart_or_failover(request, now, is_local=sender is operations.SenderKind.LOCAL)
            case _:
                return [request]

    def _route_restart_or_failover(
        self, request: requests.RequestReceived, now: float, *, is_local: bool
    ) -> list[Output]:
        """Route one of two messages: a request to restart a role, or the coordinator's decision on which instances
        are active.

        Unless the request comes from a local user, the coordinator's signature is verified first. A restart is
        forwarded to the role's worker process, which sends the response.
        """
        data = request.data
        try:
            if request.verb == operations.ACTIVITY.name:
                return [
                    events.FailoverDecisionsReceived(
                        request.link, request.id, self.decode_request(operations.ACTIVITY, data)
                    )
                ]
            order = None if is_local else self.decode_request(operations.RESTART, data)
        except errors.TiercastError as refused:
            return self.respond(request, refused.code)
        role = data.decode(errors="replace") if order is None else order.role
        worker = next((worker for worker in self._workers.nodes.values() if role in worker.roles), None)
        if worker is not None and worker.link is None and worker.dormancy.stand_in is not None:
            return [events.WakeDormantWorker(worker.name), *self.respond(request)]
        if worker is None or worker.link is None or worker.is_being_replaced:
            return self.respond(request, requests.NO_NODE)
        if order is not None and order.is_retry:
            owner = requests.Requester(request.link, request.id)
            return list(self.asks.ask(owner, worker.link, operations.RETRY.name, "", role.encode(), now))
        if order is not None:
            worker.restart_orders[role] = f"{order.number.generation}.{order.number.term}.{order.number.count}"
        is_outdated = worker.adopted and node_refresh.is_outdated(worker)
        if is_outdated and worker.planned and replacement.can_substitute_for_restart(worker.planned):
            return [events.ReplaceNode(worker.name), *self.respond(request)]
        return self._forward(request, worker.link, role.encode(), now)

    def _forward(
        self, request: requests.RequestReceived, link: names.LinkId | None, data: bytes, now: float
    ) -> list[Output]:
        owner = requests.Requester(request.link, request.id)
        return list(self.asks.ask(owner, link, request.verb, "", data, now))

    def _sender(self, link: names.LinkId) -> operations.SenderKind | None:
        if link == self._parent.link:
            return operations.SenderKind.PARENT
        if link in self._peers.children:
            return operations.SenderKind.PEER
        child = self._local.children.get(link)
        is_local = child is not None and child.hello.kind is messages.ChildKind.LOCAL
        return operations.SenderKind.LOCAL if is_local else None
