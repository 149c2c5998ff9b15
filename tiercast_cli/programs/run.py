"""Defines `tiercast run`, which starts jobs on many servers and prints the output and result of each run.

The coordinator repeats a lost request to start a job. If the server still does not respond, the command does not ask
again, and reports the job's result as unknown.
"""

import collections
import itertools
from collections.abc import Mapping, Sequence

import click
import msgspec

from tiercast import errors
from tiercast.api import job_messages, jobs, sparse
from tiercast.common import durations, units, wording
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, fleet, options, session, set_option, yes_option
from tiercast_cli.console.output import printing
from tiercast_core.document import references, selection

RUNS = f"{api_client.CFG}/jobs/runs"
RESULTS = f"{api_client.CFG}/jobs/results"
WAIT_S = 2.0
PAUSE_S = 0.2
SILENT_S = 30.0  # a line that is down for longer does not hold up the other servers
NOT_STARTED = "not-started"
_IN_PROGRESS = frozenset({job_messages.WAITING, job_messages.RUNNING, jobs.UNKNOWN})


@click.command(
    epilog=options.examples(
        "tiercast run 'disk-use*' --site b001",
        "tiercast run --like backup --at-once 10 --when-back 24h",
        "tiercast run reprint --site b002 --set receipt=4711",
        "tiercast run 'disk-use*' -o json",
    )
)
@click.argument("names", nargs=-1, metavar="[JOB]...", shell_complete=completion.roles)
@set_option.parameters
@click.option("--at-once", type=click.IntRange(min=1), metavar="N",
              help="Run at most this many jobs at a time [default: all].")  # fmt: skip
@click.option(
    "--when-back",
    type=options.Duration(),
    metavar="DURATION",
    help="Queue the jobs of offline servers for this long, such as 24h. A queued job runs when its server reconnects.",
)
@click.option(
    "--timeout",
    type=options.Duration(),
    metavar="DURATION",
    help="Stop waiting for results after this time. Jobs that have already started keep running.",
)
@click.option("--dry-run", is_flag=True, help="List the selected jobs without running them.")
@options.system
@printing.output_option("table", "json")
@fleet.selector_options
@yes_option.accepted
def run(  # noqa: PLR0913 one parameter per option
    *,
    names: Sequence[str],
    selector: selection.Selector,
    at_once: int | None,
    when_back: float | None,
    timeout: float | None,
    form: str,
    dry_run: bool,
    parameters: Mapping[str, str] | None = None,
) -> int:
    """Run jobs now, and print the output and exit code from each server.

    You can run only the jobs that the configuration document declares. The exit code is 5 if a job failed, 6 if the
    result of a job is not known, and 7 if some servers are offline. The exit code is 8 if no server could be
    reached and no job was queued.
    """
    if not names and not selector.like:
        raise errors.UsageError("no job was specified", hint="name a job or a pattern, or use --like TEMPLATE")
    if (when_back or 0.0) > jobs.WHEN_BACK_MAX_S:
        raise errors.UsageError(
            f"--when-back is too long: {durations.format_duration(when_back or 0.0)} (limit 30 days)"
        )
    console = session.current()
    client, offline = console.client(), fleet.SkippedRoles()
    selected = fleet.select_with_short_names(
        client, names, selector, lambda words: fleet.select_roles(client, words, selector, references.JOB)
    )
    reachable = offline.filter_reachable(client, selected, selector)
    if dry_run:
        rows = [(target.role, target.server, target.site) for target in reachable]
        listed = printing.format_structured(form, msgspec.json.encode({"jobs": reachable}))
        console.say(listed or "\n".join(printing.table(("JOB", "SERVER", "SITE"), rows)))
        offline.report(console)
        return exits.Exit.OK
    runs = Runs(console, client, selected, when_back or 0.0, quiet=form == "json", parameters=parameters)
    interrupted = False
    try:
        runs.perform(reachable, at_once or len(selected), timeout)
    except KeyboardInterrupt:
        interrupted = True
    finally:
        runs.summarise()
    for target in reachable:
        if runs.views[target.role].state in {jobs.OFFLINE, jobs.QUEUED}:
            offline.add(target)
    code = runs.exit_code(offline, len(selected))
    return exits.Exit.INTERRUPTED if interrupted else code


