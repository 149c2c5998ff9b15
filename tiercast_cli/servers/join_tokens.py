"""Defines `tiercast token` (alias `join-token`), `server accept` and `server expel`."""

import contextlib
import pathlib
import shlex
import urllib.parse
from typing import Any

import click
import msgspec

from tiercast import errors
from tiercast.api import backlog, base, findings, servers, upgrades
from tiercast.connection import api_client
from tiercast_cli.console import command_group, completion, exits, options, polling, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_cli.servers import install_line
from tiercast_core.support import name_lists
lazy from tiercast_cli.servers import install_file

TOKENS = f"{api_client.ADMIN}/tokens"
SERVERS = f"{api_client.ADMIN}/servers"
INSTALL_TTL_S = 24 * 3600.0  # the download may take hours on a slow line
HEAD = ("ID", "STATE", "SERVER", "BY", "CREATED", "EXPIRES")


@click.group(cls=command_group.Group)
def token() -> None:
    """Create, list and revoke join tokens.

    A join token lets one new machine join the system as a server. The command name `join-token` is an alias of
    `token`.
    """


@token.command(
    epilog=options.examples(
        "tiercast token create --server n1 --install",
        "tiercast token create --server c2,c3",
        "tiercast token create --server c3 --replace",
        "tiercast token create --site north --install",
        "tiercast token create --server n1 --install --file n1.pyz",
        "tiercast token create --ttl 10m --at 10.2.0.21:7402",
    )
)
@options.selector_option(
    "--server",
    "name",
    metavar="NAME",
    help=(
        "Give the new server this name. Several names create one token each. If you omit this option, the server "
        "joins without a name and waits until you name it with `tiercast server accept`."
    ),
)
@options.selector_option(
    "--site", single=True, metavar="NAME", help="Create one token for each server of this site that has not joined yet."
)
@click.option(
    "--replace",
    is_flag=True,
    help="Let the new machine take the place of a coordinator's dead machine, which is then refused permanently.",
)
@click.option(
    "--install",
    is_flag=True,
    help=(
        "Print a line that also downloads and installs Tiercast, and starts the service. The line converts a server "
        "that was installed with pip."
    ),
)
@click.option(
    "--file",
    type=click.Path(path_type=pathlib.Path),
    default=None,
    help=(
        "With --install, write a file for a machine that cannot reach the system. For several servers, write one "
        "file per server into this directory."
    ),
)
@click.option(
    "--ttl",
    type=options.Duration(),
    default="1h",
    help="Make the join token expire after this time [default: 1h, or 24h with --install].",
)
@click.option(
    "--at",
    "places",
    type=options.Endpoint(),
    multiple=True,
    metavar="HOST:PORT",
    help="Make the new server join through this address [default: the coordinator's address].",
)
@click.option(
    "--dir",
    "directory",
    default="",
    help="Make the new server keep its data in this directory [default: /var/lib/tiercast].",
)
@options.context
@printing.output_option("table", "json", "yaml", "name")
@yes_option.accepted
def create(name: str, site: str, file: pathlib.Path | None, form: str, **given: Any) -> int:  # noqa: ANN401 click's options, each typed where it is declared
    """Create a join token, and print the command to run on the new machine.

    The join token is shown only once.
    """
    console, install = session.current(), given["install"]
    if name and site:
        raise errors.UsageError("--server and --site cannot be combined")
    if file is not None and not (install and (name or site)):
        raise errors.UsageError("--file needs --install, and --server or --site")
    given_names = name_lists.split(name)
    if given["replace"] and (len(given_names) != 1 or file is not None):
        raise errors.UsageError("--replace needs --server with one name, and cannot be combined with --file")
    client = console.client()
    is_several = bool(site) or len(given_names) > 1
    for one in given_names if install else ():
        _warn_if_unlisted(console, client, one)
    wanted = _servers_to_install(client, site, install=install) if site else given_names or [""]
    if file is not None:
        return install_file.write(
            console, client, {one: file / f"{one}.pyz" if is_several else file for one in wanted}, form
        )
    is_default = click.get_current_context().get_parameter_source("ttl") is click.core.ParameterSource.DEFAULT
    ttl_s = INSTALL_TTL_S if install and is_default else given["ttl"]
    flags = {flag: True for flag in ("install", "replace") if given[flag]}
    made = [_create_token(console, client, {"server": one, "ttl_s": ttl_s, **flags}) for one in wanted]
    commands = [
        (install_line.line if install else _format_join_command)(one, given["places"] or one.at, given["directory"])
        for one in made
    ]
    if form in {"json", "yaml"}:
        items = [{**msgspec.to_builtins(one), "command": command} for one, command in zip(made, commands, strict=True)]
        console.say(
            printing.format_structured(form, msgspec.json.encode({"tokens": items} if is_several else items[0])) or ""
        )
        return exits.Exit.OK
    for created, command in zip(made, commands, strict=True):
        if form != "name":
            machine = (
                f"{'as root ' if install else ''}on "
                f"{created.server if created.server and (is_several or install) else 'the new machine'}"
            )
            console.message(
                f"run this {machine} before {printing.format_time(created.expires)} (the token works "
                "once and is not shown again):"
            )
        console.say(created.line if form == "name" else command)
    if not (name or site or form == "name"):
        console.message("the server stays unassigned until you name it: tiercast server accept ID NAME")
    return exits.Exit.OK


