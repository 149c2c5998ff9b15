"""Fetches the revision that the site still runs for a server that has no record of its own (see `restarts.joining`).

The server begins with the revision that the coordinator last saw on it, or else with the oldest revision of its peers.
It moves on to each newer revision of a peer if that shows that the site has switched (`joining.Evidence`). If nobody
can tell whether the site has started a waiting change, the server starts the change, and its ack carries a warning.
Each application is looked up separately.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import NoReturn

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell import core, events
from nodeagent.servershell.restarts import joining, peer_replicas, running
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.hop import credentials, driver, ledger
from tiercast_core.host import logs
from tiercast_core.propagation import operations, revision_package, site_reader
from tiercast_core.propagation.protocol import join_messages, objects
from tiercast_core.trust import secret_transfer

PATIENCE_S = 30.0  # the other servers may be booting too
RETRY_S = 2.0

_LOG = logs.Log("servershell")

Ask = Callable[[str, bytes], Awaitable[tuple[str, bytes]]]
_PeersByVersion = Mapping[names.Version, Mapping[names.ServerName, str]]
"""The addresses of the peers that run each revision."""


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
                for revision in [one for one in self._machine.revisions.by_name.values() if one.is_looking_up]:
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
            found, is_guess = await self._attempt(revision, own, until)
            await self._store_document(found)
            if revision.desired_content(own).version != wanted or revision.lacks_prepared(own):
                return  # the result says nothing about the revision that is wanted now
        except errors.UnreachableError as problem:
            if self._env.clock.monotonic() >= until:
                _LOG.warning("starting the wanted revision, which may be newer than the site's", reason=problem.message)
                self._feed(events.SiteLookedUp(None, is_guess=True, application=revision.application))
        else:
            self._feed(events.SiteLookedUp(found, is_guess=is_guess, application=revision.application))

    async def _attempt(
        self, revision: running.RevisionTracker, own: objects.Admission, until: float
    ) -> tuple[revision_package.VerifiedPackage | None, bool]:
        """Return the revision of the site, or None if the server starts the wanted one, and whether that is a guess.
        Raises `UnreachableError` if a later attempt may know more.
        """
        content = revision.desired_content(own)
        application = revision.application if revision.documents.has_several_applications else ""
        excerpt = revision.application_excerpt(content.digest, own)
        assert excerpt is not None
        assert content.target is not None
        wanted, target = joining.Revision(content.version, excerpt), revision.view(content.target.content)
        active_body = self._machine.verifier.bodies.get(target.active.digest) or _raise_unreachable(
            "the active revision has not arrived"
        )
        evidence = joining.Evidence(target, active_body, own, revision.affects)
        addresses = joining.peers(excerpt, own)
        reports = await peer_replicas.fetch_peer_states(self._env, addresses, application)
        reports = {name: one for name, one in reports.items() if one.version != names.NO_VERSION}
        serial = self._machine.content.numbers.target
        if any(one.version > content.version and one.target > serial for one in reports.values()):
            _raise_unreachable("another server of the site has a newer target")
        is_complete = len(reports) == len(addresses)
        has_older_peer = any(one.version < content.version for one in reports.values())
        try:
            last = await self._fetch_chunk(application, 0)
        except errors.UnreachableError:
            if not (has_older_peer or (addresses and is_complete)):
                raise
            last, is_complete = revision_package.PackageResponse(is_unknown=True), False
        if last.is_pending:
            _raise_unreachable("the coordinator has yet to put this server into the stage of the one that it replaces")
        # A peer that merely lags, for example without the newest target, counts unless this server owes nothing.
        peers: dict[names.Version, dict[names.ServerName, str]] = {}
        for name, one in reports.items():
            if one.version >= content.version or one.is_waiting or last.revision or last.is_unknown:
                peers.setdefault(min(one.version, content.version), {})[name] = addresses[name]
        found = await self._from_coordinator(application, last, peers)
        found = await self._follow_peers(revision, own, evidence, found, peers, wanted)
        version = content.version if found is None else found.content.version
        is_guess = last.is_unknown and evidence.lacks_witness(version, reports)
        if is_guess and not is_complete and self._env.clock.monotonic() < until:
            _raise_unreachable("nobody who has responded knows the revision of this server")
        return found, is_guess

    async def _follow_peers(
        self,
        revision: running.RevisionTracker,
        own: objects.Admission,
        evidence: joining.Evidence,
        found: revision_package.VerifiedPackage | None,
        peers: _PeersByVersion,
        wanted: joining.Revision,
    ) -> revision_package.VerifiedPackage | None:
        """Return the newest revision from `found` on to which the site has switched, or None if that is `wanted`."""
        application = revision.application if revision.documents.has_several_applications else ""

        def read(package: revision_package.VerifiedPackage) -> joining.Revision:
            site = site_reader.read(package.body, own.name, own.site)
            return joining.Revision(package.content.version, revision.documents.restrict_to(site, revision.application))

        older = sorted(version for version in peers if version < wanted.version)
        is_reported = found is not None
        for version in older:
            if found is not None and version <= found.content.version:
                continue
            if (package := await self._from_peers(application, version, peers[version].values())) is None:
                continue
            if found is None:
                found = package
                continue
            # The target may list the changes that the server owes under a later revision than their own.
            current, newer = read(found), read(package)
            is_owed = is_reported or evidence.has_replica_behind(current, newer, peers.get(current.version, ()))
            if evidence.shows_switch(current, newer, peers[version], wanted if is_owed else newer):
                found = package
        if found is None and older:
            _raise_unreachable("no server of the site has supplied its revision")
        if found is None or found.content.version >= wanted.version:
            return None
        finished = peers.get(wanted.version)
        return None if finished and evidence.shows_switch(read(found), wanted, finished, wanted) else found

    async def _from_peers(
        self, application: str, version: names.Version, addresses: Iterable[str]
    ) -> revision_package.VerifiedPackage | None:
        """Return the revision that the peers at `addresses` have reported, or None if none of them supplies it."""
        if (known := self._found.get(version)) is not None:
            return known
        admission = self._machine.content.admissions[self._machine.me.server_id].raw
        for address in addresses:
            package = await peer_replicas.fetch_package(
                self._env, address, peer_replicas.PackageRequest(admission, application)
            )
            if package is not None and (found := self._unpack(package)) is not None:
                if found.content.version != version:
                    _raise_unreachable("another server of the site has just switched its revision")
                return found
        return None

    async def _from_coordinator(
        self, application: str, first: revision_package.PackageResponse, peers: _PeersByVersion
    ) -> revision_package.VerifiedPackage | None:
        """Return the revision that the coordinator's `first` response names, if any. A peer that runs the revision
        supplies it, to spare the site's line.
        """
        if not first.revision:
            return None
        version = names.Version(self._machine.content.version.generation, first.revision)
        if len(first.data) < first.size_bytes or version in self._found:
            known = await self._from_peers(application, version, peers.get(version, {}).values())
            if known is not None:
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
            return revision_package.PackageResponse()
        if code:
            _raise_unreachable(f"the coordinator has not responded ({code})")
        try:
            return msgspec.json.decode(response, type=revision_package.PackageResponse)
        except msgspec.DecodeError:
            _raise_unreachable("the coordinator's response cannot be read")

    def _unpack(self, package: bytes) -> revision_package.VerifiedPackage | None:
        return revision_package.unpack(package, self._machine.content, self._machine.verifier.keyring)

    async def _store_document(self, found: revision_package.VerifiedPackage | None) -> None:
        """Store the document, so that the server still has it after a reboot."""
        if found is not None and found.content.version not in self._found:
            self._found[found.content.version] = found
            _LOG.info("starting the revision of the site", revision=str(found.content.version))
            try:
                await anyio.to_thread.run_sync(self._cache.add_body, found.content.digest, found.body)
            except OSError as problem:
                _LOG.error("could not store the revision of the site", reason=redaction.reason(problem))


def _raise_unreachable(message: str) -> NoReturn:
    raise errors.UnreachableError(message)
