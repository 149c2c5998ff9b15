"""The command `tiercast`: finds commands by name, imports the one that is used, and turns errors into exit codes.

Commands that act on this machine (`server`, `demo`) come from other packages by the entry-point group
`tiercast.commands`; they are click commands, may raise any `TiercastError`, and return an exit code or nothing. Law:
only an unexpected exception prints a stack trace, and only where TIERCAST_TRACE is set.
"""

import errno
import importlib
import sys
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, NoReturn

import click
import msgspec

from coordinator import errors
from coordinator.cli import exits, session, streams
from coordinator.cli.http import api_client
from coordinator.host import compatibility
from coordinator.support import redaction

if TYPE_CHECKING:
    import importlib.metadata

ENTRY_POINTS = "tiercast.commands"
TRACE = "TIERCAST_TRACE"


class Listed(msgspec.Struct, frozen=True):
    """A command as the list of commands shows it, before its module is imported."""

    section: str
    place: str
    """`module:attribute`; empty for a command from an entry point."""
    summary: str


_COMMANDS = "coordinator.cli.commands"
COMMANDS: dict[str, Listed] = {
    "demo": Listed("try", "", "Run two sites on this machine and show changes and a lost site"),
    "bench": Listed("try", "", "Measure propagation, store and API, in comparison with other systems"),
    "version": Listed("try", f"{_COMMANDS}.about:version", "Print the version"),
    "completion": Listed("try", f"{_COMMANDS}.about:completion", "Completion for bash, zsh or fish"),
    "server": Listed("server", "", "Servers: init, join, run, status, stop, leave; accept, expel, enroll"),
    "token": Listed(
        "server", f"{_COMMANDS}.join_tokens:token", "Join lines: by one a new machine becomes a server"
    ),
    "store": Listed("server", "", "MIC's store on this machine: status, check, snapshot, restore, recover"),
    "example": Listed("document", "", "Print a document to start from"),
    "validate": Listed(
        "document",
        f"{_COMMANDS}.configuration.documents:validate",
        "Report all errors of a document, offline",
    ),
    "fmt": Listed(
        "document", f"{_COMMANDS}.configuration.documents:fmt", "Print a document in standard order"
    ),
    "schema": Listed(
        "document", f"{_COMMANDS}.configuration.documents:schema", "JSON Schema of the document, for editors"
    ),
    "upload": Listed("document", f"{_COMMANDS}.configuration.documents:upload", "Save a document as a draft"),
    "plan": Listed(
        "document", f"{_COMMANDS}.configuration.plan:plan", "Show what applying a document would change"
    ),
    "apply": Listed(
        "document", f"{_COMMANDS}.configuration.apply:apply", "Make a document the active revision, and wait"
    ),
    "edit": Listed(
        "document", f"{_COMMANDS}.configuration.edit:edit", "Change the active document in an editor"
    ),
    "rollout": Listed(
        "document", f"{_COMMANDS}.configuration.rollout:rollout", "Rollouts of revisions: how they stand"
    ),
    "migration": Listed(
        "document",
        f"{_COMMANDS}.configuration.migration:migration",
        "The change in several steps that is under way",
    ),
    "status": Listed(
        "look", f"{_COMMANDS}.status:status", "Show whether all servers run the active revision"
    ),
    "history": Listed("look", f"{_COMMANDS}.configuration.revisions:history", "Revisions, newest first"),
    "show": Listed("look", f"{_COMMANDS}.configuration.revisions:show", "One revision, or its document"),
    "diff": Listed("look", f"{_COMMANDS}.configuration.diff:diff", "What differs between two documents"),
    "sites": Listed("look", f"{_COMMANDS}.lists:sites", "All sites"),
    "servers": Listed("look", f"{_COMMANDS}.lists:servers", "All servers"),
    "nodes": Listed("look", f"{_COMMANDS}.lists:nodes", "All worker nodes"),
    "roles": Listed("look", f"{_COMMANDS}.lists:roles", "All roles"),
    "web": Listed("look", f"{_COMMANDS}.web:web", "The pages of the system, in a browser"),
    "events": Listed("look", f"{_COMMANDS}.events:events", "What has happened, and what happens"),
    "describe": Listed(
        "look", f"{_COMMANDS}.describe:describe", "One server with its nodes and roles, or one role"
    ),
    "logs": Listed("programs", f"{_COMMANDS}.logs:logs", "Output of a role's program"),
    "confirm": Listed(
        "document", f"{_COMMANDS}.configuration.confirm:confirm", "Keep a revision that was applied on trial"
    ),
    "maintenance": Listed(
        "programs", f"{_COMMANDS}.holds:maintenance", "Servers and sites that are away on purpose"
    ),
    "freeze": Listed("undo", f"{_COMMANDS}.holds:freeze", "Refuse changes for a while"),
    "thaw": Listed("undo", f"{_COMMANDS}.holds:thaw", "End a freeze"),
    "restart": Listed("programs", f"{_COMMANDS}.restart:restart", "Restart roles, one after the other"),
    "switchover": Listed(
        "programs", f"{_COMMANDS}.switchover:switchover", "Make a standby the active instance of its group"
    ),
    "rollback": Listed("undo", f"{_COMMANDS}.configuration.apply:rollback", "Go back to an old revision"),
    "audit": Listed("look", f"{_COMMANDS}.audit:audit", "Show changes and refused requests"),
    "compat": Listed(
        "server", f"{_COMMANDS}.compat:compat", "Turn the compatibility mode for 0.1.0 off or on"
    ),
    "login": Listed("people", f"{_COMMANDS}.login:login", "Log in and store the token in the context"),
    "logout": Listed("people", f"{_COMMANDS}.login:logout", "Revoke the token of this context"),
    "whoami": Listed("people", f"{_COMMANDS}.context:whoami", "Show the account of this token"),
    "admin": Listed(
        "people", f"{_COMMANDS}.admin:admin", "Accounts of people and programs, and their tokens"
    ),
    "domains": Listed(
        "people", f"{_COMMANDS}.domains:domains", "Domains, their accounts and attached entities"
    ),
    "context": Listed("people", f"{_COMMANDS}.context:context", "Systems that this machine knows"),
    "watch": Listed("keys", "", "Watch the configuration of this machine's server"),
    "kv": Listed("keys", f"{_COMMANDS}.keys.kv:kv", "Your own keys: get, put, del, txn, watch, lease"),
}
_MENDED_BY = {
    errno.ENOSPC: "make room there, or write to another disk",
    errno.EDQUOT: "make room there, or write to another disk",
    errno.EACCES: "as another user, or in another place",
    errno.EPERM: "as another user, or in another place",
    errno.EROFS: "write to another place",
}
SECTIONS = ("try", "server", "document", "look", "programs", "undo", "people", "keys", "more")


