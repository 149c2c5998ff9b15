"""Defines the `tiercast` command, which imports only the subcommand that is used and turns errors into exit codes.

Other packages add click commands, such as `server` and `demo`, through the entry-point group `tiercast.commands`.
An added command may raise any `TiercastError`, and returns an exit code or None. A stack trace is printed only for
an unexpected exception, and only if TIERCAST_TRACE is set.
"""

import contextlib
import errno
import importlib
import os
import pathlib
import sys
from collections.abc import Iterable, Sequence
from typing import NoReturn
lazy from importlib import metadata

import click
import msgspec

from tiercast import errors
from tiercast.common import redaction, settings
from tiercast.connection import api_client
from tiercast_cli.console import exits, session, short_help, streams
from tiercast_core.host import own_packages
lazy from tiercast_cli.console import file_completion, ownership, token_rights, usage_errors, usage_hints
lazy from tiercast_cli.console.output import findings

ENTRY_POINTS = "tiercast.commands"
TRACE = "TIERCAST_TRACE"


class CommandHelpEntry(msgspec.Struct, frozen=True):
    """The description of a command in `tiercast --help`. It is stored separately from the command, so that printing
    the help does not import every command.
    """

    section: str
    place: str
    """The command as `module:attribute`, or an empty string if it comes from an entry point."""
    summary: str


