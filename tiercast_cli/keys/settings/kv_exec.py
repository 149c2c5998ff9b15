"""Defines `tiercast kv exec`, which runs a program with a folder of keys as environment variables.

Invariant: whoever writes the keys cannot replace an inherited variable.
"""

import contextlib
import functools
import os
import pathlib
import signal
import sys
import threading
from collections.abc import Mapping, Sequence
from typing import Any, NoReturn

import click
import msgspec

from tiercast import errors, transport
from tiercast.api import kv
from tiercast.common import key_names, key_shapes, key_types, limits
from tiercast.connection import key_requests
from tiercast.connection.portable import runtimes
from tiercast.settings import deferred, reports, sources
from tiercast_cli.console import options, session
from tiercast_cli.keys import kv_programs, kv_published, terminal_signals, user_command
from tiercast_cli.keys.settings import (
    program_checks,
    program_metrics,
    program_runs,
    program_turns,
    program_values,
    ready_port,
    site_text,
)
from tiercast_core.settings import settings_variables

RETRY_S = 15.0  # as in the Python client
SCHEMAS_S = 2.0  # an apply has stored their types too, so they must not delay a start from the cache for long
STOP_DELAY_S = 10.0  # enough for a probe every 2 s, and for the update of a Service's endpoints

_restart_options = options.combine(
    click.option(
        "--restart",
        is_flag=True,
        help="Restart COMMAND when a variable changes, and return to the last good values if it fails within 60s.",
    ),
    click.option(
        "--ready",
        metavar="CHECK",
        help="Acknowledge new values only after this check has succeeded, and return to the last good values if the "
        "program does not become ready. The check is a URL, tcp:PORT or a command.",
    ),
    click.option(
        "--ready-timeout",
        type=options.Duration(),
        help="Give the program this long to become ready [default: 30s more than twice its longest start, or 5m if "
        "that is not known].",
    ),
    click.option(
        "--metrics",
        metavar="URL",
        help="Read the program's Prometheus metrics here, and reject values that make its requests fail or slow down.",
    ),
    click.option(
        "--stop-scope",
        type=click.Choice(("all", "main")),
        help="With main, signal a child process only after its parent has exited [default: all].",
    ),
    click.option(
        "--stop-timeout",
        type=options.Duration(),
        help=f"Kill the program this long after SIGTERM [default: {limits.STOP_TIMEOUT_S:g}s, only for a restart].",
    ),
    click.option(
        "--ready-file",
        metavar="FILE",
        type=click.Path(dir_okay=False, path_type=pathlib.Path),
        help="Create this file while the program is ready and no restart is coming, for a readiness probe to test.",
    ),
    click.option(
        "--ready-port",
        metavar="PORT",
        type=click.IntRange(1, 65535),
        help="Answer HTTP readiness probes on this port: 200 while the program is ready and no stop is coming, or 503.",
    ),
    click.option(
        "--stop-delay",
        type=options.Duration(),
        help="Before a restart and after SIGTERM, fail the readiness probe and wait this long, for a load balancer to "
        f"notice [default: {STOP_DELAY_S:g}s with --ready-port].",
    ),
    click.option("--spread", type=options.Duration(), help="Delay each restart by a random time up to this duration."),
    click.option(
        "--turns",
        metavar="NAME",
        help="Name the set of replicas that take turns to restart [default: those with the same account, folder and "
        "program].",
    ),
    click.option("--together", is_flag=True, default=None, help="Restart without waiting for a turn."),
)


