"""Shows a set of changes to keys, asks for confirmation, and submits them as one change.

Invariant: either all changes are written at one revision, or none. Each change requires that its key is still as shown.
If the result depends on the folder's other keys, a guard requires that no other such command has changed them.
"""

import collections
import dataclasses
import functools
import itertools
import json
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, Final, NamedTuple

import click
import msgspec

from tiercast import errors
from tiercast.api import kv, site_values, staged_changes
from tiercast.common import backoff, key_names, limits, wording
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_writes
from tiercast_cli.keys.settings import kv_checks, kv_progress, kv_schemas, kv_stages, site_text
from tiercast_core.document import upward_keys
from tiercast_core.document.changes import text_rendering
from tiercast_core.document.key_schemas import checking
from tiercast_core.formats import line_diff

INLINE_CHARACTERS: Final = 100  # a longer value is shown below its key
ATTEMPTS: Final = 50  # in each round, one of the competing commands succeeds
STRICT_ATTEMPTS: Final = 2  # after these, a busy key in the folder no longer fails the guard
_PAUSES_S: Final = (0.02, 0.5)  # the first and the longest
_SIGNS: Final = {"create": "+", "update": "~", "delete": "-"}
_COLOURS: Final = {"+": "32", "~": "33", "-": "31", "!": "31", "@": "36"}


class KeyChange(NamedTuple):
    """The change of one absolute key. `old` is None for a new key, and `new` is None for a deletion."""

    key: bytes
    old: kv.Item | None
    new: bytes | None

    @property
    def action(self) -> str:
        return "create" if self.old is None else "delete" if self.new is None else "update"

    @property
    def old_value(self) -> bytes | None:
        return None if self.old is None else self.old.data

    @property
    def is_needed(self) -> bool:
        return self.old_value != self.new or (self.old is not None and self.old.lease != 0)

    @property
    def revision(self) -> int:
        return 0 if self.old is None else self.old.mod_revision


class SecretChange(NamedTuple):
    """An entry that becomes a secret of its folder, gets another value, or leaves the folder."""

    action: str
    key: bytes


class Stored(NamedTuple):
    """The keys with an absolute prefix, all at one revision. They include the markers of types."""

    prefix: str
    revision: int
    items: dict[bytes, kv.Item]
    overriding_sites: int = 0


class Restated(NamedTuple):
    """What files say against a change that is on trial, where the difference to the folder does not show it."""

    writes: Sequence[KeyChange]
    schema: kv.SchemaChange | None


