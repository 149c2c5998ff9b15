"""Warns about the options of a request that starts no rollout, and says how to start the changes that still wait."""

from collections.abc import Iterator

from coordinator.releases.rollout.planning import guards
from coordinator.releases.rollout.tracks import pins, request
from coordinator.request import context, release_names, tracks
from coordinator.restarts import pending
from tiercast.common import wording

_STAGED = "--urgent found nothing to change; to start the staged release itself now, without its stages, add --replace"


async def warnings(ctx: context.RequestContext, proposal: request.Proposal) -> list[str]:
    """Return the warnings for a request whose rollout options are not used, or only in part."""
    change = proposal.request
    if change.withdraws_release:
        text = "a staged release is withdrawn immediately, so --stages, --by, --window and --confirm have no effect"
        return [text] if change.options.is_given else []
    if not (proposal.is_unchanged or proposal.stores_only_source or proposal.repeats_staged_rollout):
        return []
    result = await _waiting_changes(ctx, proposal) if change.options.urgent else []
    if flags := list(_unused_flags(proposal)):
        verb = "has" if len(flags) == 1 else "have"
        text = f"no new rollout starts, so {wording.listing(flags, len(flags))} {verb} no effect"
        if proposal.repeats_staged_rollout:
            text += "; to begin the staged release again with other options, add --replace"
        result.append(text)
    return result


def _unused_flags(proposal: request.Proposal) -> Iterator[str]:
    """Yield the options of a request, except those with which the rollout in progress already runs."""
    options, running = proposal.request.options, None if proposal.ends_rollout else proposal.running
    in_force = None if running is None else running.policy
    counting = proposal.policy if proposal.is_unchanged and proposal.hurried else in_force
    for flag, given, used in (
        (
            "--stages",
            options.stages if options.has_own_stages else None,
            in_force and in_force.stages,
        ),
        ("--by", options.by or None, in_force and ("site" if in_force.by_site else "server")),
        ("--stage-time", options.stage_s, in_force and in_force.healthy_s),
        ("--window", options.window or None, in_force and in_force.window),
        ("--confirm", options.confirm_s or None, in_force and in_force.confirm_s),
        ("--auto-revert", options.auto_revert or None, in_force and in_force.auto_revert),
        ("--keep", options.keep, counting and counting.keep),
        ("--keep-per", options.keep_per or None, counting and counting.keep_per),
    ):
        if given is not None and given != used:
            yield flag


async def _waiting_changes(ctx: context.RequestContext, proposal: request.Proposal) -> list[str]:
    """Return a warning for each application that still waits after an urgent request without a change."""
    change, result = proposal.request, []
    views = [tracks.context_for_track(ctx, name) for name in change.other_applications]
    is_hurried = proposal.is_unchanged and proposal.hurried
    if not is_hurried and proposal.staged is not None and proposal.requested.digest != proposal.document.digest:
        result.append(_STAGED + " and apply the whole document" * change.spares_joint_release)
    elif not is_hurried:
        views[:0] = [tracks.context_for_track(ctx, name) for name in sorted(ctx.applications)] or [ctx]
    waits = [(own, wait) for own in views if (wait := _describe_wait(own))]
    return result + [f"{wait}; {await _command_to_start(own, proposal)}" for own, wait in waits]


def _describe_wait(ctx: context.RequestContext) -> str:
    """Name the release that waits for a window and its sites, or return an empty string."""
    waiting = {server: one for server, one in pending.restarts_by_server(ctx).items() if one.conditions.period}
    if not waiting:
        return ""
    numbers = {release_names.name_of_awaited(ctx, one.revision, one.changes) for one in waiting.values()}
    revisions = f"revision{'s' * (len(numbers) > 1)} {wording.listing([str(one) for one in sorted(numbers)])}"
    sites = wording.listing(sorted({ctx.convergence.targets[server].site for server in waiting}))
    return f"--urgent does not end the wait of {revisions}{ctx.track and f' of {ctx.track}'} for the window at {sites}"


async def _command_to_start(ctx: context.RequestContext, proposal: request.Proposal) -> str:
    if ctx.track and proposal.is_unchanged and await pins.servers_waiting_for_pin(ctx, proposal.request):
        return f"to start the pin now, repeat the command with `--app {ctx.track}`"
    return f"to start the waiting changes now, run {guards.start_command(ctx)}"
