"""`apply --prepare`, `--prepared` and `--withdraw`: distribute a revision and have every server check it before any
server runs it.
"""

from collections.abc import Iterator

import click
import msgspec

from tiercast import errors
from tiercast.api import prepare as api_prepare
from tiercast.common import wording
from tiercast.connection import api_client, waiting
from tiercast_cli.console import exits, polling, rollout_wait, session
from tiercast_cli.console import options as shared_options
from tiercast_cli.console.output import printing

POLL_S = 1.0
PREPARED = waiting.PREPARED
MAX_LISTED = 10  # servers with problems that are listed, one line each
_STATES = {
    "refused": "cannot run it",
    "coming": "downloading",
    "silent": "not responding",
    "absent": "offline",
}


def revision_number(client: api_client.Client) -> int:
    """Return the number of the prepared revision. Raises `ProblemError` if there is none."""
    return client.call(api_client.Ask(path=PREPARED)).as_(api_prepare.PreparedView).version.revision


def withdraw(console: session.Session, form: str, *, yes: bool, dry_run: bool) -> int:
    """Withdraw the prepared revision after confirmation."""
    client = console.client()
    revision = revision_number(client)
    body = msgspec.json.encode({"revision": revision})
    if dry_run:
        printing.print_structured(console, form, body)
        console.message(f"dry run: revision {revision} would be withdrawn; nothing was changed")
        return exits.Exit.OK
    if not yes and not console.confirmed(f"withdraw the prepared revision {revision}?"):
        console.message("nothing was changed")
        return exits.Exit.OK
    answer = client.call(console.build_post(f"{api_client.CFG}/withdraw", body))
    printing.print_structured(console, form, answer.body)
    console.message(f"revision {revision} was withdrawn; its number will not be used again")
    return exits.Exit.OK


def combined_json(prepared: bytes, view: bytes) -> bytes:
    """Build the JSON output of `apply --prepare` from two API responses: the result of the prepare request, and the
    servers' progress.
    """
    return msgspec.json.encode({"prepared": msgspec.Raw(prepared), "view": msgspec.Raw(view)})


class Waiter:
    """Waits until every reachable server has received and checked the prepared revision."""

    def __init__(
        self, console: session.Session, client: api_client.Client, prepared: api_client.Answer, form: str
    ) -> None:
        """Create the waiter. `prepared` is the response to the request that prepared the revision."""
        self._console = console
        self._poller = polling.Poller(console, client)
        self._prepared = prepared
        self._revision = prepared.as_(api_prepare.Prepared).version.revision
        self._form = form

    def wait(self, level: rollout_wait.Level, timeout_s: float) -> int:
        """Wait until the servers have checked the prepared revision, and return the exit code. Ctrl-C stops the
        waiting, but not the preparation. Raises `ConflictError` if the revision is replaced, activated or withdrawn
        in the meantime.
        """
        try:
            return self._wait_until(level, self._console.clock.monotonic() + timeout_s)
        except KeyboardInterrupt:
            self._console.message(
                "detached; the preparation continues; activate the revision with `tiercast apply --prepared`"
            )
            return exits.Exit.INTERRUPTED

    def _wait_until(self, level: rollout_wait.Level, end: float) -> int:
        while True:
            answer = self._poll(end)
            if answer is None:
                self._print_result(
                    b"null",
                    f"timed out before the coordinator reported the state of revision {self._revision}",
                )
                return exits.Exit.TIMED_OUT
            view = answer.as_(api_prepare.PreparedView)
            pending = view.counts.get("coming", 0) + view.counts.get("silent", 0)
            late = self._console.clock.monotonic() >= end
            if not pending or late or level is rollout_wait.Level.NONE:
                return self._report_result(answer, view, level, pending=bool(pending))
            self._poller.report("; ".join([_format_counts(view), *_download_lines(view)[:1]]))
            self._console.sleep(POLL_S)

    def _poll(self, deadline: float) -> api_client.Answer | None:
        """Return the state of the checks, or None if the coordinator has not responded by the deadline."""
        try:
            while (answer := self._poller.get(PREPARED)) is None:
                if self._console.clock.monotonic() >= deadline:
                    return None
                self._console.sleep(POLL_S)
        except errors.TiercastError as error:
            if api_client.code_of(error) == "not_found":
                raise self._no_longer_prepared_error("it was activated or withdrawn") from None
            raise
        revision = answer.as_(api_prepare.PreparedView).version.revision
        if revision != self._revision:
            raise self._no_longer_prepared_error(f"revision {revision} has replaced it")
        return answer

    def _no_longer_prepared_error(self, reason: str) -> errors.ConflictError:
        return errors.ConflictError(
            f"revision {self._revision} is no longer prepared: {reason}",
            hint="run `tiercast history` to see the state of each revision",
        )

    def _print_result(self, view: bytes, text: str) -> None:
        structured = printing.format_structured(self._form, combined_json(self._prepared.body, view))
        self._console.say(text if structured is None else structured)

    def _report_result(
        self,
        answer: api_client.Answer,
        view: api_prepare.PreparedView,
        level: rollout_wait.Level,
        *,
        pending: bool,
    ) -> int:
        self._print_result(answer.body, "\n".join(_lines(view)))
        if view.counts.get("refused") or view.counts.get("blocked"):
            return exits.Exit.FAILED
        if pending and level is not rollout_wait.Level.NONE:
            return exits.Exit.TIMED_OUT
        self._console.message("activate the prepared revision with `tiercast apply --prepared`")
        if level is rollout_wait.Level.ALL and view.counts.get("absent"):
            return exits.Exit.ABSENT
        return exits.Exit.OK