@dataclasses.dataclass
class Plan:
    """What a command would write below an absolute prefix."""

    prefix: str
    schemas: kv_schemas.Schemas
    changes: list[KeyChange] = dataclasses.field(default_factory=list)
    guard: kv.FolderGuard | None = None
    notes: list[str] = dataclasses.field(default_factory=list)
    authors: dict[bytes, str] = dataclasses.field(default_factory=dict)
    """The other accounts whose changes would be overwritten."""
    undone: list[str] = dataclasses.field(default_factory=list)
    """Describes the changes of other accounts that would be undone."""
    kept: Collection[kv.Item] = ()
    """The stored keys whose values the files repeat."""
    sections: kv_checks.NewSections | None = None
    effects: Sequence[site_values.Effect] = ()
    """What would change at the sites, which only the coordinator's check can tell."""
    is_intended: Callable[[site_values.Loss], bool] = lambda _loss: False
    """Tells the losses that need no warning."""
    site_section: site_values.Section | None = None
    """If the command is about one site, its section before the change."""
    starts_history: bool = False
    """Whether the folder needs a history from now on."""
    last_change: staged_changes.Change | None = None
    """For a plan without changes, the last staged change of its keys."""
    retyped: list[str] = dataclasses.field(default_factory=list)
    """Describes the changes of types and of order."""
    hidden: list[KeyChange] = dataclasses.field(default_factory=list)
    """The writes that store types and order."""
    rewritten: list[bytes] = dataclasses.field(default_factory=list)
    """The keys to write again if the markers change, so that their programs answer."""
    secrets: list[SecretChange] = dataclasses.field(default_factory=list)
    store_secrets: Callable[[], None] | None = None
    """Is called after the confirmation, and before the keys are written."""
    masked: Callable[[bytes], bool] = lambda _key: False
    """Tells the keys whose values may be passwords."""
    restated: Restated | None = None
    unusable: list[kv.Unusable] = dataclasses.field(default_factory=list)
    """The faults that would keep a role from taking the keys."""

    def add_role_findings(self, *responses: kv.Checked) -> None:
        self.notes += dict.fromkeys(f"warning: {one}" for checked in responses for one in checked.warnings or ())
        self.unusable += dict.fromkeys(one for checked in responses for one in kv_checks.list_unusable(checked))

    def hides(self, key: bytes) -> bool:
        return self.schemas.hides(key) or self.masked(key)

    @property
    def writes(self) -> list[KeyChange]:
        own = {one.key for one in self.hidden}
        restated = (one for one in (self.restated.writes if self.restated else ()) if one.key not in own)
        return [*sorted(self.changes), *restated, *self.hidden]

    @property
    def section_changes(self) -> list[site_values.SectionChange]:
        return [change for effect in self.effects for change in effect.sections]

    @property
    def sections_change(self) -> site_values.SectionsChange | None:
        """What the write needs. Its guard fails if the stored sections have changed since the check."""
        return site_values.reduce_change(self.sections.change, self.section_changes) if self.sections else None

    @property
    def is_empty(self) -> bool:
        return self.keeps_keys and not self.secrets

    @property
    def keeps_keys(self) -> bool:
        """Whether the plan changes at most the values of secrets."""
        has_entries = self.changes or self.retyped or any(one.action != "update" for one in self.secrets)
        return not has_entries and self.schemas.change is None and not self.section_changes

    @property
    def old_schema(self) -> str | None:
        return self.schemas.own_text(self.schemas.change.prefix) if self.schemas.change else None


@dataclasses.dataclass(frozen=True)
class Review:
    """The values of `review_options`."""

    form: str
    dry_run: bool
    detailed_exitcode: bool
    yes: bool
    writer: kv_writes.Writer
    overwrite: bool = False
    save_stages: bool = False


review_options: Final = options.combine(
    options.dry_run,
    click.option("--detailed-exitcode", is_flag=True, help="Exit with code 2 if there are changes."),
    options.yes,
    kv_writes.write_options,
    options.system,
    printing.output_option("plain", "json", "yaml"),
)


def read_keys(console: session.Session, key: str, *, prefix: bool = True) -> Stored:
    found = key_requests.read_all_blocking(console.client(), {"key": key, "prefix": prefix})
    items = {key_requests.key_bytes(item): item for item in (*found.items, *(found.types or ()))}
    return Stored(key_names.absolute(key), found.revision, items, found.overriding_sites or 0)


def match_server_keys(usage: kv.Usage) -> upward_keys.Matcher:
    """Return the matcher for the keys that only servers write."""
    return upward_keys.Matcher(usage.server_prefixes, usage.former_outboxes)


def format_key(key: bytes) -> str:
    """Format an absolute key as a user would type it."""
    name = key.decode(errors="backslashreplace")
    relative = name.removeprefix(key_names.ROOT)
    return text_rendering.escape_invisible(relative if relative[:1] not in {"", "/"} else name)


def list_keys(keys: Sequence[bytes], limit: int = 20) -> str:
    return wording.listing(map(format_key, sorted(keys)[:limit]), limit, total=len(keys))


def describe_keys(keys: Sequence[bytes], text: str) -> list[str]:
    """Return a message that lists the keys, if there are any. In `text`, `{}` stands for their count."""
    return [f"{text.format(wording.count(len(keys), 'key'))}: {list_keys(keys, wording.NAMES_LISTED)}"] if keys else []


def apply_changes(stored: Stored, changes: Sequence[KeyChange]) -> dict[bytes, bytes | None]:
    """Return the keys that programs would get as settings, with None for those that are being deleted."""
    kept = (key for key, item in stored.items.items() if not key_names.is_named_after_lease(item.name, item.lease))
    return {key: stored.items[key].data for key in kept} | {change.key: change.new for change in changes}


