"""Carries out the steps that `upgrade` decides: it installs releases, and hands over to the launcher."""

import math
from collections.abc import Callable, Mapping

import anyio
import anyio.to_thread
import msgspec

from nodeagent.servershell import core, events
from nodeagent.servershell.downloads import releases, server_needs
from nodeagent.servershell.old_data import start_check
from nodeagent.servershell.upgrades import installation, upgrade
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import effects
from tiercast_core.document import release_labels
from tiercast_core.document.artifact_references import Reference
from tiercast_core.host import logs
from tiercast_core.propagation import interim

BUSY_S, IDLE_S = 0.5, 3.0
AGAIN_S = 60.0  # between two attempts to install a version, for example on a full disk
TIDY_S = 3600.0

_LOG = logs.Log("upgrade")


class Upgrader:
    """Moves one server to the release of its revision."""

    def __init__(
        self,
        versions: installation.Installation,
        shell: core.Shell,
        sources: tuple[server_needs.Tracker, releases.ArtifactDownloader, start_check.StartCheck],
        clock: effects.Clock,
        feed: Callable[
            [events.UpgradeProgressChanged | events.StoredItemsChanged | events.RestartOutdatedWorkers], None
        ],
    ) -> None:
        self._versions, self._shell, self._clock, self._feed = versions, shell, clock, feed
        self._tracker, self._artifacts, self._start_check = sources
        self._state = versions.read()
        self._own = self._state.current
        self._began = self._workers_ready_at = clock.monotonic()
        self._obstacles: dict[str, tuple[float, str]] = {}
        """The time and the cause of the last failure to install each version."""
        self._due: tuple[str, float] = ("", 0.0)
        self._checked: tuple[str, float, str] = ("", 0.0, "")
        """The version whose role types were checked last, the time of the check, and the cause if it failed."""
        self._tidied_at = -math.inf
        self._retries = shell.retries
        self._artifacts.set_needed_versions(())
        shell.upgrade = upgrade.Progress(versions.platform, self._state, versions.installed_version())
        self._pin_interim_revision()

    def _pin_interim_revision(self) -> None:
        """Stay on an interim revision until the probation has passed, because the previous version cannot read the next
        one.
        """
        is_on_probation = self._state.trial is not None or self._state.current != self._own
        self._shell.verifier.keeps_target = is_on_probation and interim.is_interim(self._shell.content.target)

    def return_if_obstructed(self) -> bool:
        """End the probation if the start check has found an obstacle, and return whether the agent must exit."""
        if cause := self._start_check.obstacle():
            _LOG.error("returning to the previous version", version=self._state.previous, reason=cause)
            self._save(upgrade.State(self._state.previous, failure=upgrade.Failure(self._own, cause)))
        return bool(cause)

    async def run(self) -> None:
        """Return when the agent must exit, so that the launcher starts another version."""
        while self._state.current == self._own:
            try:
                is_busy = await self._step()
            except OSError as error:
                is_busy = False
                _LOG.warning("cannot change the installation", reason=redaction.reason(error))
                self._report(obstacle=f"cannot change the installation: {redaction.reason(error)}")
            if self._state.current == self._own:
                await anyio.sleep(BUSY_S if is_busy else IDLE_S)

    def _report(self, detail: str = "", obstacle: str = "") -> None:
        versions = self._versions
        progress = upgrade.Progress(versions.platform, self._state, versions.installed_version(), detail, obstacle)
        if progress != self._shell.upgrade:
            self._shell.upgrade = progress
            self._feed(events.UpgradeProgressChanged())

    def _save(self, state: upgrade.State) -> None:
        if state != self._state:
            self._versions.write(state)
            self._state = state
            self._pin_interim_revision()

    def _current_reachability(self, since: float) -> upgrade.Reachability:
        """Return what the server is in contact with. Only a heartbeat after the time `since` counts."""
        subscriber = self._shell.subscriber
        fresh, now = subscriber.freshness, self._clock.monotonic()
        if subscriber.link is None:
            return upgrade.Reachability.NOTHING
        has_heartbeat = fresh.is_live and fresh.received is not None and fresh.received > since
        if has_heartbeat and not fresh.is_coordinator_silent(now):
            return upgrade.Reachability.COORDINATOR
        return upgrade.Reachability.PARENT

    async def _step(self) -> bool:
        """Take the next step, and return whether another one is likely to follow soon."""
        shell, now = self._shell, self._clock.monotonic()
        if self.return_if_obstructed():
            return False
        unchecked = self._start_check.describe_wait()
        if (
            not unchecked
            and shell.workers.refresh.is_idle
            and upgrade.should_restart_own_workers(self._state.trial, shell.nodes)
        ):
            self._feed(events.RestartOutdatedWorkers(everything=False))
        needed = await self._tracker.current(with_fallbacks=False)
        by_version = {} if needed is None else {release_labels.version(one): one for one in needed.releases.values()}
        self._report_available_releases(by_version)
        if self._state.trial is not None:
            workers = unchecked or upgrade.describe_unready(self._state.trial, shell.nodes)
            self._workers_ready_at = now if workers else self._workers_ready_at
            state, lacking = upgrade.evaluate_probation(
                self._state, workers, self._current_reachability(self._workers_ready_at), now - self._began
            )
            self._save(state)
            if state.current == self._own:
                self._report(f"trying Tiercast {self._own}{lacking and f': {lacking}'}")
            return True
        if needed is None:
            return False
        if self._retries != shell.retries:
            self._retries, self._obstacles, self._checked = shell.retries, {}, ("", 0.0, "")
            self._save(msgspec.structs.replace(self._state, failure=None))
        is_installing = await self._install(by_version)
        return await self._switch(by_version) or is_installing

    async def _install(self, needed: Mapping[str, Reference]) -> bool:
        """Download and install the needed releases, and return whether one is still missing."""
        missing = {version: one for version, one in needed.items() if not self._versions.has(version)}
        self._artifacts.set_needed_versions(missing.values())
        for version, reference in missing.items():
            files = self._artifacts.files(reference)
            if (
                files is not None
                and self._clock.monotonic() - self._obstacles.get(version, (-math.inf, ""))[0] > AGAIN_S
            ):
                if version not in self._obstacles:
                    self._report(f"installing Tiercast {version}")
                try:
                    await self._versions.stage(files)
                except errors.RefusedError as error:
                    _LOG.error("cannot install a release", version=version, reason=error.message)
                    self._obstacles[version] = self._clock.monotonic(), error.message
        return bool(missing)

    def _report_available_releases(self, needed: Mapping[str, Reference]) -> None:
        """Report the releases for which no revision has to wait. That includes a release that cannot be installed,
        because its failure would otherwise stay hidden.
        """
        settled = frozenset(
            one.digest for version, one in needed.items() if self._versions.has(version) or self._obstacle(one)
        )
        if settled != self._shell.running.stock.get("releases"):
            self._feed(events.StoredItemsChanged("releases", settled))

    def _obstacle(self, reference: Reference) -> str:
        version, download = release_labels.version(reference), self._artifacts.download(reference)
        if version in self._obstacles:
            return f"cannot install Tiercast {version}: {self._obstacles[version][1]}"
        return download.detail if download.failure else ""

    async def _switch(self, needed: Mapping[str, Reference]) -> bool:
        """Begin the probation of the desired version if that is due. Return whether the server runs another version."""
        shell, now = self._shell, self._clock.monotonic()
        progress = upgrade.Progress(self._versions.platform, self._state, self._versions.installed_version())
        expanded, own = shell.expanded, shell.admission
        wanted, reach = progress.desired_version(expanded), self._current_reachability(self._began)
        self._save(upgrade.clear_outdated_failure(self._state, wanted, reach, now - self._began))
        if expanded is None or own is None or wanted == self._own or self._state.failure is not None:
            self._due = ("", 0.0)
            self._report()
            if now - self._tidied_at > TIDY_S:
                self._tidied_at = now
                await anyio.to_thread.run_sync(
                    self._versions.clean_up, {self._own, self._state.previous, wanted, *needed}
                )
            return False
        if not self._versions.has(wanted):
            if reference := needed.get(wanted):
                self._report(self._artifacts.download(reference).detail, self._obstacle(reference))
            return True
        if self._due[0] != wanted:  # an agent that has just started does not know yet what it can reach
            settled_at = self._began + (0.0 if reach is upgrade.Reachability.COORDINATOR else upgrade.TURN_S)
            self._due = wanted, max(now + upgrade.stagger_s(expanded, own.name), settled_at)
        if now < self._due[1] or not (shell.workers.is_running and shell.workers.refresh.is_idle):
            self._report(f"waiting for its turn to start Tiercast {wanted}")
        elif await self._can_load_role_types(wanted):
            _LOG.info("switching to another version", version=wanted)
            self._save(upgrade.begin_probation(self._state, wanted, shell.nodes, reach))
        return True

    async def _can_load_role_types(self, version: str) -> bool:
        """Return whether a version has just loaded the server's role types, which may have changed since the version
        was installed. The check takes time, so it counts only in the next step, which sees the latest revision.
        """
        checked, at, cause = self._checked
        if checked == version and self._clock.monotonic() - at < AGAIN_S:
            if cause:
                self._report(obstacle=f"cannot switch to Tiercast {version}: {cause}")
            return not cause
        try:
            await self._versions.check(version)
        except errors.RefusedError as error:
            _LOG.error("cannot switch to another version", version=version, reason=error.message)
            self._checked = version, self._clock.monotonic(), error.message
        else:
            self._checked = version, self._clock.monotonic(), ""
        return False