class Commands(click.Group):
    """Imports a command's module when it is used; the list needs its name and summary only."""

    def list_commands(self, context: click.Context) -> list[str]:  # noqa: ARG002 click's own signature
        return _names()

    def get_command(self, context: click.Context, name: str) -> click.Command | None:  # noqa: ARG002 click's own signature
        listed = COMMANDS.get(name)
        if listed is None or not listed.place:
            return contributed(name, _entry_points())
        module, _, attribute = listed.place.partition(":")
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)
        return command

    def resolve_command(
        self, context: click.Context, arguments: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(context, arguments)
        except click.NoSuchCommand:
            raise click.NoSuchCommand(arguments[0], possibilities=_names(), ctx=context) from None

    def invoke(self, context: click.Context) -> object:
        try:
            return super().invoke(context)
        except BrokenPipeError:  # only from stdout: network code raises its own errors
            streams.close_output()
            raise click.exceptions.Exit(exits.Exit.NOBODY_READS) from None

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002 click's own signature
        for section in SECTIONS:
            rows = [(name, _listed(name).summary) for name in _names() if _listed(name).section == section]
            if rows:
                with formatter.section(section.capitalize()):
                    formatter.write_dl(rows)


def _names() -> list[str]:
    """In the order of the table, then those of other packages."""
    brought = {entry.name for entry in _entry_points()}
    own = [name for name, listed in COMMANDS.items() if listed.place or name in brought]
    return own + sorted(brought - COMMANDS.keys())


def _listed(name: str) -> Listed:
    return COMMANDS.get(name, Listed("more", "", ""))


def _entry_points() -> Iterable["importlib.metadata.EntryPoint"]:
    import importlib.metadata  # noqa: PLC0415 25 ms that a command of our own does not need

    return importlib.metadata.entry_points(group=ENTRY_POINTS)


def contributed(name: str, brought: Iterable["importlib.metadata.EntryPoint"]) -> click.Command | None:
    """A command of another package. Raises `UsageError` where its entry point exists and its module is missing."""
    entry = next((entry_point for entry_point in brought if entry_point.name == name), None)
    if entry is None:
        return None
    try:
        command = entry.load()
    except ImportError as wrong:
        raise errors.UsageError(
            f"the command {name!r} cannot be loaded: {redaction.reason(wrong)}",
            hint=f"it is promised by {entry.value}",
        ) from wrong
    assert isinstance(command, click.Command)
    return command


def _versioned(context: click.Context, _parameter: click.Parameter, wanted: bool) -> None:
    if wanted:
        command = root.get_command(context, "version")
        assert command is not None
        context.exit(command.main([], prog_name="tiercast version", standalone_mode=False, obj=context.obj))


@click.group(cls=Commands, name="tiercast", context_settings={"help_option_names": ["-h", "--help"]})
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_versioned,
    help="As `tiercast version`.",
)
def root() -> None:
    """Carries one configuration document to every site, server, worker node and role, and knows who runs what."""