def check_and_guard(console: session.Session, plan: Plan, usage: kv.Usage, stored: Stored) -> None:
    """Check the folder that would result from a plan, and guard the keys on which that result depends. In an owned
    folder, these are all of its keys. `stored` must have been read before the plan's schemas.
    """
    revision, owner = stored.revision, plan.schemas.find_owner(stored.prefix)
    if owner is not None and owner.prefix != stored.prefix:
        try:
            stored = read_keys(console, owner.prefix)
        except errors.TiercastError as error:
            if api_client.code_of(error) != errors.NotAllowedError.code:
                raise
            name = format_key(owner.prefix.encode())
            plan.notes.append(f"warning: your token cannot read all of {name}, so rules across it were not checked")
    result = apply_changes(stored, plan.changes)
    effects, responses = kv_checks.check_folder(console, usage, plan.schemas, stored.prefix, result, plan.sections)
    plan.add_role_findings(*responses)
    plan.effects = [
        msgspec.structs.replace(one, losses=one.losses and tuple(itertools.filterfalse(plan.is_intended, one.losses)))
        for one in effects
    ]
    site = plan.site_section.selector.removeprefix("site:") if plan.site_section else ""
    plan.notes += (note for effect in plan.effects for note in site_text.describe_effect(effect, site))
    matcher = match_server_keys(usage)
    count = sum(not item.lease and not matcher.matching_prefix(key) for key, item in stored.items.items())
    is_large = len(stored.items) > usage.guarded_keys
    plan.guard = kv.FolderGuard(prefix=stored.prefix, revision=revision, count=count, lenient=is_large)


def review_and_write(console: session.Session, plan: Plan, make_plan: Callable[[], Plan], review: Review) -> int:
    """Return the command's exit code. Raises `TooLargeError` if the changes do not fit into one transaction, and
    `ConflictError` if the difference is no longer the one that the user has confirmed. `make_plan` plans again after a
    conflict, or after the change of another command.
    """
    make_plan, review.writer.has_contact = functools.partial(review.writer.persist, make_plan), True
    for _ in range(ATTEMPTS):
        try:
            return _review_once(console, plan, make_plan, review)
        except _OutdatedPlanError as outdated:
            console.message("the difference has changed meanwhile")
            plan = outdated.new_plan
    raise _conflict_error("the folder again and again")


class _OutdatedPlanError(Exception):
    """Another change has altered the difference."""

    def __init__(self, new_plan: Plan) -> None:
        self.new_plan = new_plan


def _review_once(console: session.Session, plan: Plan, make_plan: Callable[[], Plan], review: Review) -> int:
    for note in plan.notes:
        console.message(note)
    _check_size(plan.changes)
    writer, fields, say = review.writer, _plan_to_json(plan), console.say if review.form == "plain" else console.message
    will_write = not plan.is_empty and not review.dry_run
    if review.form == "plain" or (will_write and not review.yes):
        say(_format_plan(plan), paint=_colourise)
    if not plan.keeps_keys and (review.dry_run or not review.yes) and (change := _preview(console, plan, review, say)):
        fields["staged"] = change
    if not _may_undo(console, plan, review) or (
        will_write and not review.yes and not console.confirmed("write these changes?")
    ):
        console.message("nothing was written")
        return exits.Exit.INTERRUPTED
    code = exits.Exit.CHANGES if review.detailed_exitcode and not plan.is_empty else exits.Exit.OK
    if plan.store_secrets is not None and not review.dry_run:
        plan.store_secrets()
        plan = dataclasses.replace(plan, secrets=[one for one in plan.secrets if one.action != "update"])
    if plan.is_empty:
        return _settle(console, plan, make_plan, review, fields) or code
    if review.dry_run:
        printing.print_structured(console, review.form, msgspec.json.encode(fields))
        return code
    plan, found = _submit(
        console, plan, make_plan, writer, is_confirmed=not (review.yes or writer.urgent), save_stages=review.save_stages
    )
    result = _follow(console, plan, found, writer, say)
    fields.pop("staged", None)
    return writer.finish(plan.prefix, result._replace(fields=fields | result.fields), review.form) or code


