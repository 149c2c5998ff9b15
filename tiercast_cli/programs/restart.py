"""Defines `tiercast restart`, which restarts roles in batches and waits for each batch to become ready.

The command checks that every named role exists before it restarts anything. Roles on offline servers are skipped.
If a role does not become ready, the remaining roles are not restarted.
"""

from collections.abc import Callable, Sequence

import click

from tiercast import errors
from tiercast.api import programs
from tiercast.common import durations, wording
from tiercast.connection import api_client
from tiercast_cli.console import completion, exits, fleet, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_core.document import long_stops, references, selection
from tiercast_core.support import states

POLL_S = 0.5
FAILED_S = 5.0  # a program that fails on its first attempt may start on the next one


@click.command(
    epilog=options.examples(
        "tiercast restart web1",
        "tiercast restart 'web*' --site north --at-once 2",
        "tiercast restart --app signs --site north",
        "tiercast restart --like shop --label region=west --dry-run",
    )
)
@click.argument("roles", nargs=-1, metavar="[ROLE]...", shell_complete=completion.roles)
@click.option("--at-once", type=click.IntRange(min=1), default=1, show_default=True, metavar="N",
              help="Restart this many roles at a time.")  # fmt: skip
@click.option("--dry-run", is_flag=True, help="Show the order of the restarts without restarting anything.")
@click.option("--timeout", type=options.Duration(), default="10m", show_default=True,
              help="Wait this long for each role to become ready. A long stop does not count.")  # fmt: skip
@options.application("Select only the roles of this application.")
@options.system
@fleet.selector_options
@yes_option.accepted
def restart(roles: Sequence[str], selector: selection.Selector, at_once: int, timeout: float, *, dry_run: bool) -> int:
    """Restart roles one after another, with their current parameters.

    The command waits until a role is ready before it restarts the next role. If a role fails, the remaining roles
    are not restarted. A pattern such as 'web*' never matches jobs or Tiercast's own roles (types mic, ic, dc and
    ws). If you press Ctrl-C, the command waits for the restarts in progress and then exits.

    The command skips the roles on offline servers and lists them. The exit code is 7 if some roles were skipped,
    and 8 if no server could be reached.
    """
    if not roles and selector == selection.Selector():
        raise errors.UsageError(
            "no role was specified", hint="name a role or a pattern, or use a selector such as --site"
        )
    console = session.current()
    client, offline = console.client(), fleet.SkippedRoles()

    def select(words: Sequence[str]) -> tuple[list[fleet.Target], list[fleet.Target]]:
        named = [_find_role(client, word) for word in words if word in roles and not fleet.is_pattern(word)]
        if len(named) == len(words) and selector == selection.Selector() and not dry_run:
            return named, named
        matched = _without_unnamed_jobs(fleet.select_roles(client, words, selector), words)
        return matched, offline.filter_reachable(client, matched, selector)

    selected, reachable = fleet.select_with_short_names(client, roles, selector, select)
    if dry_run:
        console.say_coloured(_restart_order_table(console, reachable, at_once))
        offline.report(console)
        return exits.Exit.OK
    code = RollingRestart(console, client, timeout, offline).run(reachable, at_once)
    offline_code = offline.finish(console, len(selected))
    return code or offline_code


def _without_unnamed_jobs(targets: Sequence[fleet.Target], words: Sequence[str]) -> list[fleet.Target]:
    """Remove the jobs from `targets`, except those that the user has named exactly in `words`. A pattern must not
    restart a job, because the restart would interrupt the job's current run.
    """
    has_jobs = any(target.type in references.JOBS for target in targets)
    job_types = {
        references.BUILTIN_JOB,
        references.builtin_job_type_name(session.current().catalogue() if has_jobs else ()),
    }
    remaining = [target for target in targets if target.type not in job_types or target.role in words]
    if not remaining:
        raise errors.NotFoundError(
            "the selection contains only jobs; to restart a job, you must give its exact name",
            hint="to run the jobs, use `tiercast run`",
        )
    return remaining


