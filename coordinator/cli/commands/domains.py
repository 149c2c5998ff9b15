"""`tiercast domains`: domains with their accounts and the entities attached to roles, and both as a file."""

import pathlib
import urllib.parse

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import base, people
from coordinator.cli import completion, exits, options, session
from coordinator.cli.commands import admin
from coordinator.cli.http import api_client
from coordinator.cli.output import printing
from coordinator.host import command_group, settings
from coordinator.support import decoding, new_file, redaction

DOMAINS = f"{api_client.ADMIN}/domains"
ROSTER_FILE = "roster.json"
"""The file that a dc role keeps in its state directory."""
_DOMAIN = click.option("--domain", default="", metavar="NAME", help="Domain [default: your own].")


class _Export(msgspec.Struct, frozen=True):
    """The fields of an exported file that the command line reads; MIC checks the rest."""

    domain: str
    people: tuple[msgspec.Raw, ...]
    entities: tuple[msgspec.Raw, ...]
    digest: str


@click.group(cls=command_group.Group)
def domains() -> None:
    """Domains, their accounts and attached entities, and their export."""


@domains.command("list")
@click.option(
    "--local",
    is_flag=True,
    help="Read the copy of the domain centre on this machine, without contacting the system.",
)
@click.option("--dir", "directory", default=None, help="Directory of this machine's server, with --local.")
@options.system
@printing.output("table", "json", "yaml", "name")
def list_domains(form: str, directory: str | None, *, local: bool) -> int:
    """List the domains that you may see, with the entities attached to roles."""
    shown = session.current()
    answer = _copied(shown, directory) if local else shown.client().call(api_client.Ask(path=DOMAINS))
    result = answer.as_(people.DomainsView).domains
    structured = printing.structured(form, answer.body)
    if structured is not None:
        shown.say(structured)
    elif form == "name":
        shown.say("\n".join(item.domain for item in result))
    else:
        head = ("DOMAIN", "FQDN", "SITES", "PEOPLE", "ADMINISTRATORS", "ATTACHED")
        shown.say_coloured(printing.table(head, [_row(item) for item in result]))
    return exits.Exit.OK


def _copied(shown: session.Session, directory: str | None) -> api_client.Answer:
    """The copy kept by the domain centre of this machine. Raises `NotFoundError`, `UsageError`, `ProtocolError`."""
    layout = settings.Layout(settings.read(shown.environment, {"dir": directory}).dir)
    try:
        held = [path.read_bytes() for path in sorted(layout.state.glob(f"*/{ROSTER_FILE}"))]
    except OSError as problem:
        raise errors.UsageError(
            f"the copy below {layout.state} cannot be read: {redaction.reason(problem)}",
            hint="it is private to the server: ask as root",
        ) from problem
    result = [api_client.Answer(200, data) for data in held]
    if not result:
        raise errors.NotFoundError(
            f"no domain centre has kept a copy below {layout.state}",
            hint="it runs where the document puts a dc role",
        )
    newest = max(result, key=lambda answer: answer.as_(people.Roster).at)
    shown.message(
        f"as of {printing.moment(newest.as_(people.Roster).at)}, as the domain centre here was told"
    )
    return newest


def _row(domain: people.DomainView) -> tuple[str, ...]:
    name = f"{domain.domain} (master)" if domain.master else domain.domain
    things = ", ".join(
        f"{thing.name} to {thing.role} on {thing.server or 'no server'}" for thing in domain.entities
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
    help="The role in which it is stored.",
    shell_complete=completion.roles,
)
@_DOMAIN
@click.option("--note", default="", help="Note shown in the list.")
@options.system
@printing.output("table", "json", "yaml")
def attach(name: str, role: str, domain: str, note: str, form: str) -> int:
    """Attach NAME, an entity of a domain, to a role: the role cannot move until it is detached (D7)."""
    shown = session.current()
    client = shown.client()
    body = msgspec.json.encode({"name": name, "role": role, "note": note})
    ask = api_client.post(f"{_of(client, domain)}/entities", body, shown.random.token(16))
    return admin.done(shown, client.call(ask), form)


