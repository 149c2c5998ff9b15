"""Submits the change of every command that writes keys, and follows it to its outcome.

The coordinator decides whether a change is written at once or goes in stages. Ordinary keys take one request.
"""

import functools
from collections.abc import Callable, Mapping
from typing import Any, Final, NamedTuple

import click
import msgspec

from tiercast import errors
from tiercast.api import kv, staged_changes
from tiercast.common import key_names, limits
from tiercast.connection import change_requests
from tiercast_cli.console import exits, options, session
from tiercast_cli.console.output import printing
from tiercast_cli.keys import kv_published, kv_requests
from tiercast_cli.keys.settings import kv_progress, kv_stages
lazy from tiercast_core.document import rollout_settings

_Request = Mapping[str, Any]
_STAGE_OPTIONS: Final = options.combine(
    click.option("--urgent", is_flag=True, help="Write at once, and never go back. A running change goes back first."),
    click.option(
        "--stages",
        metavar="1,10%,rest",
        help="Choose who tries the change first. A stage is a number or a share of the sites, site:NAME, "
        "label:KEY=VALUE or rest; `none` writes at once [default: the folder's saved stages, or 1,10%,rest].",
    ),
    click.option(
        "--stage-time",
        "stage_s",
        type=options.Duration(),
        help="Set how long the programs of a stage must stay healthy [default: the folder's saved time, or 30s].",
    ),
    click.option(
        "--auto-revert/--no-auto-revert",
        default=None,
        help="Take the change back if a program fails with it in the last stage [default: take it back].",
    ),
    click.option(
        "--require-pilot/--no-require-pilot",
        default=None,
        help="Exit with code 4 if no site of a site: or label: stage in --stages can try the change, instead of taking "
        "another site [default: require it].",
    ),
)


class Result(NamedTuple):
    """What has become of a change."""

    fields: dict[str, Any]
    """Those of `kv.Done`, and `staged` for a staged change."""
    code: int = exits.Exit.OK
    is_running: bool = False

    @property
    def has_stayed(self) -> bool:
        """Whether the change has failed in its stages, and is in the folder nevertheless."""
        return (change := self.fields.get("staged")) is not None and change.state == staged_changes.REJECTED