def _preview(
    console: session.Session, plan: Plan, review: Review, say: Callable[[str], None]
) -> staged_changes.Change | None:
    """Show how a change would be written. An obstacle to the default stages, such as a freeze, fails no dry run."""
    try:
        found = review.writer.submit(_to_request(plan), is_dry_run=True)
    except errors.TiercastError as error:
        if review.writer.names_stages or not review.dry_run or api_client.code_of(error) != errors.RefusedError.code:
            raise
        console.message(f"warning: {error.message}")
        return None
    for warning in found.warnings:
        console.message(f"warning: {warning}")
    if found.running is not None:
        console.message(f"note: the change would first wait until the one by {found.running.author} has ended")
    if found.outcome != staged_changes.STAGED or found.change is None:
        return None
    kv_stages.print_stages(console, found.change, say)
    if found.expected_s:
        console.message(f"the change would take about {kv_progress.format_estimate(found.expected_s)}")
    return found.change


def _may_undo(console: session.Session, plan: Plan, review: Review) -> bool:
    """Ask whether to undo the changes of other accounts, if necessary. Raises `ConflictError` if nobody is asked."""
    if not plan.undone:
        return True
    if not (review.overwrite or review.dry_run) and (review.yes or not console.terminal):
        hint = "nothing was written; to keep that change, copy it into your file; to undo it, add --overwrite"
        raise errors.ConflictError("; ".join(plan.undone), hint=hint)
    for line in plan.undone:
        console.message(f"warning: {line}")
    return review.overwrite or review.dry_run or console.confirmed("overwrite the work of other accounts?")


def find_last_change(console: session.Session, prefix: str) -> staged_changes.Change | None:
    """Return the last staged change of a folder, or a running one of a parent or a subfolder that changes its keys."""
    last = kv_stages.find_last(console, prefix, values=True).change
    is_related = last is not None and (last.prefix == prefix or any(one.key.startswith(prefix) for one in last.values))
    return last if is_related else None


def _settle(
    console: session.Session, plan: Plan, make_plan: Callable[[], Plan], review: Review, fields: dict[str, Any]
) -> int:
    """Act on a plan without changes, and return the exit code. It ends a change that has not reached the folder, which
    a revert in git could not stop otherwise. It follows a change that has, because that one can still go back.
    """
    writer, last, result = review.writer, plan.last_change, kv_writes.Result(fields)
    is_running = last is not None and last.state == staged_changes.RUNNING
    if last is not None and is_running and last.is_in_folder and not review.dry_run:
        if writer.urgent and (review.yes or console.confirmed("end the staged change, and write the values at once?")):
            kv_stages.withdraw(console, last, keeps_folder=False)
            raise _OutdatedPlanError(make_plan())
        if not _has_seen(plan, last):
            raise _OutdatedPlanError(make_plan())
    if last is not None and is_running and not last.is_in_folder:
        console.message(f"note: this command ends the staged change by {last.author}, which has other values")
        is_wanted = not review.dry_run and (review.yes or console.confirmed("end the staged change?"))
        if is_wanted and not kv_stages.withdraw(console, last):
            raise _OutdatedPlanError(make_plan())
        is_running, last = False, None
    _settle_untried(console, plan, review)
    if review.dry_run:
        printing.print_structured(console, review.form, msgspec.json.encode(fields))
        return exits.Exit.OK
    _store_defaults(console, plan, make_plan, review)
    if last is not None and is_running:
        say = console.say if review.form == "plain" else console.message
        followed = writer.follow({}, staged_changes.Found(change=last), say)
        result = followed._replace(fields=fields | followed.fields)
    code = writer.finish(plan.prefix, result, review.form)
    if last is not None and last.has_problem and review.yes:
        has_stayed = last.state in {staged_changes.REJECTED, staged_changes.STUCK}
        if not has_stayed or (writer.wait is not None and not code):
            kv_stages.withdraw(console, last)
    return code


def _settle_untried(console: session.Session, plan: Plan, review: Review) -> None:
    """Name an untried change. With --urgent, its sites get the folder's values instead."""
    if (last := plan.last_change) is None or last.state != staged_changes.UNTRIED:
        return
    question = "give all sites the untried values at once?"
    if review.writer.urgent and not review.dry_run and (review.yes or console.confirmed(question)):
        found = review.writer.submit(_to_request(plan) | {"keeps_history": True})
        for warning in found.warnings:
            console.message(f"warning: {warning}")
    else:
        console.message("\n".join(kv_stages.describe(last)))


