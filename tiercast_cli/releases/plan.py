"""`tiercast plan`: shows the changes that a document would make, as computed by the coordinator or offline."""

import shlex
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import base
from tiercast.connection import api_client
from tiercast_cli.console import exits, options, session, sources
from tiercast_cli.console.output import findings, plan_text, printing
from tiercast_cli.releases import plan_file, plan_offline, rollout_options


@click.command(
    epilog=options.examples(
        "tiercast plan system.yaml --out change.plan",
        "tiercast plan d-7f3a --full",
        "tiercast plan system.yaml --by site --stages label:ring=pilot,rest",
        "tiercast plan new.yaml --offline old.yaml",
    )
)
@click.argument("source", nargs=-1, metavar="FILES... or ID")
@click.option("--detailed-exitcode", is_flag=True, help="Exit with code 2 if there are changes.")
@click.option(
    "--out",
    default="",
    metavar="PLAN",
    help="Write the plan to a file; `tiercast apply PLAN` makes exactly these changes.",
)
@click.option("--full", is_flag=True, help="List all changes instead of shortening long lists.")
@click.option(
    "--offline",
    multiple=True,
    metavar="FILE",
    help="Compare with this document without contacting a server (repeatable).",
)
@options.application("Take only this application's section from the document.")
@rollout_options.given
@options.system
@printing.output_option("table", "json", "yaml")
def plan(source: tuple[str, ...], offline: tuple[str, ...], out: str, **given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Show what applying a document would change, and whether the rules allow it.

    FILES are one or more files, a directory, or - for standard input. ID is a draft (d-7f3a) or a revision (42).
    """
    console = session.current()
    rollout = rollout_options.pop_request_fields(given)
    wanted = msgspec.convert(given, _PrintOptions)
    application = rollout.get("application", "")
    if offline:
        if rollout.keys() - {"application"} and not rollout.get("stages_default"):
            raise errors.UsageError("an offline plan cannot use rollout options", hint="omit --offline")
        if out:
            raise errors.UsageError(
                "an offline plan cannot be saved for `tiercast apply`", hint="omit --offline or --out"
            )
        return _plan_offline_files(console, source, offline, wanted, application)
    document_source = sources.from_arguments(source)
    client = console.client()
    rollout = rollout_options.with_implied_application(client, rollout, "operator")
    application = rollout.get("application", "")
    answer = request_plan(client, document_source, {"full": wanted.full, **rollout})
    planned = answer.as_(base.Planned)
    if not printing.print_structured(console, wanted.form, answer.body):
        plan_text.print_plan(
            console,
            planned.text,
            planned.left_out,
            "" if wanted.full else full_plan_command(source, application),
        )
    if planned.findings:
        console.message(findings.lines(planned.findings, document_source.texts))
    plan_text.suggest_isolated_change(console, planned.forecast)
    if out:
        plan_file.write(out, plan_file.from_plan(planned, document_source, rollout_options.for_plan_file(rollout)))
    if planned.steps or planned.verdict not in {"unchanged", "refused"}:
        line = f"{shlex.join(source)} --if-revision {planned.base.revision}{rollout_options.to_command_line(rollout)}"
        console.message(f"apply: tiercast apply {shlex.quote(out) if out else line}")
    return _exit_of(plan_file.verdict(planned), wanted.detailed_exitcode)


def request_plan(client: api_client.Client, named: sources.DocumentRef, fields: dict[str, Any]) -> api_client.Answer:
    body = msgspec.json.encode({"source": named, **fields})
    ask = api_client.Ask(
        method="POST", path=f"{api_client.CFG}/plan", body=body, headers={"Content-Type": api_client.JSON}
    )
    return send_document(client, ask, named)


def full_plan_command(source: tuple[str, ...], application: str = "") -> str:
    """Return the command that prints the complete plan."""
    return f"tiercast plan {shlex.join((*source, '--app', application) if application else source)} --full"


class _PrintOptions(msgspec.Struct, frozen=True, kw_only=True):
    """The options for printing a plan."""

    detailed_exitcode: bool
    full: bool
    form: str


def _exit_of(verdict: str, detailed: bool) -> int:
    if verdict == "refused":
        return exits.Exit.CONFLICT
    return exits.Exit.CHANGES if detailed and verdict != "unchanged" else exits.Exit.OK


def _plan_offline_files(
    console: session.Session,
    source: tuple[str, ...],
    base: tuple[str, ...],
    wanted: _PrintOptions,
    application: str,
) -> int:
    again = " ".join((full_plan_command(source, application), *(f"--offline {shlex.quote(word)}" for word in base)))
    verdict = plan_offline.show(console, (base, source), wanted.form, "" if wanted.full else again, application)
    return _exit_of(verdict, wanted.detailed_exitcode)


def send_document(client: api_client.Client, ask: api_client.Ask, named: sources.DocumentRef) -> api_client.Answer:
    """Send a request that contains a document. If the coordinator rejects the document, raise an error that quotes
    the offending source lines.
    """
    try:
        return client.call(ask)
    except api_client.ProblemError as error:
        if error.problem.errors:
            kind = findings.ForbiddenError if error.problem.code == "refused" else findings.InvalidError
            raise kind(error.problem.errors, named.texts) from None
        raise