COMMANDS: dict[str, CommandHelpEntry] = {
    "dev": CommandHelpEntry("keys", "tiercast_cli.local.dev.command:dev", "Run a server for development and tests"),
    "kv": CommandHelpEntry("keys", "tiercast_cli.keys.kv:kv", "Apply settings, and read, write, watch and lock keys"),
    "watch": CommandHelpEntry("keys", "", "Watch the configuration of the local server"),
    "copy-exec": CommandHelpEntry(
        "keys", "tiercast_cli.local.exec_copy:copy_exec", "Copy `kv exec` into a directory, for another container"
    ),
    "python": CommandHelpEntry("keys", "tiercast_cli.python:python", "Run a Python program that uses the client"),
    "status": CommandHelpEntry(
        "daily", "tiercast_cli.status.status:status", "Show whether all servers run the active revision"
    ),
    "describe": CommandHelpEntry(
        "daily", "tiercast_cli.status.describe:describe", "Show the details of a server or a role"
    ),
    "logs": CommandHelpEntry("daily", "tiercast_cli.programs.logs:logs", "Print the output of programs"),
    "events": CommandHelpEntry("daily", "tiercast_cli.status.events:events", "Show recent events, or follow new ones"),
    "plan": CommandHelpEntry("daily", "tiercast_cli.releases.plan:plan", "Show what applying a document would change"),
    "apply": CommandHelpEntry(
        "daily",
        "tiercast_cli.releases.apply:apply",
        "Make a document the active revision and wait for its rollout",
    ),
    "rollback": CommandHelpEntry("daily", "tiercast_cli.releases.apply:rollback", "Roll back to an earlier revision"),
    "artifact": CommandHelpEntry(
        "daily", "tiercast_cli.releases.artifact:artifact", "Upload and manage application releases"
    ),
    "restart": CommandHelpEntry("daily", "tiercast_cli.programs.restart:restart", "Restart roles one after another"),
    "jobs": CommandHelpEntry("daily", "tiercast_cli.programs.jobs:jobs", "List jobs with their last and next runs"),
    "run": CommandHelpEntry("daily", "tiercast_cli.programs.run:run", "Run jobs now and print their output"),
    "exec": CommandHelpEntry("daily", "tiercast_cli.programs.remote.execute:execute", "Run a command on servers"),
    "cp": CommandHelpEntry(
        "daily", "tiercast_cli.programs.remote.copy:copy", "Copy a file from or to a role's state directory"
    ),
    "port-forward": CommandHelpEntry(
        "daily", "tiercast_cli.programs.remote.port_forward:port_forward", "Forward a local port to a port of a server"
    ),
    "web": CommandHelpEntry("daily", "tiercast_cli.status.web:web", "Open the web UI"),
    "sites": CommandHelpEntry("look", "tiercast_cli.status.lists:sites", "List sites"),
    "servers": CommandHelpEntry("look", "tiercast_cli.status.lists:servers", "List servers"),
    "roles": CommandHelpEntry("look", "tiercast_cli.status.lists:roles", "List roles"),
    "services": CommandHelpEntry(
        "look", "tiercast_cli.programs.services:services", "List programs and whether they are ready"
    ),
    "nodes": CommandHelpEntry("look", "tiercast_cli.status.lists:nodes", "List worker processes"),
    "history": CommandHelpEntry("look", "tiercast_cli.releases.revisions:history", "List revisions, newest first"),
    "show": CommandHelpEntry("look", "tiercast_cli.releases.revisions:show", "Show a revision or print its document"),
    "diff": CommandHelpEntry("look", "tiercast_cli.releases.diff:diff", "Compare two documents or revisions"),
    "audit": CommandHelpEntry(
        "look", "tiercast_cli.accounts.audit:audit", "Show the audit log of changes and denied requests"
    ),
    "edit": CommandHelpEntry(
        "document", "tiercast_cli.releases.edit:edit", "Edit the active document and apply the result"
    ),
    "validate": CommandHelpEntry(
        "document", "tiercast_cli.releases.documents:validate", "Check a document for errors, offline"
    ),
    "compile": CommandHelpEntry(
        "document",
        "tiercast_cli.releases.documents:compile_",
        "Print a document with its templates expanded",
    ),
    "explain": CommandHelpEntry(
        "document", "tiercast_cli.releases.explain:explain", "Show where each value of a role comes from"
    ),
    "fmt": CommandHelpEntry(
        "document", "tiercast_cli.releases.documents:fmt", "Print a document in the standard order"
    ),
    "example": CommandHelpEntry("document", "", "Print an example document as a starting point"),
    "schema": CommandHelpEntry(
        "document",
        "tiercast_cli.releases.documents:schema",
        "Print the document's JSON Schema, for editors",
    ),
    "upload": CommandHelpEntry("document", "tiercast_cli.releases.documents:upload", "Save a document as a draft"),
    "rollout": CommandHelpEntry(
        "undo",
        "tiercast_cli.releases.rollout:rollout",
        "Follow, pause, resume or abort a staged rollout",
    ),
    "confirm": CommandHelpEntry(
        "undo", "tiercast_cli.releases.confirm:confirm", "Confirm a revision so that it is not reverted"
    ),
    "migration": CommandHelpEntry(
        "undo", "tiercast_cli.releases.migration:migration", "Follow or control a multi-step migration"
    ),
    "freeze": CommandHelpEntry("undo", "tiercast_cli.releases.holds:freeze", "Reject changes until a given time"),
    "thaw": CommandHelpEntry("undo", "tiercast_cli.releases.holds:thaw", "End a freeze"),
    "maintenance": CommandHelpEntry(
        "undo", "tiercast_cli.releases.holds:maintenance", "Put servers or sites into maintenance"
    ),
    "switchover": CommandHelpEntry(
        "undo", "tiercast_cli.programs.switchover:switchover", "Make a standby the active instance of its group"
    ),
    "server": CommandHelpEntry("server", "", "Set up, run, join and remove servers"),
    "bundle": CommandHelpEntry(
        "server", "tiercast_cli.servers.bundle:bundle", "Update an offline site by carrying a file to it"
    ),
    "token": CommandHelpEntry(
        "server", "tiercast_cli.servers.join_tokens:token", "Create, list and revoke join tokens"
    ),
    "backup": CommandHelpEntry(
        "server", "tiercast_cli.releases.backup:backup", "Create and verify backups of the whole system"
    ),
    "recovery": CommandHelpEntry(
        "server",
        "tiercast_cli.releases.recovery:recovery",
        "Adopt or overwrite a site's newer revision after a restore",
    ),
    "store": CommandHelpEntry("server", "", "Check, back up and recover the coordinator's store"),
    "upgrade": CommandHelpEntry(
        "server", "tiercast_cli.releases.upgrade:upgrade", "Upgrade Tiercast itself on all servers"
    ),
    "notify": CommandHelpEntry("server", "tiercast_cli.status.notify:notify", "Test the receivers of notifications"),
    "check-downgrade": CommandHelpEntry(
        "server", "tiercast_cli.releases.check_downgrade:check_downgrade", "List what stands in the way of a downgrade"
    ),
    "login": CommandHelpEntry(
        "people", "tiercast_cli.accounts.login:login", "Log in and store the token in the current context"
    ),
    "logout": CommandHelpEntry("people", "tiercast_cli.accounts.login:logout", "Revoke the current context's token"),
    "whoami": CommandHelpEntry(
        "people", "tiercast_cli.accounts.context:whoami", "Show the account that you are logged in as"
    ),
    "context": CommandHelpEntry(
        "people", "tiercast_cli.accounts.context:context", "Choose which system the commands connect to"
    ),
    "admin": CommandHelpEntry("people", "tiercast_cli.accounts.admin:admin", "Manage accounts and API tokens"),
    "sso": CommandHelpEntry("people", "tiercast_cli.accounts.sso:sso", "Configure single sign-on with OpenID Connect"),
    "secret": CommandHelpEntry("people", "tiercast_cli.secrets.secret:secret", "Set, rotate, list and remove secrets"),
    "domains": CommandHelpEntry("people", "tiercast_cli.accounts.domains:domains", "List, export and import domains"),
    "demo": CommandHelpEntry("try", "", "Run a demonstration with two sites on this machine"),
    "bench": CommandHelpEntry("try", "", "Run benchmarks against other systems"),
    "version": CommandHelpEntry("try", "tiercast_cli.about:version", "Print the version"),
    "completion": CommandHelpEntry(
        "try", "tiercast_cli.about:completion", "Print a completion script for bash, zsh or fish"
    ),
}
FIRST_RELEASE = frozenset({
    "admin", "apply", "audit", "bench", "completion", "context", "demo", "describe", "diff", "domains", "events", "fmt",
    "history", "kv", "login", "logout", "nodes", "plan", "roles", "rollback", "schema", "server", "servers", "show",
    "sites", "status", "store", "token", "upload", "validate", "version", "watch", "whoami",
})  # fmt: skip
"""The commands that have always been built in. Another package can replace any other command."""
COMMON = frozenset({
    "status", "describe", "logs", "events", "plan", "apply", "rollback", "artifact", "restart", "jobs", "run", "exec",
    "web", "sites", "servers", "history", "example", "rollout", "switchover", "server", "backup", "upgrade", "login",
    "secret", "kv", "demo", "dev",
})  # fmt: skip
"""The commands that `tiercast --help` lists, besides those of other packages. `--help-all` lists every command."""
ALIASES = {"unfreeze": "thaw", "user": "admin", "join-token": "token"}
SECTIONS = {
    "keys": "Start a server and use keys",
    "daily": "Daily commands",
    "look": "Inspect the system",
    "document": "Write the configuration",
    "undo": "Control changes",
    "server": "Manage servers",
    "people": "Manage access",
    "try": "Other commands",
    "more": "Commands from other packages",
}
"""The headings of `tiercast --help`, in order."""
_MAY_WRITE_TO_SERVER = frozenset({"server", "store", "domains", "login", "logout", "context"})
"""The last three commands write the contexts file, which a container keeps in the server's directory."""
_WITHOUT_HAND_OVER = (("server", "run"), ("server", "status"))
_NO_SPACE = "free some space on that disk, or write to another disk"
_NO_PERMISSION = "run the command as a user who has access, or choose another path"
_HINTS_BY_ERRNO = {
    errno.ENOSPC: _NO_SPACE,
    errno.EDQUOT: _NO_SPACE,
    errno.EACCES: _NO_PERMISSION,
    errno.EPERM: _NO_PERMISSION,
    errno.EROFS: "choose a path on a writable file system",
}
_TRACE_HINT = f"set {TRACE}=1 to see a stack trace"


