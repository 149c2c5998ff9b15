"""Defines `tiercast secret`. The value of a secret is never taken from a command-line argument or an environment
variable.
"""

import codecs
import collections
import pathlib
import re
import secrets as randomness
import shlex
import string
import urllib.parse
from collections.abc import Sequence
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import base, forecast, forecast_text, secrets
from tiercast.common import limits, redaction, wording
from tiercast.connection import api_client
from tiercast_cli.console import (
    command_group,
    completion,
    exits,
    options,
    password_prompt,
    rollout_wait,
    session,
    sources,
)
from tiercast_cli.console.output import printing
from tiercast_cli.releases import change, review, rollout_options
from tiercast_cli.secrets import secret_wait

SECRETS = "/api/admin/v1/secrets"
GENERATED_CHARACTERS = limits.SECRET_GENERATED_CHARACTERS
NAMED_PROGRAMS = 10
_FOLLOWING = "a running program reads a new value within 30 seconds after the value has become current"
_PROGRAMS = "programs"
_REMOVAL = "without the secret, a program may fail to start, or start with a default value"
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f]")
_PREFIX = click.argument("prefix", default="", shell_complete=completion.secrets)
_change_options = options.combine(
    click.option(
        "--wait",
        "level",
        type=click.Choice((*map(str, rollout_wait.Level), _PROGRAMS)),
        default="reachable",
        show_default=True,
        is_flag=False,
        flag_value=_PROGRAMS,
        help="Choose which servers must be ready before the command exits. Every level but `none` also waits for the "
        "programs that read the secret as a setting. `programs`, or no value, means `reachable`.",
    ),
    click.option("--no-wait", is_flag=True, help="Exit as soon as the value is stored, as with `--wait none`."),
    options.timeout,
    options.message,
    options.yes,
    options.dry_run,
    options.system,
)


@click.group(cls=command_group.Group)
def secret() -> None:
    """Set, rotate, list and remove secrets.

    A role lists the secrets that it needs in its `secrets` parameter. A server receives the value of a secret only
    if it runs a role that lists the secret.
    """


@secret.command(
    epilog=options.examples(
        "tiercast secret put db/b001",
        "tiercast secret put db/b001 --generate",
        "tiercast secret put tls/key --from-file shop.key --stages 1,10%,rest",
    )
)
@click.argument("name", shell_complete=completion.secrets)
@click.argument("misplaced", nargs=-1, metavar="")
@click.option("--from-file", "file", default=None, metavar="FILE", help="Read the value from a file, byte for byte.")
@click.option("--generate", is_flag=True, help=f"Generate a value of {GENERATED_CHARACTERS} random letters and digits.")
@rollout_options.given
@_change_options
@printing.output_option("table", "json", "yaml")
def put(
    name: str,
    misplaced: tuple[str, ...],
    file: str | None,
    *,
    generate: bool,
    **option_values: Any,  # noqa: ANN401 click's options, each typed where it is declared
) -> int:
    """Create a secret, or change its value and roll the new value out to the roles that use the secret.

    By default, the command prompts for the value, or reads it from standard input if there is no terminal. If
    standard input is a single line of text, the line ending and a byte order mark are removed. Multi-line or binary
    input is stored byte for byte. With --from-file, the value is always stored byte for byte, and the file name `-`
    means standard input.
    """
    console = session.current()
    if misplaced or "=" in name:
        raise errors.UsageError(
            "the value of a secret must not be an argument, because other users can see arguments and the shell saves "
            "them in its history",
            hint="type the value at the prompt, pipe it to standard input, or use --from-file",
        )
    if generate and file is not None:
        raise errors.UsageError("--generate and --from-file cannot be used together")
    rollout = rollout_options.pop_request_fields(option_values)
    choice, awaits_programs = _read_choice(option_values)
    client = console.client()
    value = _generate_value() if generate else _read(console, name, file)
    request = {"name": name, "value": value, "message": choice.message, "dry_run": choice.dry_run, **rollout}
    sender = change.ChangeSubmitter(console, client, msgspec.structs.replace(choice, yes=False), change.SINCE)
    sender.undo = f"tiercast secret put {shlex.quote(name)} --urgent" if rollout.get("urgent") else change.ABORT
    answer = sender.send(SECRETS, request, sources.DocumentRef())
    stored = answer.as_(secrets.Stored)
    verb = "already has this value as" if stored.unchanged else "would get" if choice.dry_run else "now has"
    is_used = stored.applied or (stored.programs and stored.programs.uses)
    console.message(f"{name} {verb} version {stored.version}" + ("" if is_used else "; no role uses it yet"))
    if not stored.unchanged or (stored.programs and any(use.state != "current" for use in stored.programs.uses)):
        _name_programs(console, stored.programs, _FOLLOWING)
    deadline = console.clock.monotonic() + choice.timeout
    code = _wait_for_rollout(console, sender, answer, stored.applied, choice)
    if code or not awaits_programs or not (stored.unchanged or secret_wait.may_have_programs(stored.programs)):
        return code
    return secret_wait.await_programs(console, {name: stored.version}, stored.programs, deadline)