def _has_seen(plan: Plan, change: staged_changes.Change) -> bool:
    return plan.guard is None or plan.guard.revision >= change.revision


def _store_defaults(console: session.Session, plan: Plan, make_plan: Callable[[], Plan], review: Review) -> None:
    """Save the stages and start the history for a plan without changes. A token that only reads starts none."""
    if review.save_stages or plan.starts_history:
        try:
            _submit(console, plan, make_plan, review.writer, save_stages=review.save_stages)
        except errors.TiercastError as error:
            if review.save_stages or api_client.code_of(error) != errors.NotAllowedError.code:
                raise


def _follow(
    console: session.Session,
    plan: Plan,
    found: staged_changes.Found,
    writer: kv_writes.Writer,
    say: Callable[[str], None] | None = None,
) -> kv_writes.Result:
    if found.done is not None and plan.schemas.is_frozen:
        console.message(
            "warning: the whole system is frozen; the keys change, but roles with `settings` wait for the thaw"
        )
    result = writer.follow(_to_request(plan), found, say)
    return result._replace(fields=result.fields | {"responses": result.fields["responses"][: len(plan.changes)]})


def _check_size(changes: Sequence[KeyChange]) -> None:
    hint = "nothing was written; change one subfolder, or one part of the file, at a time"
    if len(changes) > limits.KV_TXN_CONDITIONS:
        raise errors.TooLargeError(
            f"too many changes for one transaction: {_count(changes)} (limit {limits.KV_TXN_CONDITIONS} keys)",
            hint=hint,
        )
    if (size := sum(2 * len(change.key) + len(change.new or b"") for change in changes)) > limits.KV_TXN_BYTES:
        raise errors.TooLargeError(
            f"the changes are too large for one transaction: {size} bytes (limit {limits.KV_TXN_BYTES})", hint=hint
        )


def _to_request(plan: Plan) -> dict[str, Any]:
    request = {
        "folder": plan.guard,
        "writes": [{"key": one.key, "value": one.new, "revision": one.revision} for one in plan.writes],
        "encoding": "base64",
        "schema": plan.schemas.change,
        "sections": None if plan.is_empty else plan.sections_change,
        "keeps_history": plan.starts_history,
    }
    if plan.restated is None:
        return request
    return request | {
        "schema": plan.restated.schema,
        "sections": plan.sections and plan.sections.change,
        "restates": True,
    }


def write_latest(
    console: session.Session,
    make_plan: Callable[[], Plan],
    writer: kv_writes.Writer,
    show: Callable[[Plan], None],
    is_own_value: Callable[[site_values.ValueChange], bool] = lambda _value: False,
) -> tuple[Plan, kv_writes.Result]:
    """Write a change that nobody reviews, on top of whatever other clients write. `show` gets the plan that the
    coordinator has accepted, before the change is followed. If the folder needs no change, a running one ends that has
    only values for which `is_own_value` is true.
    """
    make_plan = functools.partial(writer.persist, make_plan)
    while True:
        if not (plan := make_plan()).is_empty:
            try:
                plan, found = _submit(console, plan, make_plan, writer)
            except _OutdatedPlanError:
                continue
            show(plan)
            return plan, _follow(console, plan, found, writer)
        if (last := find_last_change(console, plan.prefix)) is None or last.state != staged_changes.RUNNING:
            break
        is_corrected = not last.is_in_folder and bool(last.values) and all(map(is_own_value, last.values))
        if writer.urgent or is_corrected:
            kv_stages.withdraw(console, last, keeps_folder=not last.is_in_folder)
        else:
            writer.await_end(last)
    if last is not None and last.state == staged_changes.UNTRIED:
        console.message("\n".join(kv_stages.describe(last)))
    assert plan.guard is not None, "an owned folder always has one"
    show(plan)
    return plan, kv_writes.Result(msgspec.to_builtins(kv.Done(revision=plan.guard.revision)))