def _create_token(console: session.Session, client: api_client.Client, body: dict[str, Any]) -> servers.LineMade:
    ask = console.build_post(TOKENS, body)
    response = polling.call_patiently(console, client, ask, _is_settling) if "replace" in body else client.call(ask)
    if "replace" in body:
        _warn_of_backlog(console, client, body["server"], "replaced")
    return response.as_(servers.LineMade)


def _is_settling(error: errors.TiercastError) -> bool:
    """Return whether an error may only mean that the system has not yet got over the loss of the machine. A token
    whose response was lost is known to nobody, so another one can be created.
    """
    return api_client.code_of(error) in errors.TEMPORARY | {errors.ConflictError.code}


def _servers_to_install(client: api_client.Client, site: str, *, install: bool) -> list[str]:
    """Return the servers of a site that have not joined, and with `install` also those that were installed with pip."""
    listed = [server for server in _servers(client) if server.site == site]
    if not listed:
        raise errors.NotFoundError(
            f"the active document has no server at the site {site[:64]!r}",
            hint="add the site and its servers to the document, and apply it; `tiercast sites` lists the sites",
        )
    states = {upgrades.NOT_ENROLLED, *([upgrades.UNMANAGED] if install else [])}
    if not (wanted := [server.server for server in listed if server.state in states]):
        raise errors.ConflictError(
            f"all servers of the site {site} have joined already",
            hint="to replace a machine, remove its server first with `tiercast server expel NAME`",
        )
    return wanted


def _warn_if_unlisted(console: session.Session, client: api_client.Client, name: str) -> None:
    """Warn about a misspelt name before a machine downloads the release and joins under that name."""
    try:
        known = [server.server for server in _servers(client)]
    except errors.TiercastError:
        return  # the caller may create tokens without being allowed to list servers
    if name not in known:
        advice = findings.suggest(name, known, "the server runs nothing until you add it")
        console.message(f"warning: the active document has no server {name[:64]!r}; {advice}")


def _servers(client: api_client.Client) -> tuple[upgrades.ServerRelease, ...]:
    return client.call(api_client.Ask(path=f"{api_client.CFG}/upgrade")).as_(upgrades.UpgradeView).servers


def _format_join_command(created: servers.LineMade, places: tuple[str, ...], directory: str) -> str:
    words = ["tiercast", "server", "join"]
    words += ["--dir", directory] if directory else []
    words.append(created.line)
    for place in places:
        words += ["--at", place]
    return shlex.join(words)


@token.command("list")
@click.option("--all", "every", is_flag=True, help="Include used, revoked and expired tokens.")
@options.system
@printing.output_option("table", "json", "yaml", "name")
def list_lines(form: str, *, every: bool) -> int:
    """List join tokens, newest first, without their secrets."""
    console = session.current()
    answer = console.client().call(
        api_client.Ask(path=f"{TOKENS}?{urllib.parse.urlencode({'all': str(every).lower()})}")
    )
    result = answer.as_(servers.Lines)
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(item.id for item in result.lines))
    elif result.lines:
        console.say_coloured(printing.table(HEAD, [_row(item) for item in result.lines]))
    else:
        console.message("there are no usable join tokens" if not every else "no join token has been created")
    return exits.Exit.OK


def _row(line: servers.LineView) -> tuple[str, ...]:
    server_name = line.server or "any"
    return (
        line.id,
        line.state,
        f"{server_name} ({line.server_id})" if line.server_id else server_name,
        line.author,
        printing.format_time(line.made),
        printing.format_time(line.expires),
    )