class Commands(click.Group):
    """The root group, which imports a command's module only when that command is used."""

    def list_commands(self, context: click.Context) -> list[str]:  # noqa: ARG002 click's own signature
        return _names()

    def get_command(self, context: click.Context, name: str) -> click.Command | None:  # noqa: ARG002 click's own signature
        if (own := _user_entry_point(name)) is not None:
            return load_plugin(name, (own,))
        name = name.removeprefix(own_packages.PREFIX)
        listed = COMMANDS.get(ALIASES.get(name, name))
        if listed is None or not listed.place:
            return load_plugin(name, filter(own_packages.is_builtin, _entry_points()))
        module, _, attribute = listed.place.partition(":")
        command = getattr(importlib.import_module(module), attribute)
        assert isinstance(command, click.Command)
        return command

    def resolve_command(
        self, context: click.Context, arguments: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = arguments[0]
        if (name in COMMANDS or name in ALIASES) and not context.resilient_parsing and (own := _user_entry_point(name)):
            session.current().message(own_packages.warning("tiercast", own))
        try:
            return super().resolve_command(context, arguments)
        except click.NoSuchCommand:
            raise click.NoSuchCommand(arguments[0], possibilities=[*_names(), *ALIASES], ctx=context) from None

    def invoke(self, context: click.Context) -> object:
        try:
            return super().invoke(context)
        except BrokenPipeError:  # only from stdout: network code raises its own errors
            streams.redirect_stdout_to_null()
            raise click.exceptions.Exit(exits.Exit.NOBODY_READS) from None

    def format_commands(self, context: click.Context, formatter: click.HelpFormatter) -> None:
        names = _names()
        entries = {name: _help_entry(name, is_own=own_packages.PREFIX + name in names) for name in names}
        if not short_help.is_full_help_requested(context):
            entries = {name: entry for name, entry in entries.items() if name in COMMON or entry[0] == "more"}
        for section, heading in SECTIONS.items():
            rows = [(name, summary) for name, (listed_in, summary) in entries.items() if listed_in == section]
            if rows:
                with formatter.section(heading):
                    formatter.write_dl(rows)


def _user_entry_point(name: str) -> metadata.EntryPoint | None:
    """Return the command that the user's own package provides under this name, if it may have that name."""
    return None if name in FIRST_RELEASE else own_packages.find(_entry_points(), name, builtin=False)


def _names() -> list[str]:
    """Return the names of all commands: first those in `COMMANDS`, in order, and then those that other packages
    add.
    """
    points = list(_entry_points())
    entry_points = {entry.name for entry in points}
    own = [name for name, listed in COMMANDS.items() if listed.place or name in entry_points]
    hidden = {entry.name for entry in points if not own_packages.is_builtin(entry)} - FIRST_RELEASE
    own = [own_packages.PREFIX + name if name in hidden else name for name in own]
    return own + sorted(hidden)


def _help_entry(name: str, *, is_own: bool) -> tuple[str, str]:
    """Return the section and the summary of a command in `tiercast --help`."""
    name = name.removeprefix(own_packages.PREFIX)
    if is_own or name not in COMMANDS:
        return "more", ""
    aliases = "".join(f" (alias: {alias})" for alias, command in ALIASES.items() if command == name)
    return COMMANDS[name].section, COMMANDS[name].summary + aliases


def _entry_points() -> Iterable[metadata.EntryPoint]:
    return metadata.entry_points(group=ENTRY_POINTS)


def load_plugin(name: str, entry_points: Iterable[metadata.EntryPoint]) -> click.Command | None:
    """Load the command that another package provides under this name, or return None if no package does. Raises
    `UsageError` if the command's entry point cannot be imported.
    """
    entry = next((entry_point for entry_point in entry_points if entry_point.name == name), None)
    if entry is None:
        return None
    own_packages.prepare_for(entry.module)
    try:
        command = entry.load()
    except ImportError as error:
        raise errors.UsageError(
            f"the command {name!r} cannot be loaded: {redaction.reason(error)}",
            hint=f"reinstall the package that provides {entry.value}",
        ) from error
    assert isinstance(command, click.Command)
    return command


def _print_version(context: click.Context, _parameter: click.Parameter, wanted: bool) -> None:
    if wanted:
        command = root.get_command(context, "version")
        assert command is not None
        context.exit(command.main([], prog_name="tiercast version", standalone_mode=False, obj=context.obj))


@click.group(
    cls=Commands,
    name="tiercast",
    context_settings={"help_option_names": ["-h", "--help"]},
    params=[short_help.help_all_option("commands")],
    epilog="Run `tiercast --help-all` for all commands.",
)
@click.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help="Print the version and exit.",
)
def root() -> None:
    """Coordinate programs with settings, keys, watches and locks, and apply one configuration document to every site,
    server and program.

    Run `tiercast COMMAND --help` for the options of a command.
    """