def _submit(
    console: session.Session,
    shown: Plan,
    make_plan: Callable[[], Plan],
    writer: kv_writes.Writer,
    *,
    is_confirmed: bool = False,
    save_stages: bool = False,
) -> tuple[Plan, staged_changes.Found]:
    """Send a plan. If another client is quicker, plan again. If the difference is then another one, raise
    `ConflictError` if the user has confirmed the first, and otherwise `_OutdatedPlanError`.
    """
    plan, conflicts = shown, 0
    while conflicts < ATTEMPTS:
        if plan.guard is not None and conflicts >= STRICT_ATTEMPTS:
            plan = dataclasses.replace(plan, guard=msgspec.structs.replace(plan.guard, lenient=True))
        found = writer.submit(_to_request(plan) | {"save_stages": save_stages})
        if found.running is not None:
            writer.await_end(found.running, found.expected_s)
            if _describe_difference(shown, plan := make_plan()):
                raise _OutdatedPlanError(plan)
            continue
        if found.outcome != staged_changes.CONFLICT:
            if save_stages:
                verb = "removed the saved" if (writer.stages, writer.stage_s) == (None, None) else "saved the"
                console.message(f"{verb} stages of {format_key(plan.prefix.encode())}")
            return plan, found
        console.sleep(console.random.uniform(0, backoff.delay_s(conflicts, *_PAUSES_S)))
        conflicts += 1
        try:
            plan = make_plan()
        except kv_checks.SchemaError as error:
            raise errors.ConflictError(error.message, hint="another client has just changed the folder") from None
        if (changed := _describe_difference(shown, plan)) and is_confirmed:
            raise _conflict_error(changed)
        if changed or plan.undone != shown.undone or plan.is_empty != shown.is_empty:
            raise _OutdatedPlanError(plan)
    raise _conflict_error("the folder again and again")


def _conflict_error(changed: str) -> errors.ConflictError:
    message = f"nothing was written, because another client has changed {changed}"
    return errors.ConflictError(message, hint="run the command again to see the new difference")


def _describe_difference(shown: Plan, plan: Plan) -> str:
    if (shown.old_schema, shown.schemas.change) != (plan.old_schema, plan.schemas.change):
        return "the schema"
    before, now = (
        {(change.key, change.old_value, change.old and change.old.lease, change.new) for change in one.changes}
        for one in (shown, plan)
    )
    before_sites, now_sites = ([(own.sections, own.changes) for own in one.effects] for one in (shown, plan))
    return list_keys(list({key for key, *_ in before ^ now})) or ("the values by site" * (before_sites != now_sites))


# --- output -----------------------------------------------------------------------------------------------------------


def _count(changes: Sequence[KeyChange]) -> str:
    counts = collections.Counter(change.action for change in changes)
    return ", ".join(f"{counts[action]:,} to {action}" for action in _SIGNS)


def _format_plan(plan: Plan) -> str:
    lines = [line for change in sorted(plan.changes) for line in _format_change(change, plan)]
    lines += plan.retyped
    summary = _count(plan.changes) + f", and {wording.count(len(plan.retyped), 'change')} of type or order" * bool(
        plan.retyped
    )
    if plan.secrets:
        lines += (f"{_SIGNS[one.action]} secret {format_key(one.key)}" for one in plan.secrets)
        summary += f", and {wording.count(len(plan.secrets), 'secret')} to change"
    if (change := plan.schemas.change) is not None:
        action = _schema_action(plan.old_schema, change.text)
        added, removed = checking.changed_fields(
            *(None if text is None else checking.parse_schema(text) for text in (plan.old_schema, change.text))
        )
        fields = [*(f"    + {name}" for name in added), *(f"    - {name}" for name in removed)]
        head = f"{_SIGNS[action]} schema of {format_key(change.prefix.encode())}"
        lines[:0] = (head, *map(text_rendering.escape_invisible, fields))
        summary += f", and the schema to {action}"
    lines += (line for effect in plan.effects for line in format_effect(effect, plan))
    if changes := plan.section_changes:
        sites = {site for effect in plan.effects for change in effect.changes for site in change.sites}
        summary += f"; {wording.count(len(changes), 'section')} to change"
        summary += f", with an effect on {wording.count(len(sites), 'site')}"
    return "no changes" if plan.is_empty else "\n".join((*lines, summary))


