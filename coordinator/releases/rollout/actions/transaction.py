"""Builds and commits the single store transaction of one rollout action.

The transaction succeeds only if the target (the signed message that tells servers which revision to run) has not
changed since the action was planned. A revision number is never issued twice, and a revision that any server may
have run stays in the history. The caller must hold `write_lock`.
"""

import copy
from collections.abc import Collection, Iterable, Mapping
from typing import Any

import msgspec

from coordinator.releases.revisions import document_source, kept_source, plan, revision_changes, revision_traces
from coordinator.releases.rollout.actions import history_entries, state_writes
from coordinator.releases.rollout.planning import (
    faults,
    followers,
    lost_canaries,
    owed_releases,
    platform_waits,
    restart_queue,
    returns,
    shared_holds,
    strategy,
    team_limits,
)
from coordinator.releases.rollout.rules import recovered_limits
from coordinator.releases.rollout.tracks import composition, renumbering, scopes, write_back
from coordinator.request import change_events, context, idempotency, track_context, tracks
from coordinator.restarts import earlier_revisions, pending
from coordinator.secrets import versions
from coordinator.servers import admissions
from coordinator.servers.members import prepare as members_prepare
from coordinator.state import (
    chunks,
    holds,
    keys,
    membership,
    migrations,
    records,
    rollout_record,
    state,
)
from coordinator.store import commands
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import expansion, identities, release_labels
from tiercast_core.document.changes import application_changes, change_summary, diff
from tiercast_core.host import logs
from tiercast_core.propagation import convergence, mirror, signed_revision
from tiercast_core.propagation.protocol import effective, objects
from tiercast_core.support import trace_context

EVENT_KIND = "stages"
FAILING_ROLES = 256  # in a history entry
REASON_CHARACTERS = 300  # likewise

_LOG = logs.Log("mic")


class NewRevision(msgspec.Struct, frozen=True):
    """A document that is about to become a revision."""

    document: document_source.Prepared
    difference: diff.Difference
    message: str
    requester: str = ""
    author: str = ""
    """The author of the staged release that the revision continues. Otherwise, the caller is the author."""


