"""The commands that change the configuration: `apply` and `rollback`."""

from collections.abc import Sequence
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import base
from tiercast.connection import api_client, waiting
from tiercast_cli.console import completion, exits, options, revision_number, session, short_help, sources
from tiercast_cli.console.output import printing, releases
from tiercast_cli.releases import change, in_steps, plan, plan_file, prepared, review, rollout_options
from tiercast_core.document.changes import removal_guard
lazy from tiercast_cli.releases import new_coordinators

_COMMON = ("--app", *rollout_options.COMMON, "--wait", "--message", "--yes", "--dry-run", "--output")


@click.command(
    cls=short_help.Command,
    common=(*_COMMON, "--if-revision"),
    epilog=options.examples(
        "tiercast apply system.yaml sites/ -m 'two more web servers'",
        "tiercast apply system.yaml --urgent -m 'correct the tax rate of b002'",
        "tiercast apply system.yaml --yes --wait scheduled",
        "tiercast apply system.yaml --stages 1,10%,rest --auto-revert",
        "tiercast apply --app signs signs.yaml",
        "tiercast apply change.plan --yes --wait all",
        "tiercast apply --add-coordinators c2=10.1.0.12,c3=10.1.0.13",
    ),
)
@click.argument("source", nargs=-1, metavar="FILES..., PLAN or ID")
@options.selector_option("--draft", single=True, metavar="ID", help="Apply a draft from `tiercast upload`.")
@options.selector_option(
    "--add-coordinators",
    metavar="NAME=ADDRESS,...",
    help="Instead of giving a document, add a coordinator and a web role on each of these servers, which have joined.",
)
@options.selector_option(
    "--remove-coordinators",
    metavar="NAME,...",
    help="Instead of giving a document, remove the coordinator and the web role from each of these servers.",
)
@options.application("Take only this application's section from the document, and release only that.")
@prepared.options
@rollout_options.given
@options.wait
@options.timeout
@options.if_revision
@options.allow_removals
@options.overwrite
@in_steps.options
@options.message
@options.yes
@options.dry_run
@options.system
@printing.output_option("table", "json", "yaml")
def apply(source: tuple[str, ...], draft: str, **given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Make a document the active revision, and wait until all reachable servers run it.

    FILES are one or more files, a directory, or - for standard input. PLAN is a file that `tiercast plan --out`
    wrote. If the planned changes cannot be made exactly, nothing is changed. ID is a draft (d-7f3a) or an earlier
    revision (42).

    By default, one site tries the change first, and a failure reverts it. The document can set other stages, and
    maintenance windows. To skip only the windows, run `tiercast rollout resume --now` afterwards. Use --urgent to start
    it now, only where it applies, or --now to start it now at every site, without stages and with the same
    applications' waiting changes.
    """
    console = session.current()
    modes = {mode: bool(given.pop(mode)) for mode in ("prepare", "prepared", "withdrawn")}
    coordinators = _pop_coordinators(given, has_document=bool(source or draft or any(modes.values())))
    prepared.check_options(**modes, source=bool(source or draft))
    rollout = rollout_options.pop_request_fields(given, runs=not (modes["prepare"] or modes["withdrawn"]))
    choice = msgspec.convert(given, review.ChangeOptions)
    if modes["withdrawn"]:
        review.require_terminal_or_yes(console, choice)
        return prepared.withdraw(console, choice.form, yes=choice.yes, dry_run=choice.dry_run)
    client = console.client()
    source = (str(prepared.revision_number(client)),) if modes["prepared"] else source
    saved = None if draft or coordinators else plan_file.read(source)
    if coordinators:
        document_source, choice = _change_coordinators(client, coordinators, choice)
    else:
        document_source = saved.source if saved else sources.from_arguments(source, draft)
    review.require_terminal_or_yes(console, choice)
    may_have_application = not (saved or coordinators or any(modes.values()))
    rollout = rollout_options.with_implied_application(client, rollout) if may_have_application else rollout
    reviewed, verb = None, "prepare (without running it yet)" if modes["prepare"] else "apply"
    plan_command = (
        "" if saved or coordinators else plan.full_plan_command(source or (draft,), rollout.get("application", ""))
    )
    if saved is not None:
        reviewed = saved.to_plan
        plan_file.check_applicable(saved, choice.if_revision, prepares=modes["prepare"])
        rollout = rollout if modes["prepare"] else rollout_options.merge_saved_options(rollout, saved.rollout)
        if not choice.yes and not choice.dry_run and not review.confirm_plan(console, reviewed, choice, verb):
            return exits.Exit.OK
    elif not choice.yes and not choice.dry_run:
        reviewed = review.fetch_plan(
            client, document_source, rollout | ({"strand": choice.strand} if choice.strand else {})
        )
        if not review.confirm_plan(console, reviewed, choice, verb, plan_command):
            return exits.Exit.OK
    request = _request_fields(document_source, choice, reviewed, saved) | rollout
    if not modes["prepare"]:
        request |= in_steps.migration_request_fields(reviewed, choice.step, choice.strand)
    if saved is not None and saved.verdict == plan_file.STEPS:
        request.setdefault("steps", in_steps.ALL)
    whole = plan_command if choice.dry_run or modes["prepare"] else change.SINCE
    sender = change.ChangeSubmitter(console, client, choice, whole, reviewed)
    if modes["prepare"]:
        return sender.prepare(request, document_source)
    return sender.execute(f"{api_client.CFG}/apply", request, document_source)


def _request_fields(
    source: sources.DocumentRef,
    choice: review.ChangeOptions,
    reviewed: base.Planned | None,
    saved: plan_file.SavedPlan | None,
) -> dict[str, Any]:
    return {
        "source": source,
        "if_revision": choice.if_revision or (reviewed.base.revision if reviewed else 0),
        "if_generation": reviewed.base.generation if reviewed and not choice.if_revision else 0,
        "if_digest": saved.digest if saved else "",
        "if_base_digest": saved.base_digest if saved else "",
        "message": choice.message,
        "dry_run": choice.dry_run,
        "allow_removals": choice.removal_limit,
    }


def _pop_coordinators(given: dict[str, Any], *, has_document: bool) -> tuple[str, str] | None:
    """Return the coordinators to add and those to remove, or None if neither option is given."""
    added, removed = given.pop("add_coordinators", ""), given.pop("remove_coordinators", "")
    if added and removed:
        raise errors.UsageError("--add-coordinators and --remove-coordinators cannot be combined")
    if (added or removed) and (has_document or given["application"]):
        option = "--add-coordinators" if added else "--remove-coordinators"
        raise errors.UsageError(f"{option} cannot be combined with a document, --app or a prepared revision")
    return (added, removed) if added or removed else None


def _change_coordinators(
    client: api_client.Client, coordinators: tuple[str, str], choice: review.ChangeOptions
) -> tuple[sources.DocumentRef, review.ChangeOptions]:
    """Return the document with other coordinators, and options that apply it only to the revision that it changes."""
    review.require_terminal_or_yes(session.current(), choice)
    document_source, revision = new_coordinators.build(session.current(), client, *coordinators)
    return document_source, msgspec.structs.replace(
        choice, if_revision=choice.if_revision or revision, edits_active=True
    )


@click.command(
    cls=short_help.Command,
    common=(*_COMMON, "--to", "--window"),
    epilog=options.examples(
        "tiercast rollback --dry-run",
        "tiercast rollback --urgent",
        "tiercast rollback --app signs",
        "tiercast rollback --to 41 -m 'the new one is slow'",
    ),
)
@click.option(
    "--to",
    type=revision_number.Revision(),
    default=None,
    metavar="N",
    help="Restore this revision [default: the one before the last change].",
    shell_complete=completion.revisions,
)
@options.application("Restore only this application's section.")
@options.wait
@options.timeout
@options.if_revision
@options.allow_removals
@in_steps.options
@rollout_options.for_rollback
@options.message
@options.yes
@options.dry_run
@options.system
@printing.output_option("table", "json", "yaml")
def rollback(to: int | None, **given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Restore the document of an earlier revision, as a new revision.

    A rollback ignores the stages and the maintenance window of the document, and starts now on the servers that it
    affects. Use --window to schedule it. If the last release has stopped in a stage, or with --app if it is still
    staged, the rollback withdraws only that release. With --urgent, it undoes the active release instead, and the
    staged release continues.

    Failed replicas restart immediately. Healthy replicas restart in turn.
    """
    console = session.current()
    rollout = rollout_options.pop_request_fields(given)
    choice = msgspec.convert(given, review.ChangeOptions)
    review.require_terminal_or_yes(console, choice)
    client = console.client()
    rollout = rollout_options.with_implied_application(client, rollout)
    application = rollout.get("application", "")
    active, before, is_staged = _find_rollback_target(console, client, to, rollout)
    withdraws = is_staged and to is None
    plan_command = (
        plan.full_plan_command((str(before),), application)
        if application
        else f"tiercast diff {active.version.revision} {before} --full"
    )
    if choice.allow_removals is None:  # a revision that already ran has no forgotten file
        choice = msgspec.structs.replace(choice, allow_removals=removal_guard.UNGUARDED)
    reviewed = None
    if not choice.yes and not choice.dry_run:
        planned = sources.DocumentRef() if withdraws else sources.DocumentRef(revision=before)
        reviewed = review.fetch_rollback_plan(client, planned, rollout)
        if not review.confirm_plan(console, reviewed, choice, "apply", plan_command):
            return exits.Exit.OK
    request = {
        "to": before,
        "if_revision": choice.if_revision or active.version.revision,
        "if_generation": 0 if choice.if_revision else active.version.generation,
        "message": choice.message or f"rollback {application and f'of {application} '}to revision {before}",
        "dry_run": choice.dry_run,
        "allow_removals": choice.removal_limit,
    }
    request |= in_steps.migration_request_fields(reviewed, choice.step, choice.strand)
    request |= rollout | ({"withdraw_staged": True} if withdraws else {})
    submitter = change.Rollback(console, client, choice, plan_command, reviewed)
    if application and (to is None or is_staged) and not rollout.get("replace"):
        submitter.must_change = application
    return submitter.execute(f"{api_client.CFG}/rollback", request, sources.DocumentRef(revision=before))


def _find_rollback_target(
    console: session.Session, client: api_client.Client, to: int | None, rollout: dict[str, Any]
) -> tuple[base.RevisionView, int, bool]:
    """Return the active revision, the number of the revision to roll back to, and whether the release to undo is
    staged. The rollback request names its target, so that repeating the request does not roll back twice.
    """
    application = rollout.get("application", "")
    path = f"{api_client.CFG}/revisions?limit=50"
    answer = client.call(api_client.Ask(path=path)).as_(base.HistoryView)
    active = next((revision for revision in answer.revisions if revision.state == "active"), None)
    if active is None:
        raise errors.NotFoundError("no revision is active", hint="run `tiercast history` to list the revisions")
    if application:
        ask = api_client.Ask(path=waiting.for_application(path, application))
        answer = client.call(ask).as_(base.HistoryView)
    passes_staged = rollout.get("urgent") and not rollout.get("replace")
    kept = 0 if passes_staged else answer.back_from_staged or 0
    before = (kept or answer.back) if to is None else to
    if application and not before:  # the coordinator's error says why
        review.fetch_rollback_plan(client, sources.DocumentRef(), rollout)
    if not before:
        raise errors.NotFoundError(
            f"there is no earlier version of {application}"
            if application
            else "there is no revision before the active one",
            hint="choose the revision to restore with `--to N`",
        )
    earlier = (one for one in answer.revisions if one.version <= active.version)
    target = _describe_target(answer.revisions, next(earlier, active), before, chosen=to is None)
    console.message(f"rolling back {application and f'{application} '}to {target}")
    return active, before, bool(kept)


def _describe_target(
    revisions: Sequence[base.RevisionView], active: base.RevisionView, before: int, *, chosen: bool
) -> str:
    """Describe the revision to roll back to, the result of its rollout, and the revisions that are skipped."""
    outcomes = {revision.version.revision: revision.outcome or "unknown" for revision in revisions}
    numbers = {one.version.revision for one in releases.one_per_release(revisions)}
    line = f"revision {before} ({outcomes.get(before, 'unknown')})"
    good = {
        one.version.revision: "the same document"
        if one.digest == active.digest
        else f"a program failed with it; `--to {one.version.revision}` restores it"
        for one in revisions
        if one.outcome in {"converged", "reached"}
    }
    skipped = [
        f"{n} ({reason})"
        for n, reason in (outcomes | good).items()
        if n in numbers and before < n < active.version.revision
    ]
    return f"{line}; skipped: {', '.join(skipped)}" if chosen and skipped else line