@secret.command(
    epilog=options.examples(
        "tiercast secret rotate 'db/*' --dry-run",
        "tiercast secret rotate 'db/*' --by site --stages 1,10%,rest",
    )
)
@click.argument("patterns", nargs=-1, required=True, metavar="PATTERN...", shell_complete=completion.secrets)
@rollout_options.given
@_change_options
@printing.output_option("table", "json", "yaml")
def rotate(patterns: tuple[str, ...], **option_values: Any) -> int:  # noqa: ANN401 as in `put`
    """Give each matching secret a new random password, and roll all of them out as one revision.

    A PATTERN is the name of a secret or a shell pattern. On a terminal, the command lists the secrets and asks for
    confirmation.
    """
    console, rollout = session.current(), rollout_options.pop_request_fields(option_values)
    choice, awaits_programs = _read_choice(option_values)
    request = {"patterns": patterns, "message": choice.message, "dry_run": choice.dry_run, **rollout}
    if is_reviewed := console.terminal and not (choice.yes or choice.dry_run):
        preview = _post(console, "rotate", {**request, "dry_run": True}).as_(secrets.Rotated)
        predicted = None if preview.applied is None else preview.applied.forecast
        _print_forecast(console, predicted)
        _name_programs(console, preview.programs, _FOLLOWING)
        if not review.confirm_action(console, f"rotate {_format_names(preview.secrets)}", predicted):
            return exits.Exit.OK
    sender = change.ChangeSubmitter(console, console.client(), msgspec.structs.replace(choice, yes=False), change.SINCE)
    sender.undo = "tiercast secret put NAME --urgent" if rollout.get("urgent") else change.ABORT
    answer = sender.send(f"{SECRETS}/rotate", request, sources.DocumentRef())
    rotated = answer.as_(secrets.Rotated)
    console.message(f"{'would rotate' if choice.dry_run else 'new values for'} {_format_names(rotated.secrets)}")
    if unused := [row.name for row in rotated.secrets if not row.in_use]:
        console.message(f"no role uses {wording.listing(unused)}")
    if not is_reviewed:
        _name_programs(console, rotated.programs, _FOLLOWING)
    deadline = console.clock.monotonic() + choice.timeout
    code = _wait_for_rollout(console, sender, answer, rotated.applied, choice, is_reviewed=is_reviewed)
    if code or not awaits_programs or not secret_wait.may_have_programs(rotated.programs):
        return code
    versions = {row.name: row.version for row in rotated.secrets}
    return secret_wait.await_programs(console, versions, rotated.programs, deadline)


def _read_choice(option_values: dict[str, Any]) -> tuple[review.ChangeOptions, bool]:
    """Return the options for the servers, and whether the command then waits for programs."""
    values = {**option_values, "if_revision": None, "allow_removals": None}
    if values.pop("no_wait"):
        values["level"] = rollout_wait.Level.NONE
    elif values["level"] == _PROGRAMS:
        values["level"] = rollout_wait.Level.REACHABLE
    return msgspec.convert(values, review.ChangeOptions), values["level"] != "none" and not values["dry_run"]


def _name_programs(console: session.Session, programs: secrets.Programs | None, consequence: str) -> None:
    """Say which programs use the secrets that a command changes."""
    if programs is None:
        return
    for use in programs.uses[:NAMED_PROGRAMS]:
        verb = "may use" if use.state == "unknown" else "overrides" if use.is_overridden else "uses"
        console.message(f"the program {secret_wait.describe_use(use)} {verb} {use.name}")
    if rest := len(programs.uses[NAMED_PROGRAMS:]) + programs.omitted:
        console.message(f"`tiercast secret status` lists {wording.count(rest, 'further use')} by programs")
    if programs.uses:
        console.message(consequence)
    _warn_of_missing_programs(console, programs)


def _warn_of_missing_programs(console: session.Session, programs: secrets.Programs) -> None:
    if programs.collecting_s:
        console.message("warning: after a restart or failover, the coordinator does not know all programs yet")