def main() -> NoReturn:
    """Run the command in `sys.argv`, and exit with its exit code. The entry point in the module `start` calls this
    function.
    """
    streams.repair()
    console = session.here()
    if "_TIERCAST_COMPLETE" in console.environment:
        file_completion.register()
    sys.exit(run(sys.argv[1:], console))


def run(arguments: Sequence[str], console: session.Session) -> int:
    """Run one command and return its exit code."""
    try:
        console.arguments = arguments
        with _keeping_owner(arguments, console):
            returned = root.main(list(arguments), prog_name="tiercast", standalone_mode=False, obj=console)
    except Exception as error:  # noqa: BLE001 every failure must end with a message and an exit code
        return _report_failure(console, error, arguments)
    return int(returned) if isinstance(returned, int) else exits.Exit.OK


def _keeping_owner(arguments: Sequence[str], console: session.Session) -> contextlib.AbstractContextManager[None]:
    """Return the context in which a command of root may write to a server's directory. A server that root runs keeps
    its files, because its workers outlive the command.
    """
    words = tuple(arguments[:2])
    if os.geteuid() != 0 or not _MAY_WRITE_TO_SERVER.intersection(words[:1]) or words in _WITHOUT_HAND_OVER:
        return contextlib.nullcontext()

    directory = usage_hints.given_directory(arguments) or settings.variable(console.environment, "TIERCAST_DIR")
    return ownership.kept(pathlib.Path(directory or settings.Settings().dir), is_new=words == ("server", "restore"))