def _format_counts(view: api_prepare.PreparedView) -> str:
    total = sum(view.counts.values())
    others = ", ".join(
        f"{count} {_STATES.get(state, state)}" for state, count in view.counts.items() if count and state != "held"
    )
    line = f"revision {view.version.revision} is prepared on {view.counts.get('held', 0)}/{total} servers"
    return f"{line}; {others}" if others else line


def _lines(view: api_prepare.PreparedView) -> Iterator[str]:
    yield _format_counts(view)
    bad = [
        *_refusing_relay_lines(view),
        *_server_problem_lines(view),
        *(f"  {line}" for line in _download_lines(view)),
    ]
    yield from bad[:MAX_LISTED]
    if len(bad) > MAX_LISTED:
        yield f"  {wording.and_more(len(bad) - MAX_LISTED)}; -o json lists them"
    for state, words in (
        ("blocked", "waiting for their site relay"),
        ("absent", "offline, and will check the revision when they reconnect"),
    ):
        servers = [checked.server for checked in view.servers if checked.state == state]
        if servers:
            yield f"  {words}: {wording.listing(servers, MAX_LISTED, total=view.counts.get(state, 0))}"


def _download_lines(view: api_prepare.PreparedView) -> list[str]:
    by_site = {server.site: server.reason for server in view.servers if server.state == "coming" and server.reason}
    return [f"{site}: {progress}" for site, progress in sorted(by_site.items())]


def _refusing_relay_lines(view: api_prepare.PreparedView) -> Iterator[str]:
    for relay in view.relays:
        if relay.state == "refused":
            yield f"  {relay.role} on {relay.server} ({relay.site}): cannot store the revision ({relay.reason})"
        elif relay.state == "silent":
            yield f"  {relay.role} on {relay.server} ({relay.site}): no answer ({relay.reason})"


def _server_problem_lines(view: api_prepare.PreparedView) -> Iterator[str]:
    for server in view.servers:
        for problem in server.troubles:
            yield f"  {server.server} ({server.site}): {problem.role + ': ' if problem.role else ''}{problem.message}"
        if server.state == "silent":
            yield f"  {server.server} ({server.site}): no answer ({server.reason})"


def check_options(*, prepare: bool, prepared: bool, withdrawn: bool, source: bool) -> None:
    """Raise `UsageError` if more than one of `--prepare`, `--prepared` and `--withdraw` is given, or if files are
    given with an option that takes none.
    """
    if sum((prepare, prepared, withdrawn)) > 1:
        raise errors.UsageError("--prepare, --prepared and --withdraw cannot be combined")
    if (prepared or withdrawn) and source:
        raise errors.UsageError(
            "--prepared and --withdraw take no files, because they refer to the prepared revision",
            hint="run the command again without the files",
        )


options = shared_options.combine(
    click.option(
        "--prepare",
        is_flag=True,
        help="Distribute the revision and check it on every server, without running it.",
    ),
    click.option("--prepared", is_flag=True, help="Activate the prepared revision."),
    click.option("--withdraw", "withdrawn", is_flag=True, help="Withdraw the prepared revision."),
)
