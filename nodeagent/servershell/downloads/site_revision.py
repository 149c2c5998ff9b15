"""Fetches the revision that the site still runs for a server that has no record of its own (see `restarts.joining`).

The server takes the newest revision on which a peer is waiting, or that the coordinator last saw on this server. If a
peer has already started the wanted revision, or if nobody responds, the server starts the wanted revision. In the
latter case, its ack carries a warning. Each application is looked up separately.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import NoReturn

import anyio
import anyio.to_thread
import msgspec

from coordinator import errors, names
from coordinator.hop import credentials, driver, ledger
from coordinator.host import logs
from coordinator.propagation import operations, revision_package, site_reader
from coordinator.propagation.protocol import join_messages, objects
from coordinator.support import redaction
from coordinator.trust import secret_transfer
from nodeagent.servershell import core, events
from nodeagent.servershell.restarts import joining, peer_replicas, running

PATIENCE_S = 30.0  # the other servers may be booting too
RETRY_S = 2.0

_LOG = logs.Log("servershell")

Ask = Callable[[str, bytes], Awaitable[tuple[str, bytes]]]


class _StagePendingError(errors.UnreachableError):
    """The wanted revision is about to change, so the responses of the peers do not settle the lookup."""


class SiteRevisionLookup:
    """Looks up the revision of the site whenever the server agent needs it."""

    def __init__(
        self,
        env: driver.DriverEnv,
        machine: core.Shell,
        cache: ledger.ConfigCache,
        ask: Ask,
        feed: Callable[[events.SiteLookedUp], None],
    ) -> None:
        self._env, self._machine, self._cache, self._ask, self._feed = env, machine, cache, ask, feed
        self._wake = anyio.Event()
        self._found: dict[names.Version, revision_package.VerifiedPackage] = {}
        """The revisions that the current lookup has fetched. Several applications usually run the same one."""

    def notify(self) -> None:
        """Wake the task, because the server may have received its first target."""
        self._wake.set()

    async def run(self) -> None:
        """Respond to each lookup until the task is cancelled."""
        while True:
            self._wake = anyio.Event()
            until = self._env.clock.monotonic() + PATIENCE_S
            while self._machine.revisions.is_looking_up:
                for revision in [
                    one for one in self._machine.revisions.by_name.values() if one.is_looking_up
                ]:
                    await self._look_up(revision, until)
                if self._machine.revisions.is_looking_up:
                    await anyio.sleep(RETRY_S)
            self._found = {}
            await self._wake.wait()

    async def _look_up(self, revision: running.RevisionTracker, until: float) -> None:
        """Make one attempt for an application, and give up if the attempt fails after the time `until`."""
        if not revision.is_looking_up or (own := self._machine.admission) is None:
            return
        wanted = revision.desired_content(own).version
        try:
            if revision.lacks_prepared(own):
                _raise_unreachable("the staged revision has not arrived")
            found = await self._store_document(await self._attempt(revision, own))
            if revision.desired_content(own).version != wanted or revision.lacks_prepared(own):
                return  # the result says nothing about the revision that is wanted now
        except errors.UnreachableError as problem:
            if self._env.clock.monotonic() >= until:
                _LOG.warning(
                    "starting the wanted revision, which may be newer than the site's", reason=problem.message
                )
                self._feed(events.SiteLookedUp(None, has_timed_out=True, application=revision.application))
        else:
            self._feed(events.SiteLookedUp(found, application=revision.application))

    async def _attempt(
        self, revision: running.RevisionTracker, own: objects.Admission
    ) -> revision_package.VerifiedPackage | None:
        """Return the revision of the site, or None if the server starts the wanted one. Raises `UnreachableError` if
        the revision is unknown.
        """
        content, documents = revision.desired_content(own), revision.documents
        application, wanted = (
            revision.application if documents.has_several_applications else "",
            revision.application_excerpt(content.digest, own),
        )
        assert wanted is not None
        addresses = joining.peers(wanted, own)
        reports = await peer_replicas.fetch_peer_states(self._env, addresses, application)
        waiting = {
            name: one.version
            for name, one in reports.items()
            if one.is_waiting and one.version < content.version
        }
        finished = [name for name, one in reports.items() if one.version >= content.version]
        serial = self._machine.content.numbers.target
        if any(one.version > content.version and one.target > serial for one in reports.values()):
            _raise_unreachable("another server of the site has a newer target")
        try:
            found = await self._from_coordinator(application, max(waiting.values(), default=names.NO_VERSION))
        except _StagePendingError:
            raise
        except errors.UnreachableError:
            if not waiting and (not addresses or len(finished) < len(addresses)):
                raise
            found = None
        if found is None and waiting:
            newest_first = sorted(waiting, key=waiting.__getitem__, reverse=True)
            found = self._found.get(waiting[newest_first[0]]) or await self._from_peers(
                application, [addresses[name] for name in newest_first]
            )
        if found is None or found.content.version >= content.version:
            return None
        earlier = documents.restrict_to(
            site_reader.read(found.body, own.name, own.site), revision.application
        )
        # A finished server whose roles are the same in both documents proves nothing.
        return None if any(revision.affects(earlier, wanted, server) for server in finished) else found

    async def _from_peers(
        self, application: str, addresses: Iterable[str]
    ) -> revision_package.VerifiedPackage:
        admission = self._machine.content.admissions[self._machine.me.server_id].raw
        for address in addresses:
            package = await peer_replicas.fetch_package(
                self._env, address, peer_replicas.PackageRequest(admission, application)
            )
            if package is not None and (found := self._unpack(package)) is not None:
                return found
        return await self._from_coordinator(application, names.NO_VERSION) or _raise_unreachable(
            "no server of the site has supplied its revision"
        )

    async def _from_coordinator(
        self, application: str, newer_than: names.Version
    ) -> revision_package.VerifiedPackage | None:
        """Return the revision that the coordinator last saw on this server, if that is newer than `newer_than`."""
        first, generation = await self._fetch_chunk(application, 0), self._machine.content.version.generation
        if first.is_pending:
            raise _StagePendingError(
                "the coordinator has yet to put this server into the stage of the one that it replaces"
            )
        if not first.revision or names.Version(generation, first.revision) <= newer_than:
            return None
        if (known := self._found.get(names.Version(generation, first.revision))) is not None:
            return known
        package = first.data
        while len(package) < min(first.size_bytes, revision_package.PACKAGE_BYTES):
            package += (await self._fetch_chunk(application, len(package))).data or _raise_unreachable(
                "the coordinator's response is incomplete"
            )
        return self._unpack(package) or _raise_unreachable("the coordinator's response is invalid")

    async def _fetch_chunk(self, application: str, offset: int) -> revision_package.PackageResponse:
        own = self._env.own
        if not isinstance(own, credentials.Credentials):
            return revision_package.PackageResponse()
        signed = secret_transfer.sign_request(own.identity, revision_package.REQUEST, application, offset)
        request = msgspec.msgpack.encode(join_messages.RelayedRequest("", signed, self._machine.me.claim()))
        code, response = await self._ask(operations.SITE_REVISION.name, request)
        if code in {errors.NotAllowedError.code, errors.NotFoundError.code}:
            return revision_package.PackageResponse()  # the coordinator or the relay runs an older release
        try:
            return (
                _raise_unreachable(f"the coordinator has not responded ({code})")
                if code
                else msgspec.json.decode(response, type=revision_package.PackageResponse)
            )
        except msgspec.DecodeError:
            _raise_unreachable("the coordinator's response cannot be read")

    def _unpack(self, package: bytes) -> revision_package.VerifiedPackage | None:
        return revision_package.unpack(package, self._machine.content, self._machine.verifier.keyring)

    async def _store_document(
        self, found: revision_package.VerifiedPackage | None
    ) -> revision_package.VerifiedPackage | None:
        """Store the document, so that the server still has it after a reboot."""
        if found is not None and found.content.version not in self._found:
            self._found[found.content.version] = found
            _LOG.info("starting the revision of the site", revision=str(found.content.version))
            try:
                await anyio.to_thread.run_sync(self._cache.add_body, found.content.digest, found.body)
            except OSError as problem:
                _LOG.error("could not store the revision of the site", reason=redaction.reason(problem))
        return found


def _raise_unreachable(message: str) -> NoReturn:
    raise errors.UnreachableError(message)