class Runs:
    """Starts and tracks the job runs of one `tiercast run` command."""

    def __init__(
        self,
        console: session.Session,
        client: api_client.Client,
        selected: Sequence[fleet.Target],
        when_back_s: float,
        *,
        quiet: bool,
        parameters: Mapping[str, str] | None = None,
    ) -> None:
        self._console = console
        self._client = client
        self._when_back_s = when_back_s
        self._quiet = quiet
        self._parameters = parameters or {}
        self.views = {job.role: jobs.RunView(job.role, job.server, job.site, "", NOT_STARTED) for job in selected}
        self._active: dict[str, float] = {}
        """The runs that the command is waiting for, each with the time at which its server last responded."""

    def perform(self, reachable: Sequence[fleet.Target], at_once: int, timeout_s: float | None) -> None:
        """Run the jobs in `reachable`, at most `at_once` at a time, and wait for their results. The selected jobs
        on offline servers are queued if `--when-back` was given, and are skipped otherwise.
        """
        remaining = [target.role for target in reachable]
        offline_roles = sorted(self.views.keys() - set(remaining))
        for role in offline_roles:
            self.views[role] = msgspec.structs.replace(self.views[role], state=jobs.OFFLINE)
        if self._when_back_s:
            self._start(offline_roles)
        began = self._console.clock.monotonic()
        while remaining or self._active:
            free = max(0, at_once - len(self._active))
            self._start(remaining[:free])
            del remaining[:free]
            if self._active and not self._collect():
                self._console.sleep(PAUSE_S)
            if timeout_s is not None and self._console.clock.monotonic() - began >= timeout_s:
                return

    def _start(self, roles: Sequence[str]) -> None:
        for first in range(0, len(roles), jobs.BATCH):
            request = jobs.StartRuns(
                roles=tuple(roles[first : first + jobs.BATCH]),
                when_back_s=self._when_back_s,
                parameters=self._parameters,
            )
            before = {role: self.views[role] for role in request.roles}
            self.views |= {role: msgspec.structs.replace(view, state=jobs.UNKNOWN) for role, view in before.items()}
            try:
                views = self._post(RUNS, request)
            except errors.TiercastError as error:
                if exits.of_code(api_client.code_of(error)) is not exits.Exit.TIMED_OUT:
                    self.views |= before
                raise
            for view in views:
                self._active[view.role] = self._console.clock.monotonic()
                self._record(view)

    def _collect(self) -> bool:
        """Fetch the state of the job runs that are in progress, and return whether at least one run has finished."""
        roles = list(self._active)
        for number, batch in enumerate(itertools.batched(roles, jobs.BATCH, strict=False)):
            wanted = {role: self.views[role].id for role in batch}
            try:
                views = self._post(RESULTS, jobs.ReadRuns(runs=wanted, wait_s=0.0 if number else WAIT_S))
            except errors.TiercastError as error:
                if api_client.code_of(error) not in errors.TEMPORARY:
                    raise
                replace = msgspec.structs.replace
                views = tuple(replace(self.views[role], state=jobs.UNKNOWN, detail=error.message) for role in wanted)
            for view in views:
                self._record(view)
        if self._active and self._console.terminal:
            self._console.progress(f"waiting for {wording.listing(self._active)}")
        return len(self._active) < len(roles)

    def _post(self, path: str, request: msgspec.Struct) -> tuple[jobs.RunView, ...]:
        ask = self._console.build_post(path, sparse.encode(request))
        return self._client.call(ask).as_(jobs.RunsView).runs

    def _record(self, view: jobs.RunView) -> None:
        self.views[view.role], now = view, self._console.clock.monotonic()
        if view.state != jobs.UNKNOWN:
            self._active[view.role] = now
        if view.state in _IN_PROGRESS and now - self._active[view.role] < SILENT_S:
            return
        del self._active[view.role]
        if not self._quiet and view.state not in {jobs.OFFLINE, jobs.QUEUED}:
            self._console.say(describe(view))

    def summarise(self) -> None:
        """Print the number of job runs in each state on stderr. With `-o json`, also print all results on stdout."""
        if self._quiet:
            encoded = msgspec.json.encode(jobs.RunsView(tuple(self.views.values())))
            self._console.say(printing.format_structured("json", encoded) or "")
        counts = collections.Counter(view.state for view in self.views.values())
        if counts.keys() == {NOT_STARTED}:
            return
        self._console.message(", ".join(f"{count} {state.replace('-', ' ')}" for state, count in counts.items()))
        if not _IN_PROGRESS.isdisjoint(counts):
            self._console.message("runs that have started continue on their servers; see `tiercast jobs`")

    def exit_code(self, offline: fleet.SkippedRoles, total: int) -> exits.Exit:
        """Print the list of offline servers, and return the exit code for the worst result among the job runs."""
        states = {view.state for view in self.views.values()}
        if jobs.QUEUED in states:
            waiting_for = durations.format_duration(self._when_back_s)
            offline.report(self._console, f"queued for up to {waiting_for} on")
            offline_code = exits.Exit.ABSENT
        else:
            offline_code = offline.finish(self._console, total)
        if states & {*job_messages.FAILURES, jobs.REJECTED} or states == {job_messages.SKIPPED}:
            return exits.Exit.FAILED
        return exits.Exit.TIMED_OUT if states & {*_IN_PROGRESS, NOT_STARTED} else offline_code


def describe(view: jobs.RunView) -> str:
    """Format a finished job run as a line with the result, followed by the job's output, indented."""
    duration = f" after {durations.format_duration(view.duration_s)}" if view.duration_s else ""
    cause = f"exit code {view.exit_code}" if view.exit_code is not None else view.detail
    if view.attempts > 1:
        cause = ", ".join(filter(None, (cause, f"{view.attempts} attempts")))
    lines = [f"{view.role} on {view.server}: {view.state}{duration}" + (f" ({cause})" if cause else "")]
    if view.truncated:
        printed_size = units.format_size(len(view.output.encode()))
        total_size = units.format_size(view.output_bytes)
        lines.append(
            f"  [output truncated to the last {printed_size} of {total_size}; see `tiercast logs {view.role}`]"
        )
    return "\n".join((*lines, *(f"  {line}" for line in view.output.splitlines())))
