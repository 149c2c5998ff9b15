"""Defines `tiercast domains`, which manages domains, their accounts and the entities that are attached to roles."""

import pathlib
import urllib.parse

import click
import msgspec

from tiercast import errors
from tiercast.api import base, people
from tiercast.common import decoding, redaction, settings, wording
from tiercast.connection import api_client
from tiercast_cli.accounts import admin
from tiercast_cli.console import command_group, completion, exits, options, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_core.host import safe_files
from tiercast_core.support import new_file

DOMAINS = f"{api_client.ADMIN}/domains"
ROSTER_FILE = "roster.json"
"""The file that a dc role keeps in its state directory."""
_DOMAIN = options.selector_option(
    "--domain",
    single=True,
    metavar="NAME",
    help="Act on the entities of this domain [default: your account's domain].",
)


class _Export(msgspec.Struct, frozen=True):
    """The fields of a domain export file that the command line reads. The coordinator validates the file's other
    fields.
    """

    domain: str
    people: tuple[msgspec.Raw, ...]
    entities: tuple[msgspec.Raw, ...]
    digest: str


@click.group(cls=command_group.Group)
def domains() -> None:
    """List, export and import domains, and attach their entities to roles.

    An entity is data that a role stores for a domain, such as the domain's users in an LDAP directory.
    """


@domains.command("list")
@click.option(
    "--local",
    is_flag=True,
    help=(
        "Do not contact the coordinator. Read the copy of the domains that the domain centre (a role of type dc) "
        "keeps on this machine."
    ),
)
@click.option(
    "--dir",
    "directory",
    default=None,
    help="With --local, read the copy of the server whose data is in this directory.",
)
@options.system
@printing.output_option("table", "json", "yaml", "name")
def list_domains(form: str, directory: str | None, *, local: bool) -> int:
    """List the domains that you are allowed to see, with their attached entities."""
    console = session.current()
    answer = _read_local_copy(console, directory) if local else console.client().call(api_client.Ask(path=DOMAINS))
    result = answer.as_(people.DomainsView).domains
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(item.domain for item in result))
    else:
        head = ("DOMAIN", "FQDN", "SITES", "ACCOUNTS", "ADMINISTRATORS", "ENTITIES")
        console.say_coloured(printing.table(head, [_row(item) for item in result]))
    return exits.Exit.OK


def _read_local_copy(console: session.Session, directory: str | None) -> api_client.Answer:
    """Return the copy of the domains that the domain centre (a role of type dc) keeps on this machine. Raises
    `NotFoundError` if there is no copy, and `UsageError` or `ProtocolError` if the copy cannot be read.
    """
    layout = settings.find_layout(console.environment, directory)
    try:
        copies = [path.read_bytes() for path in safe_files.find_core_role_files(layout.state, ROSTER_FILE)]
    except OSError as problem:
        raise errors.UsageError(
            f"the local copy of the domains in {layout.state} cannot be read: {redaction.reason(problem)}",
            hint="run the command as root, because only the user that runs the server can read the copy",
        ) from problem
    result = [api_client.Answer(200, data) for data in copies]
    if not result:
        raise errors.NotFoundError(
            f"there is no local copy of the domains in {layout.state}",
            hint="run the command on a server that has a role of type dc",
        )
    newest = max(result, key=lambda answer: answer.as_(people.Roster).at)
    console.message(
        f"this list is the local domain centre's copy from {printing.format_time(newest.as_(people.Roster).at)}"
    )
    return newest


def _row(domain: people.DomainView) -> tuple[str, ...]:
    name = f"{domain.domain} (master)" if domain.master else domain.domain
    things = ", ".join(
        f"{entity.name} to {entity.role} on {entity.server or 'no server'}" for entity in domain.entities
    )
    return (
        name if domain.configured else f"{name} (not in the document)",
        domain.fqdn, ", ".join(domain.sites), str(domain.people), str(domain.administrators), things,
    )  # fmt: skip


@domains.command(epilog=options.examples("tiercast domains attach users --role ldap1 --domain branch"))
@click.argument("name")
@click.option(
    "--role",
    required=True,
    help="Attach the entity to this role. Choose the role that stores the entity.",
    shell_complete=completion.roles,
)
@_DOMAIN
@click.option("--note", default="", help="Store a note with the entity.")
@options.system
@printing.output_option("table", "json", "yaml")
@yes_option.accepted
def attach(name: str, role: str, domain: str, note: str, form: str) -> int:
    """Attach the entity NAME to a role, to record that the role stores data of a domain.

    While an entity is attached to a role, Tiercast rejects any change that would move or stop the role (rule D7).
    """
    console = session.current()
    client = console.client()
    ask = console.build_post(f"{_domain_path(client, domain)}/entities", {"name": name, "role": role, "note": note})
    return admin.print_change_result(console, client.call(ask), form)


