"""Defines `tiercast upgrade`, which rolls out a release of Tiercast itself."""

import collections
import os
import pathlib
import re
import tempfile
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import artifacts, base, findings, upgrades
from tiercast.common import redaction, wording
from tiercast.connection import api_client
from tiercast_cli.console import artifact_transfer, command_group, exits, options, session, sources, yes_option
from tiercast_cli.console.output import condition_text, plan_text, printing
from tiercast_cli.releases import change, review, rollout, rollout_options
from tiercast_core.artifacts import archives, release
from tiercast_core.host import file_status

PATH = f"{api_client.CFG}/upgrade"
HEAD = ("SERVER", "STATE", "SITE", "VERSION", "OLD WORKERS", "DETAIL")


class _DefaultStartGroup(command_group.Group):
    default_command = "start"

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Insert the default subcommand, so that `upgrade FILE` means `upgrade start FILE`."""
        is_named = not args or args[0] in self.commands or args[0] in ctx.help_option_names
        return super().parse_args(ctx, args if is_named else [self.default_command, *args])


@click.group(
    cls=_DefaultStartGroup,
    epilog=options.examples(
        "tiercast upgrade tiercast-0.4.1.tar.zst --by site --stages 1,10%,rest",
        "tiercast upgrade status",
        "tiercast upgrade refresh",
        "tiercast upgrade rollback",
    ),
)
def upgrade() -> None:
    """Upgrade Tiercast itself on all servers, while their programs keep running.

    `tiercast upgrade FILE` is short for `tiercast upgrade start FILE`.
    """


# fmt: off
_SKIP_FROZEN = rollout_options.option("skip_frozen",
"Proceed although a site is frozen. That site follows after the thaw.")
_COMMON = options.combine(
    options.wait, options.timeout, options.message, options.yes, options.dry_run, options.system,
    printing.output_option("table", "json", "yaml"),
)
_ROLLOUT = options.combine(
    click.option("--stages", default="", metavar="1,10%,rest",
                 help="Proceed in these stages, and stop at the first failure. The coordinators always come last."),
    rollout_options.option("by"),
    rollout_options.option("stage_s"),
    rollout_options.option("window", "Switch each site only during this period, in the site's local time."),
    _SKIP_FROZEN, rollout_options.replace, _COMMON,
)
# fmt: on


class _Change(change.ChangeSubmitter):
    undo = "tiercast upgrade rollback"


def _send_upgrade_request(
    console: session.Session,
    client: api_client.Client,
    request: dict[str, Any],
    given: dict[str, Any],
    as_scheduled: str,
) -> int:
    """Send an upgrade or its rollback. `as_scheduled` is the version, if the request ignores the document's windows."""
    choice = _change_options(given)
    request |= {
        name: given[name]
        for name in ("by", "stage_s", "window", "skip_frozen", "replace", "message")
        if given.get(name) is not None
    }
    request["stages"] = [stage.strip() for stage in given["stages"].split(",")] if given.get("stages") else []
    sender = _Change(console, client, choice, "")
    if not (request.get("version") or request.get("rollback")):
        sender.undo = change.ABORT
    if not (choice.yes or choice.dry_run):
        planned = sender.send(PATH, request | {"dry_run": True}, sources.DocumentRef()).as_(base.Applied)
        plan_text.print_to_stderr(console, planned.plan_text, planned.left_out, "")
        sender.print_warnings(planned, planned.plan_text)
        early = planned.forecast and planned.forecast.early
        if early and not early.instead and as_scheduled:
            console.message(f"  hint: to follow the document's windows, run `tiercast upgrade {as_scheduled}`")
        action = "change the version of Tiercast on these servers"
        if request.get("refresh"):
            restart = "restart the programs of outdated worker processes"
            action = f"{action}, and then {restart}" if request.get("version") else restart
        if (early or not planned.unchanged) and not review.confirm_action(console, action, planned.forecast):
            return exits.Exit.OK
    answer = sender.send(PATH, request | {"dry_run": choice.dry_run}, sources.DocumentRef())
    return sender.follow(answer, answer.as_(base.Applied))


def _change_options(given: dict[str, Any]) -> review.ChangeOptions:
    return msgspec.convert(given | {"if_revision": None, "allow_removals": None}, review.ChangeOptions)