@token.command()
@click.argument("line_id", metavar="ID")
@options.system
@yes_option.accepted
def revoke(line_id: str) -> int:
    """Revoke a join token."""
    console = session.current()
    parts = line_id.strip().split(".")
    line_id = parts[2] if len(parts) == 4 else line_id  # a whole line was given: its secret is not sent
    path = f"{TOKENS}/{urllib.parse.quote(line_id, safe='')}/revoke"
    console.post(path)
    console.message(f"revoked join token {line_id}")
    return exits.Exit.OK


@click.command()
@click.argument("server_id", metavar="ID")
@click.argument("name")
@options.system
@printing.output_option("table", "json", "yaml", "name")
@yes_option.accepted
def accept(server_id: str, name: str, form: str) -> int:
    """Give a name to a server that joined without a name.

    To find the server's ID, run `tiercast servers`.
    """
    console = session.current()
    membership = _send_membership_change(console, f"{_server_path(server_id)}/accept", {"name": name}, form)
    if membership is not None:
        placement = (
            f"assigned to site {membership.site}"
            if membership.state == "placed"
            else "unassigned until the document lists it"
        )
        console.message(f"{membership.server_id} is {membership.server}, {placement}")
    return exits.Exit.OK


@click.command()
@click.argument("name", metavar="NAME|ID", shell_complete=completion.servers)
@click.option("-m", "--message", "reason", default="", help="Record this reason in the audit log.")
@options.yes
@options.system
@printing.output_option("table", "json", "yaml", "name")
def expel(name: str, reason: str, form: str, *, yes: bool) -> int:
    """Remove a server from the system permanently.

    Tiercast disconnects the server immediately and revokes its certificate. The server's name can then be given to
    another machine. The command lists the secrets that the removed server has received, so that you can rotate
    them.
    """
    console = session.current()
    client = console.client()
    _warn_of_backlog(console, client, name, "expelled")
    if not yes and not console.confirmed(f"remove {name} permanently? Its programs will keep running."):
        console.message("nothing was changed")
        return exits.Exit.OK
    membership = _send_membership_change(console, f"{_server_path(name)}/expel", {"reason": reason}, form, client)
    if membership is not None:
        console.message(
            f"expelled {membership.server} ({membership.server_id}); its name can now be given to another machine"
        )
        if membership.warning:
            console.message(f"warning: {membership.warning}")
        console.message(
            "  if you can still reach the machine, run `tiercast server stop` there and delete the server's directory"
        )
        console.message(
            "  its disk holds the whole document with the settings of every site, the artifacts and published keys "
            "of its own site, and the data of its programs; change any password that is written in one of them\n"
            "  if the disk still has a coordinator's store, it also holds every secret, the CA key and the signing "
            "key; if someone else can read the disk, rotate them"
        )
        if membership.secrets:
            console.message("the removed server has received these secrets:")
        for secret in membership.secrets:
            if not secret.is_current:
                advice = "no longer current"
            elif secret.in_use:
                advice = f"rotate it with `tiercast secret put {secret.name}`"
            else:
                advice = f"no role uses it; remove it with `tiercast secret rm {secret.name}`"
            console.message(f"  {secret.name}, up to version {secret.version}: {advice}")
    return exits.Exit.OK


def _warn_of_backlog(console: session.Session, client: api_client.Client, name: str, fate: str) -> None:
    with contextlib.suppress(errors.TiercastError):  # the request to expel the server reports the error
        path = f"{api_client.CFG}/servers/{urllib.parse.quote(name, safe='')}"
        view = client.call(api_client.Ask(path=path, patient=False)).as_(base.Described)
        if (known := view.outbox) and (known.entries or view.reason):
            state = f"has not delivered {known.summary} from its outbox" if known.entries else backlog.UNKNOWN
            console.message(f"warning: {name} {state}, and cannot deliver them once it is {fate}")


def _server_path(name: str) -> str:
    return f"{SERVERS}/{urllib.parse.quote(name, safe='')}"


def _send_membership_change(
    console: session.Session,
    path: str,
    body: dict[str, str],
    form: str,
    client: api_client.Client | None = None,
) -> servers.Seat | None:
    """Send a request that changes a server's membership, and return the server's new membership details. If `form`
    is JSON, YAML or `name`, print the response instead and return None.
    """
    ask = console.build_post(path, body)
    answer = (client or console.client()).call(ask)
    if printing.print_structured(console, form, answer.body):
        return None
    membership = answer.as_(servers.Seat)
    if form == "name":
        console.say(membership.server)
        return None
    return membership