def report(failure: Exception | KeyboardInterrupt) -> int:
    """Report the failure of a command that has continued outside `run`, as the server agent does, and return the exit
    code.
    """
    streams.repair()
    error = click.Abort() if isinstance(failure, KeyboardInterrupt) else failure
    return _report_failure(session.here(), error, sys.argv[1:])


def _report_failure(console: session.Session, error: Exception, arguments: Sequence[str]) -> int:
    match error:
        case click.Abort():
            console.message("interrupted")
            return exits.Exit.INTERRUPTED
        case click.ClickException():
            return _report_usage_error(console, error, arguments)
        case errors.TiercastError():
            return _report_tiercast_error(console, error, arguments)
        case OSError():
            return _report_os_error(console, error)
        case UnicodeEncodeError(reason="surrogates not allowed"):  # Python's encoding of bytes that are not UTF-8
            hint = "check your terminal's encoding with `locale`"
            return _report_tiercast_error(
                console, errors.UsageError("an argument of this command is not valid UTF-8", hint=hint)
            )
        case ExceptionGroup() if (
            isinstance(first := _first_leaf_exception(error), OSError) and error.split(OSError)[1] is None
        ):
            return _report_os_error(console, first)  # from a server's tasks, for example after a disk failure
        case _:
            return _report_bug(console, error)


def _first_leaf_exception(several: BaseExceptionGroup[Exception]) -> Exception:
    first = several.exceptions[0]
    return _first_leaf_exception(first) if isinstance(first, BaseExceptionGroup) else first


def _report_bug(console: session.Session, bug: Exception) -> int:
    """Report the type of an unexpected exception and where it was raised. The exception's text is never printed,
    because it may contain a token.
    """
    console.message(f"error: an unexpected error occurred: {redaction.summary(bug)}")
    console.message(redaction.format_safe_traceback(bug) if TRACE in console.environment else f"  hint: {_TRACE_HINT}")
    return exits.Exit.UNEXPECTED


def _report_usage_error(console: session.Session, error: click.ClickException, arguments: Sequence[str]) -> int:
    if isinstance(error, click.exceptions.NoArgsIsHelpError):
        console.message(error.format_message())
        return exits.Exit.USAGE

    message, hint = usage_errors.explain(error, root, arguments)
    console.message(f"error: {message}")
    console.message(f"  hint: {hint}")
    return exits.Exit.USAGE


def _report_os_error(console: session.Session, error: OSError) -> int:
    """Print an `OSError` from a file or a standard stream with a hint, and return the exit code."""
    streams.finish_output()
    console.message(f"error: {error.filename or 'input or output'}: {redaction.reason(error)}")
    if TRACE in console.environment:
        console.message(redaction.format_safe_traceback(error))
    else:
        console.message(f"  hint: {_HINTS_BY_ERRNO.get(error.errno or 0, _TRACE_HINT)}")
    return exits.Exit.NOT_ALLOWED if isinstance(error, PermissionError) else exits.Exit.UNEXPECTED


def _report_tiercast_error(console: session.Session, error: errors.TiercastError, arguments: Sequence[str] = ()) -> int:
    if error.code in {"invalid", "refused"} and isinstance(error, findings.InvalidError):
        console.message(findings.lines(error.findings, error.texts))
        console.message(error.message)
        return exits.of_code(error.code)
    console.message(f"error: {error.message}")
    if error.hint:
        hint = usage_hints.add_dir_option(error.hint, arguments)
        if isinstance(error, api_client.ProblemError) and error.problem.code in {"conflict", "refused", "not_found"}:
            hint = token_rights.annotate_hint(console, hint)
        console.message(f"  hint: {hint}")
    if isinstance(error, api_client.ProblemError) and error.problem.code == "internal":
        console.message(f"  request: {error.problem.request_id}")
    return exits.of_code(api_client.code_of(error))
