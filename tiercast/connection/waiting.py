"""Follows a rollout, its stages or a migration until it has ended or needs an operator. The command line and the
Python client both use this module, so that they always report the same outcome.

The change continues even if the caller stops waiting. A lost connection says nothing about the outcome.
"""

import urllib.parse
from collections.abc import Callable, Iterator

import msgspec

from tiercast import errors
from tiercast.api import base, migration, prepare, stages
from tiercast.common import names
from tiercast.connection import api_client, contexts, polling

STAGES = f"{api_client.CFG}/stages"
PREPARED = f"{api_client.CFG}/prepared"
MIGRATION = f"{api_client.CFG}/migration"
POLL_S = 20.0
MIGRATION_POLL_S = 10.0
TRY_S = 3.0  # how long a new address of the API is tried, and the pause before it is tried again
_ENDED = frozenset({"converged", "failed", "aborted", "superseded"})
_HALTED = frozenset({"stopped", "aborted", "paused"})


def for_application(path: str, application: str) -> str:
    """Limit a query to one application, if one is given."""
    query = urllib.parse.urlencode({"application": application})
    return f"{path}{'&' if '?' in path else '?'}{query}" if application else path


def stages_path(applied: base.Applied) -> str:
    """Return the query for the rollout that a change has started or joined."""
    path = f"{STAGES}?any_kind=true" if applied.auto_revert else STAGES
    if not applied.applications:
        return path
    if applied.unchanged and len(applied.applications) == 1:  # several releases may share its current revision
        return for_application(path, applied.applications[0])
    return f"{path}{'&' if '?' in path else '?'}revision={applied.version.revision}"


def rollout_views(  # noqa: PLR0913 the options are keywords
    poller: polling.Poller,
    rollout: str,
    deadline: float,
    *,
    for_offline: bool = False,
    for_interrupted: bool = True,
    poll_s: float = POLL_S,
    for_change: bool = False,
) -> Iterator[base.RolloutView]:
    """Yield the states of a rollout until all reachable servers run its revision, or until the monotonic time
    `deadline`. If `for_offline` is set, wait for the offline servers too.

    A server that goes offline while its restart is due keeps the rollout `running`. A caller that has changed nothing
    unsets `for_interrupted`, because that server may have been offline for days.

    With `for_change`, the state describes only the programs that the revision changes, and those that depend on them.
    """
    path = f"{api_client.CFG}/rollouts/{urllib.parse.quote(rollout, safe='')}?by_site=false"
    for reported in poller.watch(path, base.RolloutView, deadline, lambda: poll_s):
        view = reported if for_interrupted else msgspec.structs.replace(reported, interrupted=())
        view = (
            _with_change_state(view) if for_change and not for_offline else msgspec.structs.replace(view, change=None)
        )
        if view.interrupted and view.state == "reached":
            view = msgspec.structs.replace(view, state="running")
        yield view
        if view.state in _ENDED or (view.state == "reached" and not for_offline):
            return


def _with_change_state(view: base.RolloutView) -> base.RolloutView:
    if view.change is None or (view.change.state == stages.DONE and view.state == "converged"):
        return view
    state = {stages.DONE: "reached", stages.FAILED: "failed"}.get(view.change.state, "running")
    return msgspec.structs.replace(view, state=state)


def is_scheduled_everywhere(view: base.RolloutView) -> bool:
    """Return whether the reachable servers that do not run the revision yet have all stored it for their window."""
    if view.change is not None:
        is_waiting = view.change.state in {stages.SCHEDULED, stages.FROZEN}
        return view.state == "running" and not view.interrupted and is_waiting
    return view.state == "running" and not view.interrupted and 0 < (view.scheduled or 0) == view.reachable - view.ready


def is_distributed(poller: polling.Poller, application: str = "") -> bool:
    """Return whether every reachable server has stored the prepared revision, and accepts the part of it that belongs
    to the release of `application`. Artifacts may still be downloading.
    """
    try:
        answer = poller.get(for_application(PREPARED, application))
    except errors.TiercastError as error:
        if api_client.code_of(error) != errors.NotFoundError.code:
            raise
        return False  # the rollout has moved on
    return answer is not None and all(
        server.state in {"held", "absent"} or (server.state == "coming" and server.reason)
        for server in answer.as_(prepare.PreparedView).servers
    )


def current_stages(client: api_client.Client, application: str = "") -> api_client.Answer:
    """Fetch the state of the current rollout."""
    return client.call(api_client.Ask(path=for_application(f"{STAGES}?any_kind=true", application)))