def _upload(console: session.Session, client: api_client.Client, path: pathlib.Path) -> tuple[str, api_client.Answer]:
    """Upload the release in an archive or a folder, and return its version and the coordinator's response."""
    try:
        with tempfile.TemporaryDirectory(prefix="tiercast-") as folder:
            scratch, bar = pathlib.Path(folder), artifact_transfer.Bar(console, "reading")
            source, description = (
                release.load_from_folder(path)
                if file_status.is_dir(path)
                else release.load_from_archive(archives.unpack(path, scratch, bar))
            )
            answer = artifact_transfer.upload(console, client, source, description.name, scratch / "pack")
    except OSError as error:
        raise errors.UsageError(f"cannot read {path}: {redaction.reason(error)}") from error
    except errors.TiercastError as error:
        if api_client.code_of(error) == errors.ConflictError.code:
            error.hint = "give the new build its own number, as in `make dist VERSION=0.4.1+2`"
        elif isinstance(error, archives.NotAnArchiveError):
            error.hint = f"copy the archive again, or {release.NOT_A_RELEASE}"
        raise
    return description.version, answer


@upgrade.command(
    epilog=options.examples(
        "tiercast upgrade tiercast-0.4.1.tar.zst --by site --stages 1,10%,rest --window 22:00-05:00",
        "tiercast upgrade 0.4.1 --dry-run",
    )
)
@click.argument("source", metavar="FILE|VERSION")
@click.option(
    "--now",
    "at_once",
    is_flag=True,
    help="Start now at every site. The forecast lists the waiting changes that start too.",
)
@click.option(
    "--refresh",
    "refreshes",
    is_flag=True,
    help="Also replace each upgraded server's outdated worker processes, as `tiercast upgrade refresh` does.",
)
@_ROLLOUT
def start(source: str, *, at_once: bool, refreshes: bool, **given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Roll out a release, and wait until all reachable servers run it.

    FILE is an archive from `make dist`, and VERSION is a version that was uploaded earlier. Unless the document or an
    option sets other stages, one server goes first.
    """
    console = session.current()
    if at_once and given["window"]:
        raise errors.UsageError("--window and --now cannot be combined")
    path = pathlib.Path(source)
    is_missing = not os.path.lexists(path)
    is_version = is_missing and re.match(release.VERSION_PATTERN, source)
    if is_missing and not is_version and (command := findings.nearest(source, upgrade.commands)):
        raise errors.UsageError(
            f"{source} is neither a file nor a version", hint=f"did you mean `tiercast upgrade {command}`?"
        )
    review.require_terminal_or_yes(console, _change_options(given))
    client = console.client()
    version = source if is_version else _upload(console, client, path)[0]
    request = {"version": version, "at_once": at_once} | ({"refresh": True} if refreshes else {})
    return _send_upgrade_request(console, client, request, given, version if at_once else "")


@upgrade.command(epilog=options.examples("tiercast upgrade refresh", "tiercast upgrade refresh --window 22:00-05:00"))
@rollout_options.option("window", "Restart the programs during this period, instead of in the document's windows.")
@_SKIP_FROZEN
@_COMMON
def refresh(**given: Any) -> int:  # noqa: ANN401 as above
    """Replace the worker processes that still run an older version of Tiercast.

    Their programs restart as in an ordinary change: in their maintenance windows, and with `keep`. A server that is
    offline or not upgraded yet follows after its upgrade.
    """
    console = session.current()
    review.require_terminal_or_yes(console, _change_options(given))
    return _send_upgrade_request(console, console.client(), {"refresh": True}, given, "")


@upgrade.command(epilog=options.examples("tiercast upgrade rollback", "tiercast upgrade rollback --by site"))
@_ROLLOUT
def rollback(**given: Any) -> int:  # noqa: ANN401 as above
    """Return all servers to the version from before the last upgrade.

    An upgrade that is still in its stages is aborted. A rollback ignores the stages and the window of the document.
    """
    console, choice = session.current(), _change_options(given)
    review.require_terminal_or_yes(console, choice)
    client = console.client()
    current = fetch_upgrade_view(client)
    if not current.revision:
        if current.previous:
            console.message(f"rolling back from Tiercast {current.version} to {current.previous}")
        return _send_upgrade_request(console, client, {"rollback": True}, given, current.previous)
    question = f"abort the upgrade to {current.version}, and return its servers to their previous version"
    if choice.dry_run or not choice.yes:
        rollout.preview_abort(console, client, current.revision)
    if choice.dry_run or not (choice.yes or console.confirmed(f"{question}?")):
        console.message(f"dry run: would {question}" if choice.dry_run else "nothing was changed")
        return exits.Exit.OK
    return rollout.abort(console, client, current.revision, choice.form)


@upgrade.command(epilog=options.examples("tiercast upgrade upload tiercast-0.14.0.tar.zst"))
@click.argument("path", metavar="FILE", type=click.Path(path_type=pathlib.Path, readable=False))
@options.system
@printing.output_option("table", "json", "yaml")
@yes_option.accepted
def upload(path: pathlib.Path, form: str) -> int:
    """Store a release without rolling it out.

    A coordinator that was installed with pip needs a stored release for `tiercast token create --install`.
    """
    console = session.current()
    version, answer = _upload(console, console.client(), path)
    word = "unchanged" if answer.as_(artifacts.Stored).unchanged else "stored"
    console.say(printing.format_structured(form, answer.body) or f"{word}: Tiercast {version}")
    return exits.Exit.OK


def fetch_upgrade_view(client: api_client.Client) -> upgrades.UpgradeView:
    return client.call(api_client.Ask(path=PATH)).as_(upgrades.UpgradeView)


@upgrade.command(epilog=options.examples("tiercast upgrade status", "tiercast upgrade status --all -o json"))
@click.option("--all", "every", is_flag=True, help="Also list the servers that need no attention.")
@options.system
@printing.output_option("table", "json", "yaml")
def status(form: str, *, every: bool) -> int:
    """Show which version each server runs, and which worker processes are still old."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=PATH))
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    current = answer.as_(upgrades.UpgradeView)
    states = collections.Counter(map(_state, current.servers))
    counts = ", ".join(f"{number} {state}" for state, number in states.most_common())
    subject = f"upgrade to Tiercast {current.version}" if current.revision else f"Tiercast {current.version}"
    console.say(f"{subject if current.version else 'no upgrade has been made'}: {counts}")
    enrolled = (one for one in current.servers if every or one.state != upgrades.NOT_ENROLLED)
    listed = [
        one for one in enrolled if every or not current.version or one.state != upgrades.CURRENT or one.old_workers
    ]
    if listed:
        console.say_coloured(printing.table(HEAD, [_row(server) for server in listed]))
    for line in _next_steps(current):
        console.say(line)
    return exits.Exit.OK


def _state(server: upgrades.ServerRelease) -> str:
    return condition_text.NOT_INSTALLED if server.state == upgrades.NOT_ENROLLED else server.state


def _row(server: upgrades.ServerRelease) -> tuple[str, ...]:
    workers = [f"{name.rpartition('@')[0] or name} ({version})" for name, version in server.old_workers.items()]
    return (
        server.server,
        _state(server),
        server.site,
        server.version or "-",
        wording.listing(workers, 3) or "-",
        server.detail,
    )


def _next_steps(current: upgrades.UpgradeView) -> list[str]:
    lines = []
    if current.revision:
        lines.append("to see what the upgrade waits for, run `tiercast rollout`")
    if any(server.state == upgrades.FAILED for server in current.servers):
        lines.append(
            "to undo the upgrade, run `tiercast upgrade rollback`; to try again on one server, run "
            "`tiercast server retry` there"
        )
    if unmanaged := [server.server for server in current.servers if server.state == upgrades.UNMANAGED]:
        lines.append(
            "to convert an unmanaged server, run on it the line that `tiercast token create --install --server "
            f"{unmanaged[0]}` prints"
        )
    if any(server.old_workers for server in current.servers):
        lines.append(
            "old worker processes are being replaced, in the maintenance windows of their programs"
            if current.refresh
            else (
                "old worker processes keep their programs running; `tiercast upgrade refresh` restarts "
                "them in their windows"
            )
        )
    return lines
