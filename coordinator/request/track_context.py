"""Defines the context in which the rollout engine acts on one track. `tracks.context_for_track` creates the instances.

The state, the convergence, the timers and some components belong to the track. Everything else is shared with the
coordinator's own context, the *root*, which also carries out every change.
"""

from collections.abc import Callable, Iterable

from coordinator.request import context
from coordinator.state import rollout_progress
from coordinator.state import state as mic_state
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.propagation import convergence, master
from tiercast_core.trust import authority

_Convergence = convergence.Convergence  # a property hides the module of its name


class TrackContext(context.RequestContext):
    """The coordinator's context, limited to one track and to some applications."""

    def __init__(
        self,
        root: context.RequestContext,
        track: str,
        applications: frozenset[str],
        progress: rollout_progress.Progress,
        project_state: Callable[[mic_state.State, str, frozenset[str]], mic_state.State],
    ) -> None:
        """Share the services of `root`. The constructor of the base class would create new ones."""
        self._root, self.track, self.applications = root, track, applications
        self.rollout_progress = progress
        self._project_state = project_state
        self._projected: tuple[mic_state.State, mic_state.State] | None = None
        self._components = {}
        self.store, self.leadership, self.write_lock = root.store, root.leadership, root.write_lock
        self.master, self.servers, self.bodies = root.master, root.servers, root.bodies
        self.notifier, self.password_workers = root.notifier, root.password_workers
        self.mark, self.fallback, self.kv = root.mark, root.fallback, root.kv
        self.began_at = root.began_at

    # --- what depends on the track ------------------------------------------------------------------------------------

    @property
    def root(self) -> context.RequestContext:
        return self._root

    @property
    def state(self) -> mic_state.State:
        whole = self._root.state
        if self._projected is None or self._projected[0] is not whole:
            self._projected = whole, self._project_state(whole, self.track, self.applications)
        return self._projected[1]

    @state.setter
    def state(self, _value: mic_state.State) -> None:
        raise AssertionError("the state of a track is derived from the state of the whole system")

    @property
    def convergence(self) -> _Convergence:
        return self.master.convergence.for_applications(self.applications)

    def component[Component](self, kind: type[Component]) -> Component:
        is_per_track = getattr(kind, "is_per_track", False)
        return super().component(kind) if is_per_track else self._root.component(kind)

    # --- attributes that change in the root ---------------------------------------------------------------------------

    @property
    def deps(self) -> context.Dependencies:
        return self._root.deps

    @deps.setter
    def deps(self, value: context.Dependencies) -> None:
        self._root.deps = value

    @property
    def recovery(self) -> str:
        return self._root.recovery

    @recovery.setter
    def recovery(self, value: str) -> None:
        self._root.recovery = value

    @property
    def has_grace_timer(self) -> bool:
        return self._root.has_grace_timer

    @has_grace_timer.setter
    def has_grace_timer(self, value: bool) -> None:
        self._root.has_grace_timer = value

    @property
    def settled(self) -> bool:
        return self._root.settled

    @settled.setter
    def settled(self, value: bool) -> None:
        self._root.settled = value

    @property
    def moving(self) -> bool:
        return self._root.moving

    @moving.setter
    def moving(self, value: bool) -> None:
        self._root.moving = value

    @property
    def step_down_reason(self) -> errors.TiercastError | None:
        return self._root.step_down_reason

    @step_down_reason.setter
    def step_down_reason(self, value: errors.TiercastError | None) -> None:
        self._root.step_down_reason = value

    # --- methods that need the whole system ---------------------------------------------------------------------------

    def served(self) -> master.ServedState:
        return self._root.served()

    async def decode_document(self, body: bytes) -> model.Document:
        return await self._root.decode_document(body)

    async def commit(self, change: context.Change) -> None:
        await self._root.commit(change)

    async def audit_refusal(self, caller: context.Caller, code: str, detail: str) -> None:
        await self._root.audit_refusal(caller, code, detail)

    async def expect_revision(self) -> None:
        await self._root.expect_revision()

    def rekey(self, held: authority.Authority) -> None:
        self._root.rekey(held)

    def require_recovery(self, version: names.Version, reason: str) -> None:
        self._root.require_recovery(version, reason)

    def attach(self, driver: Callable[[Iterable[object]], None]) -> None:
        self._root.attach(driver)

    def dispatch_outputs(self, outputs: Iterable[object]) -> None:
        self._root.dispatch_outputs(outputs)

    def views_changed(self) -> None:
        self._root.views_changed()

    def publish(self) -> None:
        self._root.publish()

    def publish_after_response(self) -> None:
        self._root.publish_after_response()

    def publish_postponed(self) -> None:
        self._root.publish_postponed()


class PreviewContext(TrackContext):
    """The context of the whole system as it would be after a transaction. It serves to plan a change that follows that
    transaction, and cannot commit.
    """

    def __init__(self, actual: context.RequestContext, after: mic_state.State) -> None:
        super().__init__(actual, actual.track, frozenset(), actual.rollout_progress, lambda *_: after)
        self.catalogue = actual.catalogue

    @property
    def root(self) -> context.RequestContext:
        return self

    @property
    def convergence(self) -> _Convergence:
        return self._root.convergence

    async def commit(self, change: context.Change) -> None:
        raise AssertionError(f"a preview cannot commit: {change.detail}")