class Writer(msgspec.Struct):
    """Writes as the options of one command ask. None stands for an option that was not given."""

    console: session.Session
    wait: kv_requests.Wait | None
    urgent: bool = False
    stages: tuple[str, ...] | None = None
    stage_s: float | None = None
    auto_revert: bool | None = None
    require_pilot: bool | None = None
    has_contact: bool = False
    """Whether a coordinator has responded, so that an address without an answer is an outage and not a mistake."""

    @property
    def names_stages(self) -> bool:
        """Whether the command line asks for a staged change."""
        return bool(self.auto_revert) or self.stages not in {None, staged_changes.NO_STAGES}

    def reject_stages(self, cause: str) -> None:
        if self.names_stages or self.stage_s is not None:
            raise errors.UsageError(f"--stages, --stage-time and --auto-revert cannot be used with {cause}")

    def local_wait_s(self) -> float | None:
        """Return how long a write with `--local` waits. It must work offline, so it waits only on request."""
        self.reject_stages("--local")
        if (wait := self.wait) is not None and wait.min_programs:
            raise errors.UsageError("--min-programs cannot be used with --local")
        return wait.timeout_s if wait is not None and (wait.is_explicit or not wait.has_default_timeout) else None

    def write(self, request: _Request) -> Result | None:
        """Submit a change that does not depend on a plan, and follow it. Return None if its condition is false."""
        has_condition = any("revision" in one for one in request["writes"])
        while (found := self.submit(request)).outcome in {staged_changes.BUSY, staged_changes.CONFLICT}:
            if found.outcome == staged_changes.CONFLICT and found.running is not None:
                raise errors.ConflictError(
                    f"nothing was changed, because the key is on trial in a change by {found.running.author}",
                    hint="when that change has ended, read the key again with `tiercast kv get KEY -o json`",
                )
            if found.running is not None:
                self.await_end(found.running, found.expected_s)
            elif has_condition:
                return None
            else:
                self.console.sleep(self.console.random.uniform(0, change_requests.CONFLICT_PAUSE_S))
        return self.follow(request, found)

    def write_if(self, request: _Request) -> Result | None:
        """Like `write`, for one put with a `revision`. Raises `ConflictError` while the key is on trial, so that two
        such puts never both succeed. A coordinator of 0.13.0 cannot promise that, and gets a transaction instead.
        """
        if self.persist(lambda: kv_requests.read_usage(self.console)).replaces_changes:
            return self.write({**request, "replaces": False})
        self.reject_stages("a condition, until the coordinator has been upgraded")
        (put,) = request["writes"]
        content = {
            "compare": [{"key": put["key"], "target": "mod", "number": put["revision"]}],
            "success": [{"op": "put", "key": put["key"], "value": put["value"]}],
            "encoding": request["encoding"] or "",
        }
        fields = msgspec.json.decode(kv_requests.post(self.console, "txn", content).body)
        return Result(fields) if fields.get("succeeded", True) else None

    def persist[T](self, read: Callable[[], T]) -> T:
        """Make some reads, and start them again if a failover interrupts them."""
        result, self.has_contact = kv_requests.persist(self.console, read, self._list_passing_errors()), True
        return result

    def _list_passing_errors(self) -> frozenset[str]:
        if self.wait is None:
            return frozenset()
        return errors.TEMPORARY if self.has_contact else errors.TEMPORARY - {errors.UnreachableError.code}

    def submit(self, request: _Request, *, is_dry_run: bool = False) -> staged_changes.Found:
        """Send the fields of `staged_changes.NewChange` that do not come from the options."""
        request = {**request, "writes": _limit_conditions(request["writes"])}
        deadline, now = None, self.console.clock.monotonic
        while (found := self._post(request, is_dry_run=is_dry_run)).outcome == staged_changes.COLLECTING:
            if is_dry_run:
                break
            if deadline is None:
                deadline = now() + found.expected_s + (self.wait or kv_requests.Wait()).timeout_s
                self.console.message(
                    "waiting for the programs to report after a restart or failover (up to "
                    f"{kv_progress.format_estimate(found.expected_s)}); --urgent writes at once"
                )
            elif now() >= deadline:
                raise change_requests.incomplete_list_error()
            self.console.sleep(change_requests.COLLECTING_PAUSE_S)
        for warning in found.warnings if found.outcome == staged_changes.CONFLICT else ():
            self.console.message(f"warning: {warning}")
        return found

    def await_end(self, other: staged_changes.Change, expected_s: float = 0.0) -> None:
        """Wait for the change of another command. Raises `TimedOutError` after an explicit timeout."""
        kv_stages.await_end(self.console, other, expected_s, self._find_patience_s())

    def follow(
        self, request: _Request, found: staged_changes.Found, say: Callable[[str], None] | None = None
    ) -> Result:
        """Follow a change that the coordinator has accepted. `say` prints the stages, by default as messages."""
        for warning in found.warnings:
            self.console.message(f"warning: {warning}")
        if found.done is not None:
            if found.outcome == staged_changes.PROVEN:
                self.console.message("no trial is needed, because the programs have already run with these values")
            return Result(msgspec.to_builtins(found.done))
        change, say = found.change, say or self.console.message
        assert change is not None, "a change that is not written at once is staged"
        self.console.message(kv_stages.announce(change, found.expected_s))
        writes = request.get("writes", ())
        if "folder" not in request and len(writes) == 1 and kv_stages.is_second_in_a_row(change):
            self.console.message(kv_stages.advise_on_several_keys(change))
        kv_stages.print_stages(self.console, change, say)
        if self.wait is None:
            self.console.message(change_requests.describe_continuation(change))
        else:
            limit_s = float("inf") if self.names_stages else found.expected_s + self._find_patience_s()
            change = kv_stages.follow(self.console, change, say, found.expected_s, limit_s)
        is_running = change.state == staged_changes.RUNNING
        code = exits.Exit.OK if is_running else kv_stages.exit_code(change)
        responses = tuple(
            kv.Response(op="put")
            if one["value"] is not None
            else kv.Response(op="delete", deleted=found.deleted if len(writes) == 1 else 1)
            for one in writes
        )
        done = kv.Done(revision=change.revision, succeeded=not code, responses=responses, is_followed=True)
        fields = msgspec.to_builtins(done) | {"staged": change, "revision": change.revision or None}
        return Result(fields, code, is_running)

    def finish(
        self, prefix: str, result: Result, form: str, *, text: str | None = None, is_single: bool = False
    ) -> int:
        """Like `kv_published.finish_write`, but also for a change that has failed or is still running."""
        if not (result.code or result.is_running):
            return kv_published.finish_write(
                self.console, prefix, self.wait, form, result.fields, text=text, is_single=is_single
            )
        printing.print_structured(self.console, form, msgspec.json.encode(result.fields))
        return result.code

    def _find_patience_s(self) -> float:
        """The coordinator limits every stage, so only an explicit timeout ends a wait for it."""
        return float("inf") if self.wait is None or self.wait.has_default_timeout else self.wait.timeout_s

    def _post(self, request: _Request, *, is_dry_run: bool) -> staged_changes.Found:
        path, chosen = "staged/plan" if is_dry_run else "staged", {"stages": self.stages, "stage_s": self.stage_s}
        flags = {"auto_revert": self.auto_revert is not False, "require_pilot": self.require_pilot is not False}
        fields = {**request, **chosen, **flags, "urgent": self.urgent}
        given = {name: one for name, one in fields.items() if one is not None}
        answer, self.has_contact = kv_requests.post(self.console, path, given, self._list_passing_errors()), True
        return answer.as_(staged_changes.Found)


def _limit_conditions(writes: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """The markers of types come last, and have a condition only as far as there is room."""
    room = limits.KV_TXN_CONDITIONS
    rest = (
        {"key": one["key"], "value": one["value"]} if key_names.is_type_marker(one["key"]) else one
        for one in writes[room:]
    )
    return [*writes[:room], *rest]


def write_options(command: Callable[..., int]) -> Callable[..., int]:
    """Add the options for stages and for waiting. The command receives them as `writer`."""

    @_STAGE_OPTIONS
    @kv_published.wait_options
    @functools.wraps(command)
    def wrapped(*, stages: str | None, **arguments: Any) -> int:  # noqa: ANN401 the values of all options
        given = {name: arguments.pop(name) for name in ("wait", "urgent", "stage_s", "auto_revert", "require_pilot")}
        writer = Writer(session.current(), stages=None if stages is None else _parse_stages(stages), **given)
        if writer.urgent:
            writer.reject_stages("--urgent")
            writer.stages = None
        return command(writer=writer, **arguments)

    return wrapped


def _parse_stages(text: str) -> tuple[str, ...]:
    if (stages := tuple(one.strip() for one in text.split(","))) != staged_changes.NO_STAGES:
        rollout_settings.check_stages(stages)
    return stages