def _find_role(client: api_client.Client, role: str) -> fleet.Target:
    """Return the role with this name. Raises an error if the role does not exist or does not run anywhere."""
    view = fleet.describe_role(client, role)
    if not view.enabled:
        raise errors.RefusedError(
            f"{role} is disabled, so it cannot be restarted", hint="enable the role in the document"
        )
    if not view.server:
        raise errors.RefusedError(
            f"{role} is not assigned to a server",
            hint="list the role under a server in the document's `structure`",
        )
    return fleet.Target(view.role, view.server, view.site, _state(view))


def _restart_order_table(console: session.Session, targets: Sequence[fleet.Target], at_once: int) -> list[str]:
    rows = [
        (str(number // at_once + 1), target.role, states.label(target.state), target.server, target.site)
        for number, target in enumerate(targets)
    ]
    return printing.colour_column(console, printing.table(("BATCH", "ROLE", "STATE", "SERVER", "SITE"), rows), 2)


class RollingRestart:
    """Restarts a list of roles in batches, and waits for each batch to become ready."""

    def __init__(
        self,
        console: session.Session,
        client: api_client.Client,
        timeout_s: float,
        offline: fleet.SkippedRoles,
    ) -> None:
        self._console = console
        self._client = client
        self._timeout_s = timeout_s
        self._offline = offline
        self._interrupted = False
        self._failed_since: dict[str, float] = {}
        self._draining_s: dict[str, float] = {}
        self._last_state: dict[str, str] = {}
        self._unconfirmed: dict[str, object] = {}
        """The roles whose confirmation was lost, each with the restart that its server had reported before."""

    def run(self, targets: Sequence[fleet.Target], at_once: int) -> exits.Exit:
        """Restart the targets in batches, and return the exit code of the first batch that does not succeed."""
        remaining, code = list(targets), exits.Exit.OK
        while remaining and code is exits.Exit.OK and not self._interrupted:
            started = self._console.clock.monotonic()
            batch, start_code = self._start_batch(remaining, at_once)
            code = self._wait(batch, started) or start_code
        if remaining:
            self._console.message(f"not restarted: {wording.listing((target.role for target in remaining), 10)}")
        return code or (exits.Exit.INTERRUPTED if self._interrupted else exits.Exit.OK)

    def run_after(self, started: Sequence[fleet.Target], targets: Sequence[fleet.Target]) -> exits.Exit:
        """Wait for roles that are already restarting, and then restart the targets one at a time."""
        return self._wait(started, self._console.clock.monotonic()) or self.run(targets, 1)

    def _start_batch(self, remaining: list[fleet.Target], size: int) -> tuple[list[fleet.Target], exits.Exit]:
        """Restart roles from the front of `remaining`, and remove them from that list. Stop when `size` roles are
        restarting or a request fails. Return the restarting roles and an exit code.
        """
        batch: list[fleet.Target] = []
        while remaining and len(batch) < size:
            target = remaining.pop(0)
            try:
                if self._start(target):
                    batch.append(target)
                else:
                    self._offline.add(target)
            except errors.TiercastError as error:
                code = exits.of_code(api_client.code_of(error))
                hint = "" if code is exits.Exit.TIMED_OUT else error.hint
                self._console.message(f"error: {target.role}: {error.message}")
                self._console.message(f"  hint: {hint or _describe_command_hint(target)}")
                return batch, code
        return batch, exits.Exit.OK

    def _start(self, target: fleet.Target) -> bool:
        """Ask the coordinator to restart a role. Return False if the role's server cannot be reached.

        The role's state is requested first, to test the connection between the coordinator and the server. The
        connection may have failed without the coordinator noticing yet, and a restart sent over a failed connection
        would have an unknown outcome. The confirmation is also lost if it has to pass through the restarting role, such
        as a site's only relay. `_check` then learns the outcome from the role's state.
        """
        view = fleet.describe_role(self._client, target.role)
        if view.server != target.server:
            raise errors.RefusedError(
                f"cannot restart {target.role} on {target.server}, because the coordinator would send the restart to "
                f"{view.server or 'no server'}"
            )
        if view.state is None and view.reason:
            return False
        try:
            path = f"{fleet.role_path(target.role)}/restart"
            self._client.call(self._console.build_post(path))
        except errors.TiercastError as error:
            if fleet.server_is_unreachable(error):
                return False
            if api_client.code_of(error) != errors.UnknownOutcomeError.code:
                raise
            self._unconfirmed[target.role] = view.state and view.state.restart_order
        self._console.progress(f"{target.role} on {target.server}: restarting")
        return True

    def _wait(self, batch: Sequence[fleet.Target], started: float) -> exits.Exit:
        """Wait until every role of a batch is ready, has failed or has timed out."""
        waiting, worst = list(batch), exits.Exit.OK
        while waiting:
            for target in tuple(waiting):
                code = self._check(target, started)
                if code is not None:
                    waiting.remove(target)
                    worst = code or worst
            if waiting:
                self._deferring_ctrl_c(lambda: self._console.sleep(POLL_S))
        return worst

    def _check(self, target: fleet.Target, started: float) -> exits.Exit | None:
        """Check a restarted role once, and print its progress. Return an exit code if the role is ready, has failed
        or has timed out, and None if the restart is still in progress.
        """
        responses: list[programs.RoleDescribed] = []
        problem = ""
        try:
            self._deferring_ctrl_c(lambda: responses.append(fleet.describe_role(self._client, target.role)))
        except errors.TiercastError as error:
            if api_client.code_of(error) not in errors.TEMPORARY:
                raise
            problem = error.message
        elapsed_s = self._console.clock.monotonic() - started  # the request may have waited for a coordinator
        view = responses[0] if responses else None
        state = _state(view) if view is not None else problem
        subject, elapsed = f"{target.role} on {target.server}", durations.format_duration(elapsed_s)
        order = view and view.state and (view.state.restart_order or "")
        if order is not None and target.role in self._unconfirmed and order in {"", self._unconfirmed.pop(target.role)}:
            self._console.message(f"error: {target.role}: {target.server} did not confirm the restart of {target.role}")
            self._console.message(f"  hint: {_describe_command_hint(target)}")
            return exits.Exit.TIMED_OUT
        if state == "ready":
            self._console.say(f"{subject}: ready after {elapsed}")
            return exits.Exit.OK
        if state != "failed":
            self._failed_since.pop(target.role, None)
        elif elapsed_s - self._failed_since.setdefault(target.role, elapsed_s) >= FAILED_S:
            assert view is not None
            self._console.message(f"error: {subject} failed after the restart: {_detail(view) or state}")
            self._console.message(f"  hint: {_describe_command_hint(target)}")
            return exits.Exit.FAILED
        if view is not None and view.state is not None and view.state.code == long_stops.DRAINING:
            self._draining_s[target.role], state = elapsed_s, view.state.detail
        if elapsed_s - self._draining_s.get(target.role, 0.0) >= self._timeout_s:
            self._console.message(f"error: {subject} is not ready after {elapsed}: {(view and _detail(view)) or state}")
            return exits.Exit.TIMED_OUT
        if self._console.terminal or self._last_state.get(target.role) != state:
            self._console.progress(f"{subject}: {state}, {elapsed}")
        self._last_state[target.role] = state
        return None

    def _deferring_ctrl_c(self, action: Callable[[], None]) -> None:
        """Call `action`, and handle Ctrl-C during the call. After the first Ctrl-C, the command finishes the
        current batch of restarts and then exits. A second Ctrl-C stops the command immediately.
        """
        try:
            action()
        except KeyboardInterrupt:
            if self._interrupted:
                raise
            self._interrupted = True
            self._console.message("stopping after the current roles are ready; press Ctrl-C again to stop waiting")


def _describe_command_hint(target: fleet.Target) -> str:
    return f"run `tiercast describe {target.role}` to see the role's state"


def _state(view: programs.RoleDescribed) -> str:
    """Return a role's state for the progress output: `ready`, `unknown` if the role has not reported, or otherwise
    the health that the role reports.
    """
    if view.state is None:
        return "unknown"
    return "ready" if view.state.level == "ready" else view.state.health


def _detail(view: programs.RoleDescribed) -> str:
    if view.state is None:
        return view.reason
    return ": ".join(part for part in (view.state.code, view.state.detail) if part)