class Transaction:
    """Collects the store writes of one rollout action, and the coordinator state that will result from them."""

    def __init__(self, ctx: context.RequestContext, caller: context.Caller | None, request_digest: str = "") -> None:
        """Start an empty transaction. `caller` is recorded in the audit log and is the author of new revisions."""
        self.ctx = tracks.context_for_track(ctx, ctx.track, ctx.applications)
        """The view of the track on which the transaction acts; see `request.tracks`."""
        self.caller = caller
        self.state = self.ctx.state
        self.detail = ""
        """The text of the audit entry."""
        self.operations: list[commands.Operation] = []
        self.request_digest = request_digest
        self.secrets: tuple[versions.VersionToRollOut, ...] = ()
        """The new versions of secrets that the transaction stores."""
        self.reverts_unconfirmed = False
        """Whether the transaction reverts an unconfirmed change automatically; see `returns`."""
        self.source_note = ""
        """The warning about the source files, if the transaction undoes a release and cannot merge them."""
        self.is_repair = False
        """Whether the transaction moves the store without a migration; see `repairs`."""
        self._needed_copy: members_prepare.CopyNeededError | None = None
        self._documents: dict[names.Digest, document_source.Prepared] = {}
        self._events: list[records.Event] = []
        self._second_schema: dict[int, bool] = {}
        self._differences: dict[int, diff.Difference] = {}
        self._moves_store = False
        self._removes_entry = False

    @property
    def target(self) -> objects.Target:
        return self.state.target

    def _update(self, **changes: object) -> None:
        self.state = msgspec.structs.replace(self.state, **changes)

    def remember(self, version: names.Version, digest: names.Digest) -> None:
        """Record the result of a request that prepares or withdraws a revision, so that a retry is recognised."""
        assert self.caller is not None
        puts, self.state = idempotency.record_request(self.state, self.caller, self.request_digest, version, digest)
        self.operations += puts

    def _next_target(self, record: mirror.SignedRecord | None, **changes: Any) -> mirror.SignedTarget:  # noqa: ANN401 fields of a target
        # a plan builds a transaction even while this coordinator cannot commit
        leadership = self.ctx.leadership
        term = self.target.term if leadership is None else leadership.term
        target = msgspec.structs.replace(self.target, seq=self.target.seq + 1, term=term, **changes)
        marked = dict.fromkeys(target.second_schema, True) | self._second_schema
        revisions = {pointer.revision for pointer in (target.active, *effective.other_revisions(target))}
        target = msgspec.structs.replace(target, second_schema=tuple(sorted(filter(marked.get, revisions))))
        if self.ctx is not self.ctx.root:  # `commit` signs the target after merging it back
            return tracks.ProjectedTarget.from_content(signed_revision.with_record_digest(target, record))
        return signed_revision.sign_target(self.ctx.signer, target, record)

    def sign_new_target(self, **changes: Any) -> None:  # noqa: ANN401 fields of a target
        """Sign a new target (the signed message that tells servers which revision to run), with the given fields
        changed.
        """
        content = self.state.content.with_object(self._next_target(self.state.content.record, **changes))
        self._update(content=content)

    def unprotect_newer_sites(self, offered: mirror.Content) -> None:
        """Send the target to the sites that have kept a newer one through a recovery (see
        `releases.recovery.newer_sites`).
        """
        assert offered.target is not None
        lost, current = offered.target.content, self.state
        recovered = objects.extend_recovered_serials(self.target.recovered, lost.serial)
        if recovered == self.target.recovered:
            return
        restart_policy = self.target.restart_policy
        is_kept = self.ctx.master.offers.offer_adopted_by_document(current.content.digest) is not None
        is_idle = current.version == self.ctx.state.version and current.latest_rollout.in_progress is None
        if is_kept and is_idle and restart_policy is not None and recovered_limits.is_halted(lost):
            restart_policy = msgspec.structs.replace(restart_policy, hold=objects.HeldServers(everyone=True))
        # Numbers from different generations cannot be compared, so only the documents decide what goes back.
        restored = lost.active if is_kept else objects.RevisionPointer(0, current.content.digest)
        restart_policy = recovered_limits.with_return_conditions(
            restart_policy, lost, restored, current.document, current.content.admissions
        )
        self.sign_new_target(recovered=recovered, window=restart_policy)

    def change_restart_policy(self, **changes: object) -> None:
        """Change the restart policy that is sent to the servers. Do nothing if the current rollout
        has none.
        """
        if (restart_policy := self.target.restart_policy) is not None:
            self.set_restart_policy(msgspec.structs.replace(restart_policy, **changes))

    def set_restart_policy(self, restart_policy: objects.RestartPolicy | None) -> None:
        """Replace the restart policy that is sent to the servers."""
        if restart_policy != self.target.restart_policy:
            self.sign_new_target(window=restart_policy)

    def set_owed(self, owed: tuple[rollout_record.Record, ...]) -> None:
        """Replace the owed releases, and update the hold that they need."""
        latest = self.state.latest_rollout
        if owed == latest.owed:
            return
        was_halted = any(record.is_halted for record in latest.owed)
        self._update(latest_rollout=msgspec.structs.replace(latest, owed=owed))
        running = latest.in_progress
        # If the rollout in progress can hold servers too, its controller lets the others go.
        if was_halted and (running is None or not (running.policy.window or running.migration)):
            self.change_restart_policy(hold=objects.HeldServers())
        self._hold_halted_release_servers()

    def save_owed(self, record: rollout_record.Record) -> None:
        """Store the new state of an owed release."""
        self.set_owed(tuple(record if one.id == record.id else one for one in self.state.latest_rollout.owed))

    def end_owed(self, record: rollout_record.Record) -> None:
        self.set_owed(tuple(one for one in self.state.latest_rollout.owed if one.id != record.id))

    def renew_hold_ranges(self) -> None:
        """Encode a large hold of the owed releases again, because its ranges may cover a server that has enrolled
        since. The controller does that for a rollout in progress.
        """
        latest, restart_policy = self.state.latest_rollout, self.target.restart_policy
        if restart_policy is None or not restart_policy.hold.ranges or latest.in_progress is not None:
            return
        if any(record.is_halted for record in latest.owed):
            self.change_restart_policy(hold=owed_releases.required_hold(self.ctx, self.state))

    def _hold_halted_release_servers(self) -> None:
        """Hold back the servers that owe a paused or stopped release. Only a pending change can be held."""
        if (hold := owed_releases.required_hold(self.ctx, self.state)) == objects.HeldServers():
            return
        self.set_restart_policy(owed_releases.with_pending_changes(self.ctx, self.state))
        if (restart_policy := self.target.restart_policy) is not None:
            self.change_restart_policy(hold=restart_policy.hold.union(hold))

    async def update_restart_delays(self) -> None:
        """Update the servers and sites whose pending restarts wait for other replicas or for the end of a freeze."""
        is_joint = self.ctx.applications and self.ctx.track == tracks.JOINT  # see `_update_application_delays`
        restart_policy = self.target.restart_policy
        if restart_policy is not None and restart_policy.pending and not is_joint:
            self.set_restart_policy(await restart_queue.update_restart_policy(self.ctx, self.state, restart_policy))

    def store_secrets(self, rotations: tuple[versions.VersionToRollOut, ...]) -> None:
        """Store new versions of secrets."""
        self.secrets += rotations
        self.operations += (operation for rotation in rotations for operation in rotation.operations)

    def _changed_applications(self, revision: NewRevision) -> tuple[str, ...]:
        """Return the applications that an activation changes, or nothing if the system has none. Raises `RefusedError`
        if it would alter the roles of an application that does not take part in the track's release.
        """
        if not self.ctx.applications:
            return ()
        documents = self.ctx.state.document, revision.document.document
        own = application_changes.restrict_difference(revision.difference, self.ctx.applications, *documents)
        if len(own.roles) < len(revision.difference.roles):
            other = min({one.role for one in revision.difference.roles} - {one.role for one in own.roles})
            raise errors.RefusedError(
                f"the change would also alter {other}, which belongs to another application",
                hint="apply the wanted document instead, which starts a joint release",
            )
        if self.ctx.track:
            return (self.ctx.track,)
        return tuple(sorted(application_changes.affected_applications(revision.difference, *documents)))

    def next_version(self, digest: names.Digest) -> names.Version:
        """Return the version that the document with this digest gets in this transaction."""
        return strategy.next_version(self.ctx, digest, self.state if self._documents else self.ctx.state)

    def withdraw(self) -> None:
        """Withdraw the prepared revision. Servers that run it return to the active revision."""
        self.sign_new_target(prepared=None, early=None, unconfirmed=None)
        self._update(prepared=None)

    async def prepare(self, revision: NewRevision, **changes: Any) -> change_summary.Summary:  # noqa: ANN401 fields of a target
        """Distribute a revision to all servers without running it. `changes` are further fields of the new target."""
        body = revision.document.body
        signed, summary = await self._store(revision)
        record = signed.content
        pointer = objects.RevisionPointer(record.revision, record.digest, len(body))
        self.sign_new_target(**{"prepared": pointer, "early": None, **changes})
        self._update(prepared=state.Prepared(record, body))
        self._hold_halted_release_servers()
        self.detail = f"revision {record.revision} prepared{self._trace_id}: {record.message}".removesuffix(": ")
        return summary

    async def _serve_revision(self, revision: int) -> objects.RevisionPointer | None:
        """Let servers download an earlier revision. Return None if its document is not stored."""
        if (body := await self.ctx.body(revision)) is None:
            return None
        pointer = objects.RevisionPointer(revision, self.state.records[revision].digest, len(body))
        self.ctx.bodies.add(pointer.digest, body)
        self._second_schema[revision] = kept_source.uses_tiercast2_rules(
            self.ctx, await kept_source.files_of_revision(self.ctx, revision)
        )
        return pointer

    async def _name_earlier_revisions(self) -> None:
        """Update `Target.returns` and `Target.earlier_revisions` in the state of the whole system."""
        returning = await returns.after_commit(self.ctx, self.state, is_reverted=self.reverts_unconfirmed)
        if returning != self.target.returns:
            self.sign_new_target(returns=returning)
        if (named := earlier_revisions.required(self.ctx, self.state)) != self.target.earlier_revisions:
            for pointer in {one.pointer for one in named}.difference(effective.earlier_revisions(self.target)):
                await self._serve_revision(pointer.revision)
            self.sign_new_target(earlier_revisions=named)

    async def activate(
        self,
        revision: NewRevision,
        rollout: names.RolloutId | None = None,
        unconfirmed: objects.Unconfirmed | None = None,
        restart_policy: objects.RestartPolicy | None = None,
    ) -> None:
        """Make a revision the active one. If `unconfirmed` is set, each server reverts the revision unless it is
        confirmed in time. `restart_policy` holds the conditions under which the servers restart (see `conditions`).
        """
        ctx, before, document = self.ctx, self.state, revision.document
        concerned = self._changed_applications(revision)
        signed, _ = await self._store(revision)
        record, expanded = signed.content, expansion.expand(document.document)
        rollout = rollout or strategy.new_rollout_id(ctx, record.revision)
        target = self._next_target(
            signed,
            active=objects.RevisionPointer(record.revision, record.digest),
            rollout=rollout,
            prepared=None,
            early=None,
            unconfirmed=unconfirmed,
            window=restart_policy,
        )
        assigned_admissions = admissions.sign_all(ctx, membership.updates_on_activation(before.content, expanded))
        content = before.content.with_objects((signed, target, *assigned_admissions))
        self._rewrite_history(await history_entries.superseded(ctx, self.state, concerned, revision.difference))
        self._update(content=content, body=document.body, expanded=expanded, prepared=None)
        self._rename_holds(identities.renamed_sites(before.expanded, expanded))
        self._rewrite_history(await history_entries.overwritten_untried(ctx, self.state))
        entry = self._history_entry(rollout, content.version, record.digest)
        failing = faults.already_failing(ctx, revision.difference)[:FAILING_ROLES]
        self.add_to_history(
            msgspec.structs.replace(
                entry,
                already_failing=failing,
                applications=concerned,
                keeps_versions=history_entries.keeps_servers_and_placement(revision.difference),
            )
        )
        self.set_owed(await owed_releases.mark_replaced_releases(ctx, self.state))
        self._hold_halted_release_servers()
        pruned, self.state = state.prune_old_revisions(
            self.state,
            frozenset(
                (
                    *await plan.servers_by_revision(ctx),
                    *pending.earlier_running_revisions(ctx),
                    *history_entries.needed_revisions(ctx, self.state),
                    *await kept_source.revisions_replacing_lost_source(ctx),
                )
            ),
        )
        member_changes = await self._member_changes(expanded)
        self.operations += (*admissions.put_operations(tuple(assigned_admissions)), *pruned, *member_changes)
        self._moves_store = members_prepare.must_step_down(member_changes)
        self._removes_entry = self.caller is not None and _stops_entry_web_role(expanded, self.caller)
        self.detail = f"revision {record.revision}{self._trace_id}: {record.message}".removesuffix(": ")

    async def _member_changes(self, expanded: expansion.Expanded) -> tuple[commands.Operation, ...]:
        try:
            return await members_prepare.commit_operations(self.ctx, expanded, is_repair=self.is_repair)
        except members_prepare.CopyNeededError as needed:  # only the commit fails, so that a plan assumes the move
            self._needed_copy = needed
            return ()

    def _rename_holds(self, sites: Mapping[names.SiteName, names.SiteName]) -> None:
        """Let the freezes and maintenance periods of renamed sites follow them to their new names."""
        if not any(one.site in sites for one in self.state.holds):
            return
        in_use = {entry.site for entry in membership.target_servers(self.state.content, self.state.expanded).values()}
        moved = holds.rename_sites(self.state.holds, sites, in_use)
        self._update(holds=moved)
        self.sign_new_target(freezes=holds.freezes_for_target(moved, self.ctx.clock.wall()))

    def unconfirmed(self, seconds: float, policy: rollout_record.Policy) -> objects.Unconfirmed | None:
        """Return the instruction that gives a new revision a confirmation deadline of `seconds`. If the deadline
        passes, servers revert to the revision that is active now. Return None if `seconds` is 0.
        """
        active = objects.RevisionPointer(self.state.version.revision, self.state.content.digest, len(self.state.body))
        return objects.Unconfirmed(active, seconds, policy.keep, policy.keep_per) if seconds else None

    @property
    def _trace_id(self) -> str:
        return "" if self.caller is None else revision_traces.format_trace_id(self.caller)

    async def _store(self, revision: NewRevision) -> tuple[mirror.SignedRecord, change_summary.Summary]:
        """Write the record, the document and the summary of a revision.

        A revision that was already prepared keeps its number. It also keeps its message, unless the request gives
        a new message.
        """
        ctx, document, caller = self.ctx, revision.document, self.caller
        assert caller is not None
        version = self.next_version(document.digest)
        prepared = self.state.records.get(version.revision)
        if document.texts or prepared is None:
            self._second_schema[version.revision] = kept_source.uses_tiercast2_rules(ctx, document.texts)
        record = objects.Record(
            version.generation,
            version.revision,
            self.state.content.digest,
            document.digest,
            len(document.body),
            revision.author or caller.name,
            revision.message or ("" if prepared is None else prepared.message),
            ctx.clock.wall(),
            revision.requester or ("" if prepared is None else prepared.requester),
        )
        signed = mirror.SignedRecord(ctx.sign(objects.Kind.RECORD, record), record)
        self._update(records={**self.state.records, record.revision: record})
        self._differences[record.revision] = revision.difference
        self._documents[record.digest] = document
        if (replaced := ctx.root.state.merely_prepared) and replaced.revision != record.revision:
            self.keep_discarded_revision(replaced, is_replaced=True)
        staged = [one.version.revision for one in write_back.other_tracks_staged_rollouts(ctx)]
        forgotten, self.state = state.delete_withdrawn_revisions(
            self.state, self.state.version.revision, record.revision, staged
        )
        summary = await plan.run_in_thread_if_large(
            plan.larger_document(ctx, document), change_summary.summary, revision.difference
        )
        self.operations += (
            *forgotten,
            commands.put(keys.revision_record_key(record.revision), signed.raw),
            revision_traces.start_operation(record.revision, caller, ctx.clock.monotonic()),
            *revision_changes.store_operations(record.revision, summary),
        )
        if not (await ctx.store.scan(keys.document_body_prefix(document.digest), limit=1)).items:
            self.operations += chunks.chunk_write_operations(keys.document_body_prefix(document.digest), document.body)
        if document.texts and prepared is None:
            self.operations += chunks.chunk_write_operations(
                keys.document(record.revision), msgspec.msgpack.encode(document.texts)
            )
        return signed, summary

    def keep_discarded_revision(self, prepared: objects.Record, *, is_replaced: bool) -> None:
        """Keep a prepared revision that the caller replaces or withdraws in the history, like an aborted release."""
        assert self.caller is not None
        version = names.Version(prepared.generation, prepared.revision)
        if all(one.version != version for one in self.state.rollouts.values()):
            rollout = strategy.new_rollout_id(self.ctx, prepared.revision)
            entry = history_entries.of_discarded_revision(rollout, prepared, self.caller.name, is_replaced=is_replaced)
            self.add_to_history(entry)

    def _history_entry(self, rollout: names.RolloutId, version: names.Version, digest: names.Digest) -> records.Rollout:
        expanded = self.state.expanded
        return records.Rollout(
            rollout,
            version,
            digest,
            self.ctx.clock.wall(),
            roles=sum(map(len, expanded.by_type.values())),
            sites=len(expanded.document.sites),
            asked=len(membership.target_servers(self.state.content, expanded)),
            author="" if self.caller is None else self.caller.name,
            request="" if self.caller is None else self.caller.request,
            request_digest=self.request_digest,
            implies_keep=False,
            is_refresh=release_labels.differ_only_in_refresh(self.ctx.state.document, expanded.document),
            is_of_team=history_entries.is_of_team(self.ctx, self.caller, rollout),
        )

    def add_to_history(self, entry: records.Rollout) -> None:
        self._rewrite_history((entry,))

    def _rewrite_history(self, entries: Iterable[records.Rollout]) -> None:
        if rewritten := {entry.id: entry for entry in entries}:
            self._update(rollouts={**self.state.rollouts, **rewritten})

    def record_outcome(
        self, record: rollout_record.Record, outcome: str, reason: str = "", *, is_replaced: bool = False
    ) -> None:
        """Note in the history that the revision of a rollout was aborted, failed or reverted."""
        entry = next((item for item in self.state.rollouts.values() if item.version == record.version), None)
        if entry is None:
            entry = msgspec.structs.replace(
                self._history_entry(record.rollout, record.version, record.steps[0].digest),
                started=record.started,
                author=record.author,
                request=record.request,
                request_digest=record.request_digest,
                state=convergence.RolloutState.ABORTED,
                applications=record.applications,
                is_step=bool(record.applications and record.earlier_revisions),
                first_revision=record.first_revision,
            )
        elif not (record.activated or record.first_revision):  # its own revision may carry other releases too
            entry = msgspec.structs.replace(entry, first_revision=0)
        entries = history_entries.with_outcome(self.state, record, entry, outcome)
        self._rewrite_history(
            msgspec.structs.replace(one, is_replaced=is_replaced, reason=reason[:REASON_CHARACTERS]) for one in entries
        )

    def save(self, record: rollout_record.Record, documents: migrations.Documents | None = None) -> None:
        """Store the rollout record, and end the rollout if nothing is left to do."""
        if documents is not None:
            record = documents.update_record(record)
        if record.in_progress:
            self._rewrite_history(history_entries.intermediate_revision(self.state, record))
        self._rewrite_history(history_entries.with_first_revision(self.state, record))
        record = rollout_record.finished_if_complete(record, self.state.content.digest)
        record = msgspec.structs.replace(record, last_revision=self.state.version.revision)
        latest = self.state.latest_rollout
        is_ending = latest.record is None or latest.record.id != record.id or latest.record.in_progress
        self._update(latest_rollout=latest.with_record(record, documents))
        if record.in_progress:
            self.end_owed(record)  # a release is never both in progress and owed
            return
        self.change_restart_policy(hold=objects.HeldServers())
        if is_ending and (owed := owed_releases.from_rollout(self.ctx.convergence, record)):
            self.set_owed(owed_releases.append_release(latest.owed, owed))
        self._hold_halted_release_servers()

    def note_recent(self, record: rollout_record.Record) -> None:
        """Keep a record as the most recent one of its kinds, without making it the current record."""
        self._update(latest_rollout=self.state.latest_rollout.with_recent(record))

    def add_event(self, record: rollout_record.Record, status: str, reason: str, changed: str = "") -> None:
        """Add an event to the event log. `changed` summarises the change when a rollout begins."""
        trace = trace_context.parse_traceparent("" if self.caller is None else self.caller.trace)
        self._events.append(
            records.Event(
                self.ctx.clock.wall(),
                EVENT_KIND,
                names.Version(record.version.generation, record.own_revision),
                now=status,
                reason=reason,
                author="" if self.caller is None else self.caller.name,
                message=record.message if changed else "",
                changed=changed,
                trace=trace.trace if trace is not None and changed else "",
                applications=record.applications,
                first_revision=record.first_revision,
            )
        )

    async def for_whole_system(self) -> Transaction:
        """Return a copy of this transaction whose state is that of the whole system. Raises `RefusedError` if the
        releases of other applications cannot continue concurrently.
        """
        if not write_back.system_has_applications(self.ctx, self.state):
            return self
        whole = copy.copy(self)
        await whole._merge_track_into_system()  # noqa: SLF001 the same class
        return whole

    async def _merge_track_into_system(self) -> None:
        view, after = self.ctx, self.state
        self.ctx, self.state = view.root, await write_back.merge_back_track(view, after)
        self.operations, self._second_schema = list(self.operations), dict(self._second_schema)
        self._documents, self._differences = dict(self._documents), dict(self._differences)
        if write_back.changes_active_or_prepared(view, after) and write_back.other_tracks_staged_rollouts(view):
            own = self._documents.get(after.prepared.record.digest if after.prepared else after.content.digest)
            await self._prepare_shared_revision(
                await composition.combined_staged_document(view, own, self.secrets), view.track
            )
        self.state = await shared_holds.hold_both_sides(self.ctx, self.state)

    async def _prepare_shared_revision(self, document: document_source.Prepared, track: str) -> None:
        """Prepare the revision that carries all staged releases, and let each of them continue with it. `track` is the
        one that has changed.
        """
        staged = {name: record for name, latest in self.state.tracks.items() if (record := latest.staged)}
        for record in staged.values():
            self.record_outcome(record, convergence.RolloutState.SUPERSEDED)
        self.store_secrets(document.generated)
        difference = await plan.run_in_thread_if_large(
            document, diff.difference, self.state.document, document.document, self.ctx.catalogue
        )
        if self.state.version != self.ctx.state.version:
            passed = {name: record for name, record in staged.items() if name != track}
            staged |= await lost_canaries.reassign_on_other_tracks(
                self.ctx, passed, (self.state.document, document.document), difference
            )
        self._update(prepared=None)
        self._documents[document.digest] = document  # the revision gets a new number, even for the same document
        author = max(staged.values(), key=lambda record: record.first_version).author
        signed, _ = await self._store(
            NewRevision(document, difference, write_back.message(staged.values()), author=author)
        )
        prepared = state.Prepared(signed.content, document.body)
        renumbered = {
            name: renumbering.renumber_staged_rollout(
                self.ctx,
                record,
                self.state.version,
                signed.content,
                strategy.new_rollout_id(self.ctx, signed.content.revision),
            )
            for name, record in staged.items()
        }
        self.state = write_back.with_prepared(self.ctx, self.state, prepared, renumbered)

    async def _update_application_delays(self, applications: Collection[str]) -> None:
        """Do what `update_restart_delays` does for each application of a joint change."""
        for name in applications:
            own = tracks.project_state(self.state, name, frozenset((name,)))
            restart_policy = own.target.restart_policy
            if restart_policy is not None and restart_policy.pending:
                restart_policy = await restart_queue.update_restart_policy(
                    tracks.context_for_track(self.ctx, name), own, restart_policy
                )
                self.state = write_back.with_restart_policy(self.state, name, restart_policy)

    def _sign(self) -> None:
        """Sign the merged target, unless it is the current one."""
        current = self.ctx.state.content.target
        assert current is not None
        if msgspec.structs.replace(self.target, seq=current.content.seq) == current.content:
            self._update(content=self.state.content.with_object(current))
        else:
            self.sign_new_target()

    def keep_waiting(self, waits: platform_waits.Waits) -> None:
        """Keep the transaction from ending the wait of these servers for a change of the platform."""
        if hurried := platform_waits.hurried_servers(self.ctx, waits, self.state):
            restored = {server: waits[server] for server in hurried}
            self.set_restart_policy(platform_waits.with_restored_waits(self.ctx, self.state, restored))

    async def limit_to_team(self, record: rollout_record.Record, *, is_revert: bool) -> None:
        """Keep what the coordinator does for a team's release within that team's rights. Raises `RefusedError` if an
        activation or an automatic revert exceeds them.
        """
        is_own_revert = is_revert and await team_limits.is_within_grant(self.ctx, record)
        if is_own_revert:
            await team_limits.check_automatic_revert(self.ctx, self._documents.values())
        if record.policy.is_of_team:
            self.keep_waiting(await platform_waits.waiting_servers(self.ctx))
        if record.policy.is_of_team or is_own_revert:
            await self.wait_for_calls()
            await team_limits.check_automatic_change(self.ctx, self.state)

    async def wait_for_calls(self) -> None:
        """Keep the transaction from starting one side of a call before the window of the other application."""
        self.keep_waiting(dict(await followers.waits_for_calls(self.ctx, self.state.expanded)))

    async def check_team_limits(self) -> None:
        await team_limits.check_transaction(self.ctx, self.caller, self.state, self._documents.values())

    async def commit(self) -> None:
        """Commit the transaction, and send the new state to the servers. Raises the same errors as
        `RequestContext.commit` and `for_whole_system`, and `CopyNeededError`.
        """
        if await self._complete():
            await self._write()

    async def preview(self) -> context.RequestContext:
        """Return the context of the whole system as the commit would leave it. Raises what `commit` raises before it
        writes.
        """
        whole = copy.copy(self)
        await whole._complete()  # noqa: SLF001 the same class
        return track_context.PreviewContext(self.ctx.root, whole.state)

    async def _complete(self) -> bool:
        """Derive the signed state of the whole system, and return whether there is anything to write."""
        await self.check_team_limits()
        if self._needed_copy is not None:
            raise self._needed_copy
        self._hold_halted_release_servers()
        await self.update_restart_delays()
        adopted = self.ctx.master.offers.offer_adopted_by_document(self.state.content.digest)
        if adopted is not None and self.target.unconfirmed is None:
            self.unprotect_newer_sites(adopted.content)
        if self.state is self.ctx.state and not write_back.target_lacks_application(self.ctx.root.state):
            return False
        if write_back.system_has_applications(self.ctx, self.state):
            joint = self.ctx.applications if self.ctx.track == tracks.JOINT else ()
            await self._merge_track_into_system()
            await self._update_application_delays(joint)
            await self._name_earlier_revisions()
            self._sign()
        else:
            await self._name_earlier_revisions()
        return True

    async def _write(self) -> None:
        ctx, before, after = self.ctx, self.ctx.state, self.state
        operations = await state_writes.collect(ctx, after, self.operations)
        if after.rollout != before.rollout:
            ctx.rollout_progress.activated_at[after.rollout] = ctx.clock.monotonic()
        publish = not (self._moves_store or self._removes_entry)
        unchanged_target = (commands.compare_mod(keys.TARGET, before.target_mod),)
        change = context.Change(tuple(operations), after, unchanged_target, self.caller, self.detail, publish)
        await change_events.commit(ctx, change, tuple(self._events))
        if self.source_note:
            _LOG.warning(self.source_note, revision=after.version.revision)
        plan.clear_cache(ctx)
        scopes.cache_differences(ctx, self._differences)
        for name, latest in after.tracks.items():
            if not after.application_rollouts or latest != before.tracks.get(name):
                tracks.timers_of(ctx, name).follow(latest.in_progress, ctx.clock)
        if self._moves_store:
            ctx.mark_store_moved()
        elif self._removes_entry:
            ctx.publish_after_response()


def _stops_entry_web_role(expanded: expansion.Expanded, caller: context.Caller) -> bool:
    """Return whether the change stops the web role through which the request arrived. If so, that role must deliver
    the response before it stops.
    """
    through = caller.entry.through
    placed = None if through is None else expanded.roles.get(through.role)
    return through is not None and (placed is None or not placed.running or placed.server != through.server)
