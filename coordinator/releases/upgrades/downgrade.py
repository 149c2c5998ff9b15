"""Lists what stands in the way of a downgrade to the previous version. The check changes nothing."""

import re
from collections.abc import AsyncIterator, Iterator, Sequence

import anyio.to_thread
import msgspec

from coordinator.releases.revisions import kept_source, known_versions
from coordinator.releases.rollout.planning import guards
from coordinator.request import context, oldest_revisions
from coordinator.restarts import restart_status
from coordinator.secrets import records
from coordinator.settings import secret_readers
from coordinator.state import membership
from coordinator.store import commands
from tiercast import errors
from tiercast.api import compatibility
from tiercast.common import key_names, key_secrets, wording
from tiercast_core import features, names
from tiercast_core.document import expansion, release_labels, secret_references
from tiercast_core.document.rules import versions
from tiercast_core.propagation import convergence

Obstacle = compatibility.Obstacle


async def find_obstacles(
    ctx: context.RequestContext, _caller: context.Caller, request: compatibility.CheckDowngrade
) -> compatibility.Downgrade:
    """Return the obstacles to a downgrade, and what would merely stop working. Raises `UsageError` for any release but
    the previous one.
    """
    if request.release != compatibility.PREVIOUS_RELEASE:
        raise errors.UsageError(f"the only release to which a system can go back is {compatibility.PREVIOUS_RELEASE}")
    protocol = min(features.RELEASES)
    obstacles = [
        *_unfinished_work_obstacles(ctx),
        *[one async for one in unreadable_data(ctx, protocol, commands.RELEASED)],
    ]
    warnings = await warn_of_ignored_data(ctx, request.release, protocol)
    if revision := await _newest_uncompilable_revision(ctx, protocol):
        warnings.append(
            f"the release cannot compile the source of revision {revision}, and possibly of earlier ones; "
            "to return to such a revision, apply a corrected file instead of rolling back"
        )
    view = ctx.convergence
    if offline := [one for one in restart_status.waiting_for_windows(ctx) if not view.facts[one].links]:
        listed = wording.listing(sorted(view.targets[one].name for one in offline))
        warnings.append(f"these offline servers wait for a maintenance window, and may restart outside it: {listed}")
    warning, command = _selected_release_warning(ctx, request.release)
    if warning:
        warnings.append(warning)
    return compatibility.Downgrade(request.release, tuple(obstacles), tuple(warnings), command)


async def unreadable_data(ctx: context.RequestContext, protocol: int, store_level: int) -> AsyncIterator[Obstacle]:
    """Yield the data that a release with this protocol and this feature level of the store cannot read."""
    async for obstacle in _unreadable_document_obstacles(ctx, protocol):
        yield obstacle
    source = await kept_source.current(ctx)
    if kept_source.is_source(source):
        for feature in await anyio.to_thread.run_sync(known_versions.newer_source_keys, source, protocol):
            what = "a value of the key" if feature.matching else "the key"
            message = f"the source of the active document uses {what} {feature.name}, which the release cannot compile"
            yield Obstacle("document", message, "remove it, and apply the document")
    if protocol < features.FOLDER_SECRETS.since and (secrets := await _list_folders_secrets(ctx)):
        for obstacle in await _secret_obstacles(ctx, secrets):
            yield obstacle
    if ctx.store.level > store_level:
        message = f"the store has feature level {ctx.store.level}, which the release cannot open"
        yield Obstacle("store_level", message, "restore a backup from before the upgrade")


async def warn_of_ignored_data(ctx: context.RequestContext, version: str, protocol: int) -> list[str]:
    """Return warnings about the data that a version with this protocol would ignore. They are not obstacles, because
    a program's report does not show whether the program asks for its secrets by itself.
    """
    if protocol >= features.FOLDER_SECRETS.since or not (secrets := await _list_folders_secrets(ctx)):
        return []
    warning = (
        f"{version} ignores these secrets of folders: "
        f"{wording.listing([key_secrets.to_secret_name(one) for one in secrets])}; give their readers `--secrets` "
        "or `secrets=`, and remove the passwords from the files, or `kv apply` will store them as plain keys"
    )
    return [warning]


async def _list_folders_secrets(ctx: context.RequestContext) -> list[str]:
    """Return the entries that `kv apply` has stored as secrets."""
    if ctx.kv is None or not await records.load(ctx):
        return []
    await ctx.kv.load_schemas()
    return sorted(entry for folder in ctx.kv.usage.markers.folders.values() for entry in folder.secrets)