@click.command(name="exec", cls=kv_programs.ProgramRequiredCommand)
@click.argument("prefix")
@_restart_options
@click.option(
    "--env-prefix", metavar="TEXT", help="Begin the names with this text, which may be empty, instead of PREFIX."
)
@click.option(
    "--keep-names",
    is_flag=True,
    help="Give each variable the name of its key as it is spelled, without PREFIX, as a .env file does.",
)
@click.option(
    "--separator",
    default="_",
    metavar="TEXT",
    help="Replace the slashes of a key with this text instead of _. With __, pydantic-settings and Dynaconf read "
    "nested settings.",
)
@click.option(
    "--env-json",
    metavar="NAME",
    help="Pass the whole folder as a JSON object in this one variable, such as SPRING_APPLICATION_JSON for Spring Boot "
    "or NODE_CONFIG for node-config. Lists and the spelling of names then arrive unchanged.",
)
@click.option(
    "--secrets",
    metavar="PREFIX",
    help="Pass all secrets in this folder, as if they were keys. Those that `kv apply` has stored need no option.",
)
@click.option("--allow-empty", is_flag=True, help="With --secrets, accept a folder without keys.")
@click.option(
    "--cache",
    metavar="FILE",
    type=click.Path(dir_okay=False, path_type=pathlib.Path),
    help="Save the keys in this file, and start from it during an outage.",
)
@click.option(
    "--secret-cache",
    metavar="FILE",
    type=click.Path(dir_okay=False, path_type=pathlib.Path),
    help="Also save the secrets for a start during an outage, in this private but unencrypted file.",
)
@kv_published.base_option
@kv_published.local_options
@options.system
def exec_(prefix: str, cache: pathlib.Path | None, secrets: str | None, socket: str | None, **given: Any) -> int:  # noqa: ANN401 click's values
    """Run COMMAND on this machine, with the keys in a folder as environment variables.

    The key shop/db/port becomes SHOP_DB_PORT. An inherited variable is never replaced. If the folder is empty or a key
    cannot be a variable, the exit code is 3, and otherwise that of COMMAND. To run a command on servers, use
    `tiercast exec`.
    """
    console, words = session.current(), kv_programs.program()
    variables = _choose_converter(prefix, *map(given.pop, ("env_json", "env_prefix", "separator", "keep_names")))
    secret_cache, allow_empty, wants_base = map(given.pop, ("secret_cache", "allow_empty", "base"))
    restarts = _read_restart_options(given)
    if allow_empty and secrets is None:
        raise errors.UsageError("--allow-empty requires --secrets")
    if given["turns"] and socket is not None:
        hint = "omit --local, or run the program as a role with `settings`"
        raise errors.UsageError("--turns cannot be used with --local, because the coordinator grants turns", hint=hint)
    source: sources.Source
    turns: program_turns.Turns[Any] | None = None
    if socket is None:
        api = transport.create(console.system(), RETRY_S)
        source = sources.Store(lambda: api, prefix, secrets, secret_cache, allow_empty=allow_empty)
        source.starts_empty = secrets is not None and source.prefix == key_names.absolute(f"{secrets.rstrip('/')}/")
        source.wants_base, source.on_overrides = wants_base, functools.partial(_note_base, console, source.prefix)
        if isinstance(variables, settings_variables.JsonVariable):
            source.implied_markers = key_types.imply_markers(source.prefix, _read_shapes(console, source.prefix))
        if restarts is not None and not given["together"]:
            turns = program_turns.Turns(console, api, given["turns"] or "", words)
            source.send_report = turns.send
    elif secrets is None and secret_cache is None:
        source = sources.Published(socket, prefix, words[0])
    else:
        hint = "omit --local, or let a role give the program its secrets"
        option = "--secret-cache" if secrets is None else "--secrets"
        raise errors.UsageError(f"{option} cannot be used with --local, because secrets are not published", hint=hint)
    if restarts is None:
        _run_once(source, variables, cache, words)
    settings = deferred.DeferredSettings(source, variables, cache, pathlib.Path(words[0]).name)
    with kv_programs.printing_client_log(console, "warning: "), settings:
        runtimes.run(settings.begin(runtimes.BLOCKING))
        runner = program_runs.Runner(console, words, settings, variables, restarts, turns)
        code = runner.run()
    if runner.has_failed:  # `--wait` could succeed if that report were lost, so it gets more time than others
        is_sent = threading.Event()
        reports.after_last_reports(source, is_sent.set)
        is_sent.wait()
    return code


def _note_base(console: session.Session, folder: str, overriding_sites: int) -> None:
    console.message(site_text.describe_use(overriding_sites, folder))


def _run_once(
    source: sources.Source, variables: settings_variables.Converter, cache: pathlib.Path | None, words: Sequence[str]
) -> NoReturn:
    console, source.send_report = session.current(), None
    settings = deferred.OneOffSettings(source, source, variables, cache, pathlib.Path(words[0]).name)
    with kv_programs.printing_client_log(console, "warning: "), settings:
        runtimes.run(settings.begin(runtimes.BLOCKING))
    program_runs.warn_of_overrides(console, settings.current)
    _replace_process(words, program_values.build_environment(console, settings.current))


