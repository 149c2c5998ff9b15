"""The server agent's end of the connections over its local socket. It gives each worker process the revision of its
application, and records the acks of the processes. The module is pure.
"""

from collections.abc import Callable, Mapping

from nodeagent.servershell.workers import copy_turns, node, node_set, worker_excerpts
from tiercast_core import names
from tiercast_core.document import applications
from tiercast_core.propagation import mirror
from tiercast_core.propagation.child import object_verifier, subscriber
from tiercast_core.propagation.parent import authorization, publisher
from tiercast_core.propagation.protocol import events, messages, objects, versions

UNIX_PEER = "process "
"""The prefix of the peer name of a connection over a Unix socket. No server id has this form."""


class WorkerLinks:
    """Publishes the configuration to the worker processes."""

    def __init__(
        self,
        me: subscriber.Me,
        accepted: object_verifier.Verifier,
        workers: node_set.WorkerSet,
        excerpts: worker_excerpts.Excerpts,
        admission: Callable[[], objects.Admission | None],
    ) -> None:
        self._verifier = accepted
        self._workers = workers
        self._excerpts = excerpts
        self._admission = admission
        self._nothing = mirror.Content(accepted.content.trust)
        self._published: dict[str, mirror.Content] = {}
        self._owners: Mapping[names.NodeName, str] = {}
        self.publisher = publisher.Publisher(me.cluster, me.server_id, self._nothing, accepted.bodies, self._authorize)
        self.publisher.excerpt_for = self._excerpt_for

    def publish(
        self, contents: Mapping[str, mirror.Content], turns: copy_turns.CopyTurns
    ) -> tuple[publisher.Output, ...]:
        """Send the worker processes of these applications their revisions. The other processes keep theirs, and so do
        the copies that wait for their `turns`.
        """
        owners = {name: one.application for name, one in self._workers.nodes.items()}
        is_current = all(self._published.get(name) is content for name, content in contents.items())
        is_current = is_current and owners.items() <= self._owners.items()
        if not contents or (is_current and not turns.waiting):
            return ()
        waiting = turns.waiting.keys()
        turns.advance(self._workers.nodes, contents)
        if is_current and waiting == turns.waiting.keys():
            return ()
        in_use = {applications.DEFAULT, *contents, *owners.values()}
        self._published = {name: contents.get(name) or self._content_of(name) for name in in_use}
        self._owners, default = owners, self._published[applications.DEFAULT]
        by_worker: dict[str, mirror.Content] = {
            name: self._published[owner] for name, owner in owners.items() if self._published[owner] is not default
        }
        by_worker.update(turns.waiting.items())
        return self.publisher.publish(default, by_worker=by_worker)

    def _content_of(self, application: str) -> mirror.Content:
        return self._published.get(application, self._nothing)

    @property
    def have_all_workers_acked(self) -> bool:
        """Whether every connected worker process has reported on the revision that was last published to it."""
        return all(
            one.ack is not None and one.ack.version == self._content_of(one.application).version
            for one in self._workers.nodes.values()
            if one.link is not None and one.planned is not None
        )

    def link_of(self, role: names.RoleName) -> names.LinkId | None:
        """Return the connection to the worker process of a role."""
        return next((worker.link for worker in self._workers.nodes.values() if role in worker.roles), None)

    def on_child_event(self, event: publisher.ChildUp | publisher.ChildAck | publisher.ChildDown) -> None:
        """Record what a child has reported. An ack is valid only while the process's newest connection is open."""
        match event:
            case publisher.ChildUp(link):
                child = self.publisher.children.get(link)
                item = self._node_of(child)
                if child is not None and item is not None:
                    item.on_connected(link, child.ack)
            case publisher.ChildAck(link, state):
                item = self._node_of(self.publisher.children.get(link))
                if item is not None and item.link == link:
                    item.update_ack(state)
            case publisher.ChildDown(child):
                self._verifier.on_disconnect(child.link)
                item = self._node_of(child)
                if item is not None and item.link == child.link:
                    item.on_disconnected()

    def _node_of(self, child: publisher.Child | None) -> node.Node | None:
        if child is None or child.hello.kind is not messages.ChildKind.NODE:
            return None
        return self._workers.nodes.get(names.NodeName(child.hello.name))

    def _authorize(
        self, peer: names.ServerId, hello: messages.Hello, _proof: events.PeerAuthInfo
    ) -> authorization.Verdict:
        if not peer.startswith(UNIX_PEER):
            return publisher.Refuse("worker processes must connect over the local socket")
        own = self._admission()
        server = names.ServerName("") if own is None else own.name
        if hello.kind is messages.ChildKind.LOCAL:
            return publisher.Admit(publisher.Scope.NOTHING, server)
        if hello.kind is messages.ChildKind.NODE and hello.name in self._workers.nodes:
            item = self._workers.nodes[names.NodeName(hello.name)]
            if too_far := versions.incompatibility_reason(hello):
                item.on_hello(hello.max_protocol, ())
                return publisher.Refuse(too_far)
            digest = self.publisher.content_for(hello).digest
            item.on_hello(hello.max_protocol, self._excerpts.unknown_keys(digest, hello.max_protocol))
            return publisher.Admit(publisher.Scope.NODE, server, withheld=bool(item.unreadable))
        return publisher.Refuse(f"this server has no worker process named {hello.name[:64]}")

    def _excerpt_for(self, child: publisher.Child) -> bytes | None:
        digest = self.publisher.content_for(child.hello).digest
        return self._excerpts.for_worker(digest, self._admission(), child.hello)