async def _secret_obstacles(ctx: context.RequestContext, entries: Sequence[str]) -> list[Obstacle]:
    """Find the roles that get a secret only as one of their settings. They would start without that secret."""
    lacking = set()
    for placed, own in await secret_readers.find_roles(ctx, key_names.ROOT, entries):
        params, wanted = msgspec.json.encode(placed.params).decode(), set(map(key_secrets.to_secret_name, own))
        for key, name, _ in secret_references.entries(placed.params):
            has_variable = placed.params[secret_references.PARAMETER][key].get("environment")
            if name in wanted and not (has_variable or re.search(rf"\{{secret\w*:{re.escape(key)}\}}", params)):
                lacking.add(placed.name)
    message = f"these roles would start without the secrets of their settings: {wording.listing(sorted(lacking))}"
    hint = "add `environment: NAME` to each entry of their parameter `secrets`, and apply the document"
    return [Obstacle("secrets", message, hint)] if lacking else []


def _selected_release_warning(ctx: context.RequestContext, version: str) -> tuple[str, str]:
    """Return a warning and the command that downgrades the system, if servers would leave `version` again because the
    revision names another release. This is no obstacle, because scripts run the check before they run that command.
    """
    releases, view = release_labels.of_document(ctx.state.document), ctx.convergence
    selected = release_labels.version(releases.current)
    following = sorted(
        entry.name
        for server, entry in view.targets.items()
        if membership.is_enrolled(server) and ((ack := view.facts[server].ack) is None or ack.platform)
    )
    if selected in {"", version} or not following:
        return "", ""
    is_previous = release_labels.version(releases.previous) == version
    command = "tiercast upgrade rollback" if is_previous else f"tiercast upgrade tiercast-{version}.tar.zst"
    warning = (
        f"do not install {version} by hand, because these servers would return to {selected}, which `tiercast upgrade` "
        f"has selected: {wording.listing(following)}; use `{command}` instead"
    )
    return warning, command


def _unfinished_work_obstacles(ctx: context.RequestContext) -> Iterator[Obstacle]:
    state, view = ctx.state, ctx.convergence
    if (record := next(iter(state.rollouts_in_progress), None)) is not None:
        hint = "let it finish, or run `tiercast rollout abort`"
        yield Obstacle("rollout", f"{guards.describe(record)} is in progress", hint)
    elif state.prepared is not None:
        hint = "run `tiercast apply --prepared` or `tiercast apply --withdraw`"
        yield Obstacle("prepared", f"revision {state.prepared.record.revision} is prepared", hint)
    held = sorted(one.name for server, one in view.targets.items() if view.facts[server].sync is convergence.Sync.HELD)
    if held:
        message = f"these servers are waiting to start the active revision: {wording.listing(held)}"
        yield Obstacle("window", message, "wait for their maintenance window, or run `tiercast rollout resume --now`")


async def _unreadable_document_obstacles(ctx: context.RequestContext, protocol: int) -> AsyncIterator[Obstacle]:
    """Yield what the release cannot read in the active document, and in the documents that servers may still run."""
    active = await anyio.to_thread.run_sync(_roles_by_unreadable_feature, ctx, ctx.state.expanded, protocol)
    for description, roles in active.items():
        where = f" in {wording.listing(roles)}" if roles else ""
        yield Obstacle(
            "document", f"the active document uses {description}{where}", "remove it, and apply the document"
        )
    behind: set[names.ServerName] = set()
    newest = ctx.state.version.revision
    for oldest, servers in () if active else oldest_revisions.servers_by_oldest_revision(ctx).items():
        for revision in (number for number in ctx.state.records if oldest <= number < newest):
            if (document := await ctx.document(revision)) is None:
                continue
            expanded = await anyio.to_thread.run_sync(expansion.expand, document)
            if await anyio.to_thread.run_sync(_roles_by_unreadable_feature, ctx, expanded, protocol):
                behind |= servers
                break
    if behind:
        message = (
            "these servers may still run an earlier revision that the release cannot read: "
            f"{wording.listing(sorted(behind))}"
        )
        yield Obstacle("behind", message, "wait until they run the active revision, or expel them")


def _roles_by_unreadable_feature(
    ctx: context.RequestContext, expanded: expansion.Expanded, protocol: int
) -> dict[str, list[names.RoleName]]:
    result: dict[str, list[names.RoleName]] = {}
    for use in versions.newer_feature_uses(expanded, ctx.catalogue, protocol):
        result.setdefault(use.description, []).extend([use.role.name] if use.role else [])
    return result


async def _newest_uncompilable_revision(ctx: context.RequestContext, protocol: int) -> int:
    """Return the newest revision before the active one whose source the release cannot compile, or 0."""
    for revision in sorted((one for one in ctx.state.records if one < ctx.state.version.revision), reverse=True):
        source = await kept_source.files_of_revision(ctx, revision)
        if kept_source.is_source(source):
            newer_keys = await anyio.to_thread.run_sync(known_versions.newer_source_keys, source, protocol)
            if newer_keys:
                return revision
    return 0
