"""Connects the revisions of one release.

A staged release gets a new document, and so a new revision, whenever another change passes it. Every message names a
document by its own revision, and may add the one with which the release began.
"""

from collections.abc import Iterable, Mapping

from coordinator.request import context, tracks
from tiercast_core import names
from tiercast_core.propagation import convergence


class _HistoryIndex:
    """Caches what the history says about each revision, because a status needs it for every waiting server."""

    def __init__(self) -> None:
        self.history: object = None
        self.first_revisions: Mapping[int, int] = {}
        self.never_active: frozenset[int] = frozenset()


def _index(ctx: context.RequestContext) -> _HistoryIndex:
    index, history = ctx.component(_HistoryIndex), ctx.root.state.rollouts
    if index.history is not history:
        oldest_first = sorted(history.values(), key=lambda entry: (entry.version, entry.started))
        newest = {entry.version.revision: entry for entry in oldest_first}
        index.history = history
        index.first_revisions = {revision: entry.first_revision for revision, entry in newest.items()}
        index.never_active = frozenset(
            revision for revision, entry in newest.items() if entry.state == convergence.RolloutState.ABORTED
        )
    return index


def first_revision(ctx: context.RequestContext, revision: int) -> int:
    """Return the revision with which the release in `revision` began, or 0 if that is `revision` itself. If the
    revision carries the staged releases of several applications, that of the view counts, or else the newest.
    """
    carried = [
        record
        for latest in ctx.root.state.tracks.values()
        if (record := latest.staged) and revision in {record.version.revision, *record.earlier_revisions}
    ]
    own = [record for record in carried if ctx.applications.intersection(record.applications)]
    first = max((record.first_version.revision for record in own or carried), default=0)
    first = first or _index(ctx).first_revisions.get(revision, 0)
    return 0 if first == revision else first


def of_versions(ctx: context.RequestContext, versions: Mapping[str, names.Version]) -> dict[str, str]:
    """Name the renumbered releases among the `versions` of some applications. An empty key stands for those
    of `ctx`.
    """
    generation, known, result = ctx.state.version.generation, tracks.application_names(ctx.root.state), {}
    for name, version in versions.items():
        own = tracks.context_for_track(ctx, name) if name in known else ctx
        if version.generation == generation and (first := first_revision(own, version.revision)):
            result[name] = str(names.Version(generation, first))
    return result


def message_of(ctx: context.RequestContext, revision: int) -> str:
    """Return the message of the release in a revision. The revision's own one may describe several releases."""
    record = ctx.state.records.get(first_revision(ctx, revision)) or ctx.state.records.get(revision)
    return "" if record is None else record.message


def name_of_awaited(ctx: context.RequestContext, revision: int, changes: Iterable[int]) -> int:
    """Name the release for which a server will start `revision`. That is the newest of the `changes` that the server
    owes, even if later revisions have changed other servers.
    """
    newest = max((change for change in changes if change <= revision), default=revision)
    return revision if newest in _index(ctx).never_active else newest


def activated_as(ctx: context.RequestContext, revision: int) -> int:
    """Return the later revision with which the release that began with `revision` became active, or 0."""
    index = _index(ctx)
    later = (number for number, first in index.first_revisions.items() if first == revision)
    return max((number for number in later if number not in index.never_active), default=0)