@domains.command()
@click.argument("name")
@_DOMAIN
@options.system
@printing.output_option("table", "json", "yaml")
@yes_option.accepted
def detach(name: str, domain: str, form: str) -> int:
    """Detach the entity NAME from its role, so that the entity no longer prevents moving or stopping the role."""
    console = session.current()
    client = console.client()
    path = f"{_domain_path(client, domain)}/entities/{urllib.parse.quote(name, safe='')}"
    return admin.send_deletion(console, client, path, form)


@domains.command()
@click.argument("domain", required=False, callback=options.not_empty)
@click.option(
    "-o", "--output", required=True, type=click.Path(path_type=pathlib.Path, dir_okay=False, allow_dash=True),
    help="Write the export to this file, or to stdout if the name is `-`. The export contains password hashes.",
)  # fmt: skip
@options.system
def export(domain: str | None, output: pathlib.Path) -> int:
    """Export a domain's accounts and attached entities to a file.

    The exported file contains password hashes, but no API tokens.
    """
    console = session.current()
    client = console.client()
    path = f"{_domain_path(client, domain or '')}/export"
    answer = client.call(console.build_post(path))
    result = answer.as_(_Export)
    text = msgspec.json.format(answer.body, indent=2) + b"\n"
    if str(output) == "-":
        console.raw(text.decode())
    else:
        with new_file.create_export(output, "choose another file name with -o") as file:
            file.write(text)
    accounts = wording.count(len(result.people), "account")
    entities = wording.count(len(result.entities), "entity", "entities")
    console.message(
        f"exported {accounts} and {entities} from the domain {result.domain} to {output}. "
        "The file contains password hashes, so keep it private. Tokens are not exported."
    )
    return exits.Exit.OK


@domains.command("import")
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False, allow_dash=True))
@options.selector_option(
    "--domain", single=True, metavar="NAME", help="Import into this domain [default: the domain in the file]."
)
@click.option(
    "--replace",
    is_flag=True,
    help="Overwrite each existing account or entity that differs from its entry in the file.",
)
@click.option("--dry-run", is_flag=True, help="Show what the import would change, without changing anything.")
@options.system
@printing.output_option("table", "json", "yaml")
@yes_option.accepted
def take(file: pathlib.Path, domain: str, form: str, *, replace: bool, dry_run: bool) -> int:
    """Import the accounts and entities from a file that `tiercast domains export` wrote.

    If an account or an entity already exists with different content, nothing is imported unless you give --replace.
    """
    console = session.current()
    data = console.stdin.read() if str(file) == "-" else file.read_bytes()
    try:
        data = decoding.document(data).encode()
        into = domain or msgspec.json.decode(data, type=_Export).domain
    except (msgspec.DecodeError, decoding.NotTextError) as error:
        raise errors.UsageError(
            f"{file} is not a valid domain export: {redaction.reason(error)}",
            hint="run `tiercast domains export` again, and do not edit the file that it writes",
        ) from None
    client = console.client()
    flags = b'"replace":%s,"dry_run":%s' % (_json_bool(yes=replace), _json_bool(yes=dry_run))
    body = b'{"file":' + data.strip() + b"," + flags + b"}"
    answer = client.call(console.build_post(f"{_domain_path(client, into)}/import", body))
    done = answer.as_(people.Imported)
    if not printing.print_structured(console, form, answer.body):
        for line in _import_result_lines(done):
            console.say(line)
    return exits.Exit.CONFLICT if done.conflicts and not replace else exits.Exit.OK


def _json_bool(*, yes: bool) -> bytes:
    return b"true" if yes else b"false"


def _import_result_lines(done: people.Imported) -> list[str]:
    would = "would be " if done.dry_run else ""
    lines = [f"{would}added: {', '.join(done.added) or 'none'}"]
    lines += [f"{would}replaced: {', '.join(done.replaced)}"] if done.replaced else []
    lines += [f"already present with different content: {', '.join(done.conflicts)}"] if done.conflicts else []
    return [*lines, f"unchanged: {done.unchanged}"]


def _domain_path(client: api_client.Client, domain: str) -> str:
    """Return the API path of a domain. An empty `domain` means the caller's own domain."""
    if not domain:
        domain = client.call(api_client.Ask(path=f"{api_client.ADMIN}/whoami")).as_(base.Who).domain
    return f"{DOMAINS}/{urllib.parse.quote(domain, safe='')}"
