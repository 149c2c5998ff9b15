"""Collects the inputs from which `propagation.needs` works out what this server must hold."""

import contextlib
import pathlib
import time
from collections.abc import Callable, Container, Mapping

import anyio.to_thread
import msgspec

from nodeagent.servershell import core
from tiercast_core import names
from tiercast_core.document import applications
from tiercast_core.propagation import needs
from tiercast_core.propagation.protocol import objects

DOCUMENT_S = 600.0  # for the document of a revision to cross a slow line

_Key = tuple[names.Digest, names.ServerName]


class KnownItems:
    """The artifacts and secrets of the revisions that the target names.

    A staged release gets a new document whenever a change passes it, and must keep its items until that document has
    arrived. They are not kept for ever, because a full disk may be what holds up the document.
    """

    def __init__(self) -> None:
        self.by_document: dict[_Key, needs.ArtifactsAndSecrets] = {}
        self._incomplete_since: float | None = None

    def update(self, named: Mapping[_Key, needs.ArtifactsAndSecrets | None], now: float) -> None:
        """Follow a target. In `named`, None stands for a document that has not arrived."""
        if None not in named.values():
            self._incomplete_since = None
        elif self._incomplete_since is None:
            self._incomplete_since = now
        if self._incomplete_since is None or now >= self._incomplete_since + DOCUMENT_S:
            self.by_document = {}
        self.by_document |= {key: items for key, items in named.items() if items is not None}


class Tracker:
    """Tells the tasks that fetch artifacts and secrets what this server needs. Each document is expanded only once."""

    def __init__(self, nodes: pathlib.Path, shell: core.Shell, monotonic: Callable[[], float] = time.monotonic) -> None:
        """Create the tracker. `nodes` is the directory that holds the directories of the worker processes."""
        self._nodes, self._shell, self._monotonic = nodes, shell, monotonic
        self._items = KnownItems()

    @property
    def roles(self) -> frozenset[str]:
        """The names of the roles that should run on this server, or that are still draining."""
        nodes = (node.planned for node in self._shell.nodes.values() if node.planned is not None)
        draining = (ack.role for node in self._shell.nodes.values() for ack in node.draining)
        return frozenset((*(placed.name for node in nodes for placed in node.roles), *draining))

    async def current(self, *, with_fallbacks: bool) -> needs.Needs | None:
        """Return what this server must hold, or None while it does not know its configuration.

        `with_fallbacks` reads the roles' last good parameters from disk. A caller that may delete something needs them.
        """
        shell = self._shell
        own, target, running = shell.admission, shell.content.target, shell.running.content.digest
        if own is not None and own.state is not objects.AdmissionState.PLACED:
            return needs.Needs(
                kept=frozenset(digest for ack in shell.role_acks for digest in needs.running_artifacts(ack))
            )
        if own is None or target is None or shell.revisions.is_looking_up:
            return None
        named = needs.revisions(target.content, target.content.active.digest, own.site)
        keys = [(digest, own.name) for digest in named]
        found = {key: self._items.by_document.get(key) or self._read_document(key[0], own) for key in keys}
        self._items.update(found, self._monotonic())
        documents = {digest: items for (digest, _), items in self._items.by_document.items()}
        for digest in set(shell.revisions.digests.values()).difference(named):
            if (items := self._items_still_in_use(digest, own)) is not None:
                documents[digest] = items
        fallbacks = await anyio.to_thread.run_sync(self._read_fallbacks, self.roles) if with_fallbacks else ()
        return needs.of_server(target.content, running, documents, fallbacks, shell.role_acks, {*named, *documents})

    def _read_document(self, digest: names.Digest, own: objects.Admission) -> needs.ArtifactsAndSecrets | None:
        site = self._shell.revisions.documents.site_excerpt(digest, own)
        return None if site is None else needs.items(site, own.name)

    def _items_still_in_use(self, digest: names.Digest, own: objects.Admission) -> needs.ArtifactsAndSecrets | None:
        """Return the items of an earlier revision, without those of the applications that have left it."""
        revisions = self._shell.revisions
        if (site := revisions.documents.site_excerpt(digest, own)) is None:
            return None
        staying = [name for name, running in revisions.digests.items() if running == digest]
        nodes = (node for name in staying for node in revisions.documents.nodes(digest, own, name))
        roles = tuple(role for node in nodes for role in node.roles)
        items = needs.items(msgspec.structs.replace(site, by_server={own.name: roles}), own.name)
        return items if applications.DEFAULT in staying else msgspec.structs.replace(items, release=None)

    def _read_fallbacks(self, roles: Container[str]) -> tuple[needs.LastGoodParams, ...]:
        """Read the last good parameters. The files are the only source, because they outlive the worker processes."""
        fallbacks = []
        for path in self._nodes.glob("*/last-good/*.json"):
            if path.stem in roles:
                with contextlib.suppress(FileNotFoundError, msgspec.DecodeError):
                    fallbacks.append(msgspec.json.decode(path.read_bytes(), type=needs.LastGoodParams))
        return tuple(fallbacks)