def _choose_converter(
    prefix: str, json_name: str | None, env_prefix: str | None, separator: str, keeps_names: bool
) -> settings_variables.Converter:
    if json_name is None:
        return settings_variables.choose_names(prefix, env_prefix, separator, keeps_names=keeps_names)
    if env_prefix is not None or separator != "_" or keeps_names:
        raise errors.UsageError("--env-json cannot be used with --env-prefix, --separator or --keep-names")
    converter = settings_variables.JsonVariable(json_name)
    if json_name in session.current().environment:
        hint = "unset the variable, and move its settings into the folder"
        raise errors.UsageError(f"{json_name} is already set, so the program would get none of the keys", hint=hint)
    return converter


def _read_shapes(console: session.Session, folder: str) -> list[tuple[str, key_shapes.Shape]]:
    """Return the schemas of a folder with their prefixes, or none during an outage."""
    ask = msgspec.structs.replace(key_requests.get("schemas", {"key": folder}, patient=False), limit_s=SCHEMAS_S)
    with contextlib.suppress(errors.TiercastError):
        found = console.client().call(ask).as_(kv.FolderSchemas).schemas
        return [(one.prefix, key_shapes.Shape(msgspec.json.decode(one.text))) for one in found]
    return []


def _read_restart_options(given: dict[str, Any]) -> program_runs.Options | None:
    """Return None without --restart."""
    if not given.pop("restart"):
        if unused := next((name for name, value in given.items() if value is not None), ""):
            raise errors.UsageError(f"--{unused.replace('_', '-')} requires --restart")
        return None
    search_path = session.current().environment.get("PATH")
    ready = None if given["ready"] is None else program_checks.parse_option(given["ready"], search_path)
    if (timeout_s := given["ready_timeout"]) is not None and not ready:
        raise errors.UsageError("--ready-timeout requires --ready")
    if timeout_s is not None and timeout_s < (least_s := 2 * program_runs.STARTUP_S):
        raise errors.UsageError(f"--ready-timeout is too short: {timeout_s:g}s (minimum {least_s:g}s)")
    if given["turns"] is not None:
        _check_turns(given["turns"], is_together=bool(given["together"]))
    if (ready_file := given["ready_file"]) is not None and not os.access(ready_file.parent, os.W_OK | os.X_OK):
        raise errors.UsageError(f"--ready-file cannot be created: {ready_file.parent} is not a writable directory")
    port, delay_s, check_words = given["ready_port"], given["stop_delay"], ready.words if ready else ()
    if port is not None and ready and ready.address and ready.address.port == port:
        hint = "give --ready the program's own port, and --ready-port a free one"
        raise errors.UsageError(f"--ready and --ready-port must not both use the port {port}", hint=hint)
    return program_runs.Options(
        ready=ready,
        ready_timeout_s=timeout_s,
        stops_main_only=given["stop_scope"] == "main",
        stop_timeout_s=given["stop_timeout"],
        spread_s=given["spread"] or 0.0,
        stop_delay_s=STOP_DELAY_S if delay_s is None and port is not None else delay_s or 0.0,
        ready_file=ready_file,
        metrics=None if given["metrics"] is None else program_metrics.parse_option(given["metrics"], check_words),
        readiness=None if port is None else click.get_current_context().with_resource(ready_port.serving(port)),
    )


def _check_turns(name: str, *, is_together: bool) -> None:
    if is_together:
        raise errors.UsageError("--turns cannot be used with --together")
    if not (0 < len(name) <= limits.NAME_CHARACTERS and name.isprintable()) or name.startswith("-"):
        rule = f"1 to {limits.NAME_CHARACTERS} printable characters, and must not begin with a hyphen"
        raise errors.UsageError(f"the name in --turns must have {rule}", hint="name the service, as in --turns shop")


def _replace_process(words: Sequence[str], environment: Mapping[str, str]) -> NoReturn:
    """Become the program, so that it receives every signal itself."""
    sys.stderr.flush()
    for number in (signal.SIGPIPE, signal.SIGXFSZ):  # Python ignores them, and the program would inherit that
        signal.signal(number, signal.SIG_DFL)
    terminal_signals.unblock()
    try:
        os.execvpe(words[0], list(words), environment)  # noqa: S606 the user's own command
    except (OSError, ValueError) as error:
        raise user_command.start_error(words, error) from error