def stage_views(
    poller: polling.Poller, revision: int, deadline: float, *, any_kind: bool, path: str = ""
) -> Iterator[stages.StagesView]:
    """Yield the states of the staged rollout of `revision` until the revision is active, the rollout has halted or
    the monotonic time `deadline` has passed. Raises `ConflictError` if another revision replaces this one.

    If `any_kind` is set, the rollout does not need to have stages. Such a rollout lasts while the coordinator
    monitors the new revision for failures. If the system has applications, `path` must come from `stages_path`.
    """
    path = path or (f"{STAGES}?any_kind=true" if any_kind else STAGES)
    for view in poller.watch(
        path, stages.StagesView, deadline, lambda: POLL_S, lambda view: view.version.revision >= revision
    ):
        if view.version.revision != revision and not 0 < view.first_revision <= revision:
            raise errors.ConflictError(
                f"revision {view.version.revision} has replaced revision {revision}",
                hint="run `tiercast rollout` to see the current rollout",
            )
        yield view
        if has_passed_stages(view) or view.state in _HALTED:
            return


def has_passed_stages(view: stages.StagesView) -> bool:
    """Return whether a rollout has no further stage to wait for, so that `view.rollout` can be followed."""
    return view.state == "done" or bool(view.rollout and (view.outcome or view.waiting_for == "confirmation"))


class AddressCallbacks(msgspec.Struct, frozen=True):
    """The callbacks with which a caller follows the API to a new address."""

    system: Callable[[], contexts.Context]
    connect: Callable[[contexts.Context], api_client.Client]
    learn: Callable[[str], None]
    """Receives each new address that has responded."""


class MigrationWatcher:
    """Follows one migration."""

    def __init__(self, poller: polling.Poller, addresses: AddressCallbacks, wanted: str, first: names.Version) -> None:
        """Follow the migration with the ID `wanted`, or the latest migration if `wanted` is empty. `first` is the
        first revision that the migration created.
        """
        self._poller, self._addresses, self._migration_id, self._first = poller, addresses, wanted, first
        self.view: migration.MigrationView | None = None
        """The last known state."""
        self._was_returning: bool | None = None
        self._reached: set[str] = set()

    def views(self, deadline: float) -> Iterator[migration.MigrationView]:
        """Yield the states of the migration until it has finished, has been paused or stopped, or needs
        confirmation, or until the monotonic time `deadline`.
        """
        for view in self._poller.watch(MIGRATION, migration.MigrationView, deadline, self._poll_s, self._is_current):
            self.view = view
            self._was_returning = view.back if self._was_returning is None else self._was_returning
            yield view
            self._switch_to(view.asks)
            if not self.is_running:
                return

    @property
    def is_running(self) -> bool:
        view = self.view
        return view is None or (
            view.state == "running" and view.waiting_for != "confirmation" and self._is_same_migration(view)
        )

    @property
    def is_diverted(self) -> bool:
        """Whether the migration has been replaced or cancelled, or has turned back during the wait."""
        view = self.view
        return view is not None and (
            not self._is_same_migration(view)
            or view.back != self._was_returning
            or (view.state == "cancelled") != view.back
        )

    def _is_same_migration(self, view: migration.MigrationView) -> bool:
        return self._migration_id in {"", view.id}

    def _poll_s(self) -> float:
        return TRY_S if self.view and self.view.asks else MIGRATION_POLL_S

    def _is_current(self, view: migration.MigrationView) -> bool:
        return self._is_same_migration(view) or view.version >= self._first

    def _switch_to(self, urls: tuple[str, ...]) -> None:
        """Start using the API's new addresses, for a migration that moves the API.

        The migration's next step may remove the old address. The coordinator therefore delays that step until a
        client has connected to the new address.
        """
        connect = self._addresses.connect
        for url in urls:
            if url in self._reached:
                continue
            system = self._addresses.system()
            try:
                connect(_at(system, url)).call(api_client.Ask(path=MIGRATION, timeout_s=TRY_S, patient=False))
            except errors.TiercastError:
                continue  # the progress line tells the user how to reach the address from another machine
            self._reached.add(url)
            others = tuple(server for server in system.servers if server != url)
            self._poller.client = connect(_at(system, (url, *others)))
            self._addresses.learn(url)


def _at(system: contexts.Context, server: str | tuple[str, ...]) -> contexts.Context:
    """Return a context with the credentials of `system` and other addresses."""
    file = system.token_file if isinstance(system, contexts.SelectedContext) else ""
    return contexts.SelectedContext(server, system.ca, system.token, token_file=file)