def _format_names(rows: Sequence[secrets.NewVersion]) -> str:
    return f"{wording.count(len(rows), 'secret')} ({wording.listing(row.name for row in rows)})"


def _wait_for_rollout(
    console: session.Session,
    sender: change.ChangeSubmitter,
    answer: api_client.Answer,
    applied: base.Applied | None,
    choice: review.ChangeOptions,
    *,
    is_reviewed: bool = False,
) -> int:
    """Wait for the rollout of new values, if there is one, and return the exit code."""
    if applied is None:
        printing.print_structured(console, choice.form, answer.body)
        return exits.Exit.OK
    if not (is_reviewed or choice.dry_run):  # a dry run prints the whole plan
        _print_forecast(console, applied.forecast)
    try:
        return sender.follow(answer, applied)
    except api_client.ProblemError as problem:
        if api_client.code_of(problem) != errors.NotAllowedError.code:
            raise
        console.message("cannot wait for the rollout, because this token lacks the scope cfg:r")
        printing.print_structured(console, choice.form, answer.body)
        return exits.Exit.OK


def _print_forecast(console: session.Session, predicted: forecast.Forecast | None) -> None:
    if text := forecast_text.append_forecast("", predicted).strip():
        console.message(text)


def _generate_value() -> bytes:
    alphabet = string.ascii_letters + string.digits
    return "".join(randomness.choice(alphabet) for _ in range(GENERATED_CHARACTERS)).encode()


def _read(console: session.Session, name: str, file: str | None) -> bytes:
    """Read the value of a secret from a prompt, standard input or a file. Reading stops just past the size limit,
    and a larger value raises `TooLargeError`.
    """
    if file is None and console.terminal:
        return password_prompt.prompt_twice(console, f"value of {name}: ")
    read_limit = limits.SECRET_BYTES + len(codecs.BOM_UTF8 + b"\r\n") + 1
    if file is None or file == "-":
        value = console.stdin.read(read_limit)
    else:
        try:
            with pathlib.Path(file).open("rb") as stream:
                value = stream.read(read_limit)
        except OSError as problem:
            raise errors.UsageError(f"cannot read {file}: {redaction.reason(problem)}") from None
    line = _as_single_line(value)
    if line is not None and file is None:
        value = line
    elif kept := _describe_bom_and_newline(value, is_line=line is not None):
        remedy = "; to drop it, pipe the value to standard input without --from-file" * (line is not None)
        console.message(f"note: the value {kept}, which is kept as part of the secret{remedy}")
    if len(value) > limits.SECRET_BYTES:
        raise errors.TooLargeError(f"the value is too large (limit {limits.SECRET_BYTES // 2**20} MiB)")
    return value


def _as_single_line(data: bytes) -> bytes | None:
    """If the data is one line of UTF-8 text, return the line without its line ending and byte order mark. Otherwise,
    return None.
    """
    line = data.removeprefix(codecs.BOM_UTF8).removesuffix(b"\n").removesuffix(b"\r")
    try:
        return None if _CONTROL.search(line.decode()) else line
    except UnicodeDecodeError:
        return None


def _describe_bom_and_newline(data: bytes, *, is_line: bool) -> str:
    """Describe the byte order mark and the line ending of data that may be meant as one line. Return an empty string
    if there is nothing to report.

    Data that is not UTF-8 text may be a binary key whose last byte happens to be a line feed, so it is never changed.
    """
    marks = []
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        marks.append("starts with the byte order mark of UTF-16")
        data = data.decode("utf-16", errors="replace").encode()
    elif data.startswith(codecs.BOM_UTF8):
        marks.append("starts with a byte order mark")
    content = data.rstrip(b"\r\n")
    if content != data and (is_line or b"\n" not in content):
        marks.append("ends with a line break")
    return " and ".join(marks)


@secret.command(
    epilog=options.examples("tiercast secret get db/b001", "tiercast secret get tls/key --version 3 > old.key")
)
@click.argument("name", shell_complete=completion.secrets)
@click.option(
    "--version",
    type=click.IntRange(min=1),
    default=None,
    help="Print this version of the secret [default: the current version].",
)
@options.system
def get(name: str, version: int | None) -> int:
    """Print the value of a secret.

    Only an administrator can read the value of a secret, and the audit log records every read.
    """
    console = session.current()
    answer = _post(console, "reveal", {"name": name, "version": version or 0})
    console.data(answer.as_(secrets.Value).value, alone=True)
    return exits.Exit.OK