@domains.command()
@click.argument("name")
@_DOMAIN
@options.system
@printing.output("table", "json", "yaml")
def detach(name: str, domain: str, form: str) -> int:
    """Detach NAME from its role."""
    shown = session.current()
    client = shown.client()
    path = f"{_of(client, domain)}/entities/{urllib.parse.quote(name, safe='')}"
    ask = api_client.Ask(method="DELETE", path=path, headers={"Idempotency-Key": shown.random.token(16)})
    return admin.done(shown, client.call(ask), form)


@domains.command()
@click.argument("domain", required=False)
@click.option(
    "-o", "--output", required=True, type=click.Path(path_type=pathlib.Path, dir_okay=False, allow_dash=True),
    help="File to write (`-`: stdout); it contains password hashes.",
)  # fmt: skip
@options.system
def export(domain: str | None, output: pathlib.Path) -> int:
    """Write the accounts with their password hashes, and the attached entities, to a file; no tokens."""
    shown = session.current()
    client = shown.client()
    path = f"{_of(client, domain or '')}/export"
    answer = client.call(api_client.post(path, b"", shown.random.token(16)))
    result = answer.as_(_Export)
    text = msgspec.json.format(answer.body, indent=2) + b"\n"
    if str(output) == "-":
        shown.raw(text.decode())
    else:
        _write(output, text)
    persons, things = printing.count(len(result.people), "person"), len(result.entities)
    shown.message(
        f"{result.domain}: {persons.replace('persons', 'people')} and {things} attached, without tokens, in {output}; "
        "it holds password hashes, keep it private"
    )
    return exits.Exit.OK


def _write(output: pathlib.Path, text: bytes) -> None:
    """Write a new private file; never replaces one. Raises `UsageError`, `InUseError`."""
    try:
        with new_file.created(output) as file:
            file.write(text)
    except FileExistsError as problem:
        raise errors.InUseError(f"{output} exists already", hint="name another file with -o") from problem
    except OSError as problem:
        if errors.lacking(problem):
            raise
        raise errors.UsageError(f"{output} cannot be written: {redaction.reason(problem)}") from problem


@domains.command("import")
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False, allow_dash=True))
@click.option(
    "--domain", default="", metavar="NAME", help="Domain to import into [default: the one in the file]."
)
@click.option("--replace", is_flag=True, help="Replace accounts that exist and differ.")
@click.option("--dry-run", is_flag=True, help="Show the changes without making them.")
@options.system
@printing.output("table", "json", "yaml")
def take(file: pathlib.Path, domain: str, form: str, *, replace: bool, dry_run: bool) -> int:
    """Import an exported file: all of it, or nothing where an entry exists and differs."""
    shown = session.current()
    data = shown.stdin.read() if str(file) == "-" else file.read_bytes()
    try:
        data = decoding.document(data).encode()
        into = domain or msgspec.json.decode(data, type=_Export).domain
    except (msgspec.DecodeError, decoding.NotTextError) as wrong:
        raise errors.UsageError(
            f"{file} is not what `domains export` writes: {redaction.reason(wrong)}",
            hint="export it again; it is not edited by hand",
        ) from None
    client = shown.client()
    flags = b'"replace":%s,"dry_run":%s' % (_flag(yes=replace), _flag(yes=dry_run))
    body = b'{"file":' + data.strip() + b"," + flags + b"}"
    answer = client.call(api_client.post(f"{_of(client, into)}/import", body, shown.random.token(16)))
    done = answer.as_(people.Imported)
    structured = printing.structured(form, answer.body)
    if structured is not None:
        shown.say(structured)
    else:
        for line in _lines(done):
            shown.say(line)
    return exits.Exit.CONFLICT if done.conflicts and not replace else exits.Exit.OK


def _flag(*, yes: bool) -> bytes:
    return b"true" if yes else b"false"


def _lines(done: people.Imported) -> list[str]:
    would = "would be " if done.dry_run else ""
    lines = [f"{would}added: {', '.join(done.added) or 'none'}"]
    lines += [f"{would}replaced: {', '.join(done.replaced)}"] if done.replaced else []
    lines += [f"there already, and different: {', '.join(done.conflicts)}"] if done.conflicts else []
    return [*lines, f"unchanged: {done.unchanged}"]


def _of(client: api_client.Client, domain: str) -> str:
    """The path of a domain; the caller's own domain where none is named."""
    if not domain:
        domain = client.call(api_client.Ask(path=f"{api_client.ADMIN}/whoami")).as_(base.Who).domain
    return f"{DOMAINS}/{urllib.parse.quote(domain, safe='')}"