def format_effect(effect: site_values.Effect, plan: Plan) -> Iterator[str]:
    """A section gets a line of its own only if no value shows its change."""
    shown = {change.section for change in effect.changes}
    for one in (one for one in effect.sections if one.selector not in shown or one.action in {"delete", "move"}):
        note = " (moves among the other labels)" if one.action == "move" else ""
        yield f"{_SIGNS.get(one.action, '~')} section {text_rendering.escape_invisible(one.selector)}{note}"
    for change in effect.changes:
        old, new = (None if text is None else text.encode() for text in (change.old, change.new))
        note = f" {site_text.format_place(change)}{site_text.format_author(change)}"
        yield from _format_values(change.key.encode(), old, new, note, plan)
    yield from (f"! {text_rendering.escape_invisible(line)}" for line in site_text.describe_losses(effect))


def _schema_action(old: str | None, new: str | None) -> str:
    return "create" if old is None else "delete" if new is None else "update"


def _format_change(change: KeyChange, plan: Plan) -> Iterator[str]:
    note = " (will no longer expire)" if change.old and change.old.lease and change.new is not None else ""
    if author := plan.authors.get(change.key):
        name = text_rendering.escape_invisible(author.strip("()"))
        note += f" ({'deleted' if change.old is None else 'last changed'} by {name})"
    if count := sum(one.overridden.get(change.key.decode(errors="replace"), 0) for one in plan.effects):
        note += f" (overridden at {wording.count(count, 'site')})"
    return _format_values(change.key, change.old_value, change.new, note, plan)


def _format_values(key: bytes, before: bytes | None, after: bytes | None, note: str, plan: Plan) -> Iterator[str]:
    head = f"{'+' if before is None else '-' if after is None else '~'} {format_key(key)}"
    if plan.hides(key):
        hidden = (kv_schemas.HIDDEN for data in (before, after) if data is not None)
        yield f"{head}: {' -> '.join(hidden)}{note}"
        return
    old, new = (None if data is None else data.decode(errors="backslashreplace") for data in (before, after))
    texts = [text for text in (old, new) if text is not None]
    if all(len(text) <= INLINE_CHARACTERS and "\n" not in text.strip() for text in texts):
        yield f"{head}: {' -> '.join(map(_format_value, texts))}{note}"
        return
    yield f"{head}:{note}"
    end = -1 if all(text.endswith("\n") for text in texts) else None
    for line in line_diff.unified(*(() if text is None else text[:end].split("\n") for text in (old, new))):
        yield f"    {text_rendering.escape_invisible(line)}"


def _format_value(text: str) -> str:
    """Quote a value if its extent would be unclear."""
    is_clear = text and text == text.strip() and text.isprintable() and "->" not in text and not text.startswith('"')
    return text if is_clear else text_rendering.escape_invisible(json.dumps(text, ensure_ascii=False))


def _colourise(line: str) -> str:
    code = _COLOURS.get(line.removeprefix("    ")[:1])
    return f"\x1b[{code}m{line}\x1b[0m" if code else line


def _plan_to_json(plan: Plan) -> dict[str, Any]:
    result: dict[str, Any] = {"changes": [_to_json(change, plan) for change in sorted(plan.changes)], "revision": None}
    if (change := plan.schemas.change) is not None:
        old, new = (text and msgspec.json.decode(text) for text in (plan.old_schema, change.text))
        action = _schema_action(plan.old_schema, change.text)
        result["schema"] = {"action": action, "prefix": change.prefix, "old": old, "new": new}
    if plan.retyped:
        result["types"] = [line.removeprefix("~ ") for line in plan.retyped]
    if plan.secrets:
        result["secrets"] = [{"action": one.action, "key": one.key.decode()} for one in plan.secrets]
    if plan.effects:
        result["sites"] = plan.effects
    return result


def _to_json(change: KeyChange, plan: Plan) -> dict[str, str | None]:
    parts = {"key": change.key, "old": change.old_value, "new": change.new}
    if plan.hides(change.key):
        parts |= {name: kv_schemas.HIDDEN.encode() for name in ("old", "new") if parts[name] is not None}
    try:
        fields = {name: None if data is None else data.decode() for name, data in parts.items()}
    except UnicodeDecodeError:
        fields = {name: None if data is None else key_requests.to_base64(data) for name, data in parts.items()}
        fields["encoding"] = "base64"
    return {"action": change.action, **fields}