@secret.command(name="list", epilog=options.examples("tiercast secret list", "tiercast secret list db/"))
@_PREFIX
@options.system
@printing.output_option("table", "json", "yaml", "name")
def list_(prefix: str, form: str) -> int:
    """List secrets, without their values."""
    console = session.current()
    answer = _query(console, "", prefix)
    listed = answer.as_(secrets.Listing).secrets
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if not listed:
        console.message(
            f"no secret's name begins with {prefix}" if prefix else "there are no secrets that you may list"
        )
    elif form == "name":
        console.say("\n".join(row.name for row in listed))
    else:
        rows = [
            (
                row.name,
                str(row.version),
                str(row.roles),
                "lost" if row.lost else printing.format_time(row.created),
                row.author,
            )
            for row in listed
        ]
        console.say_coloured(printing.table(("NAME", "VERSION", "ROLES", "CREATED", "BY"), rows))
    return exits.Exit.OK


@secret.command(epilog=options.examples("tiercast secret status db/", "tiercast secret status db/b001 -o wide"))
@_PREFIX
@options.system
@printing.output_option("table", "wide", "json", "yaml")
def status(prefix: str, form: str) -> int:
    """Show which servers and programs use which version of each secret.

    With `-o wide`, the command prints one row for each role that uses a secret.
    """
    console = session.current()
    answer = _query(console, "/status", prefix)
    found = answer.as_(secrets.Status)
    uses, programs = found.uses, found.programs or secrets.Programs()
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if not (uses or programs.uses):
        console.message("no role uses a secret" + (f" whose name begins with {prefix}" if prefix else ""))
    elif uses and form == "wide":
        rows = [(use.name, str(use.version or "-"), _state(use), use.server, use.role, use.detail) for use in uses]
        console.say_coloured(printing.table(("NAME", "VERSION", "STATE", "SERVER", "ROLE", "DETAIL"), rows))
    elif uses:
        console.say_coloured(printing.table(("NAME", "VERSION", "STATE", "SERVERS"), _group_uses(uses)))
    if programs.uses:
        listed = [
            (
                use.name,
                str(use.version or "-"),
                "overridden" if use.is_overridden else use.state,
                secret_wait.describe_use(use),
            )
            for use in programs.uses
        ]
        console.say_coloured([""] * bool(uses) + printing.table(("NAME", "VERSION", "STATE", "PROGRAM"), listed))
    if programs.omitted:
        console.message(f"the list omits {wording.count(programs.omitted, 'use')} by programs; give a longer PREFIX")
    _warn_of_missing_programs(console, programs)
    return exits.Exit.OK


def _group_uses(uses: Sequence[secrets.Use]) -> list[tuple[str, ...]]:
    servers: dict[tuple[str, int, str], dict[str, None]] = collections.defaultdict(dict)
    for use in uses:
        servers[use.name, -use.version, _state(use)][use.server] = None
    return [
        (name, str(-version or "-"), state, wording.listing(group))
        for (name, version, state), group in sorted(servers.items())
    ]


def _state(use: secrets.Use) -> str:
    return use.state if use.online else f"{use.state}, offline"


@secret.command(name="rm", epilog=options.examples("tiercast secret rm db/b001"))
@click.argument("name", shell_complete=completion.secrets)
@options.yes
@options.system
def remove(name: str, *, yes: bool) -> int:
    """Delete a secret with all of its versions. A secret that a role uses cannot be deleted.

    The command names the running programs that use the secret through their settings.
    """
    console = session.current()
    if is_reviewed := console.terminal and not yes:
        _name_programs(console, _programs_using(console, name), _REMOVAL)
        if not console.confirmed(f"delete {name} permanently?"):
            console.message("nothing was changed")
            return exits.Exit.OK
    removed = _post(console, "remove", {"name": name}).as_(secrets.Removed)
    console.message(f"deleted {name} ({printing.count(removed.versions, 'version')})")
    if not is_reviewed:
        _name_programs(console, removed.programs, _REMOVAL)
    return exits.Exit.OK


def _programs_using(console: session.Session, name: str) -> secrets.Programs | None:
    """The uses of the name itself come before those of longer names, so none that is omitted matters."""
    programs = _query(console, "/status", name).as_(secrets.Status).programs
    return programs and secrets.Programs(
        tuple(one for one in programs.uses if one.name == name), 0, programs.collecting_s
    )


def _post(console: session.Session, action: str, request: dict[str, Any]) -> api_client.Answer:
    return console.post(f"{SECRETS}/{action}", request)


def _query(console: session.Session, path: str, prefix: str) -> api_client.Answer:
    query = urllib.parse.urlencode({"prefix": prefix})
    return console.client().call(api_client.Ask(path=f"{SECRETS}{path}?{query}"))