def main() -> NoReturn:
    """Run the command; `start` calls this once it is imported."""
    streams.mend()
    sys.exit(run(sys.argv[1:], session.here()))


def run(arguments: Sequence[str], shown: session.Session) -> int:
    """Run one command; returns its exit code."""
    try:
        shown.compatible = compatibility.requested(shown.environment)
        returned = root.main(list(arguments), prog_name="tiercast", standalone_mode=False, obj=shown)
    except click.Abort:
        shown.message("interrupted")
        return exits.Exit.INTERRUPTED
    except click.ClickException as wrong:
        return _usage(shown, wrong, arguments)
    except errors.TiercastError as error:
        return _report(shown, error, arguments)
    except OSError as wrong:
        return _world(shown, wrong)
    except UnicodeEncodeError as wrong:
        if wrong.reason != "surrogates not allowed":  # Python's encoding of bytes that are not UTF-8
            return _broke(shown, wrong)
        return _report(shown, errors.UsageError("a word of this command is not UTF-8", hint="see `locale`"))
    except ExceptionGroup as several:  # of a server's tasks, of which one has met a disk that fails, say
        first = _first(several)
        if isinstance(first, OSError) and several.split(OSError)[1] is None:
            return _world(shown, first)
        return _broke(shown, several)
    except Exception as bug:  # noqa: BLE001 the last line: whatever it is, it ends in a sentence and an exit code
        return _broke(shown, bug)
    return _exit_code(returned, shown)


def _exit_code(returned: object, shown: session.Session) -> int:
    if returned == exits.Exit.SUPERSEDED and shown.compatible:
        return exits.Exit.CONFLICT
    return int(returned) if isinstance(returned, int) else exits.Exit.OK


def _first(several: BaseExceptionGroup[Exception]) -> Exception:
    first = several.exceptions[0]
    return _first(first) if isinstance(first, BaseExceptionGroup) else first


def _broke(shown: session.Session, bug: Exception) -> int:
    """Report an unexpected exception by type and place; its text may contain a token, so it is never printed."""
    shown.message(f"error: an unexpected error occurred: {redaction.summary(bug)}")
    shown.message(
        redaction.stack(bug) if TRACE in shown.environment else f"  hint: {TRACE}=1 shows the way there"
    )
    return exits.Exit.UNEXPECTED


def _usage(shown: session.Session, wrong: click.ClickException, arguments: Sequence[str]) -> int:
    if isinstance(wrong, click.exceptions.NoArgsIsHelpError):
        shown.message(wrong.format_message())
        return exits.Exit.USAGE
    from coordinator.cli import usage_errors  # noqa: PLC0415 only where something was mistyped

    message, hint = usage_errors.explained(wrong, root, arguments)
    shown.message(f"error: {message}")
    shown.message(f"  hint: {hint}")
    return exits.Exit.USAGE


def _world(shown: session.Session, wrong: OSError) -> int:
    """Report an operating-system error of a disk or stream."""
    streams.finish_output()
    shown.message(f"error: {wrong.filename or 'input or output'}: {redaction.reason(wrong)}")
    if TRACE in shown.environment:
        shown.message(redaction.stack(wrong))
    else:
        shown.message(f"  hint: {_MENDED_BY.get(wrong.errno or 0, f'{TRACE}=1 shows where')}")
    return exits.Exit.NOT_ALLOWED if isinstance(wrong, PermissionError) else exits.Exit.UNEXPECTED


def _report(shown: session.Session, error: errors.TiercastError, arguments: Sequence[str] = ()) -> int:
    if error.code in {"invalid", "refused"}:
        from coordinator.cli.output import findings  # noqa: PLC0415 only where a document was read, which loaded it

        if isinstance(error, findings.InvalidError):
            shown.message(findings.lines(error.findings, error.texts))
            shown.message(error.message)
            return exits.of_code(error.code)
    shown.message(f"error: {error.message}")
    if error.hint:
        from coordinator.cli import usage_hints  # noqa: PLC0415 only where something went wrong

        shown.message(f"  hint: {usage_hints.in_directory(error.hint, arguments)}")
    if isinstance(error, api_client.ProblemError) and error.problem.code == "internal":
        shown.message(f"  request: {error.problem.request_id}")
    return exits.of_code(api_client.code_of(error))
