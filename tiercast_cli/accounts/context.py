"""Defines `tiercast whoami` and `tiercast context`."""

from typing import BinaryIO

import click
import msgspec

from tiercast import errors
from tiercast.api import base
from tiercast.connection import address_cache, api_client, contexts, known_addresses, pem
from tiercast_cli.console import command_group, completion, exits, options, session
from tiercast_cli.console.output import printing
lazy from tiercast.connection import https

CA_BYTES = 64 * 1024  # a CA that Tiercast creates has about 600 bytes


@click.command()
@options.system
@printing.output_option("table", "json", "yaml", "name")
def whoami(form: str) -> int:
    """Show the account that you are logged in as."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=f"{api_client.ADMIN}/whoami"))
    account = answer.as_(base.Who)
    if not printing.print_structured(console, form, answer.body):
        console.say(account.name if form == "name" else _describe_account(account))
        if account.first and form == "table":
            console.message(
                "this context holds the one-time secret from `server init`; run `tiercast login`, which uses the "
                "secret to create the first account"
            )
    return exits.Exit.OK


def _describe_account(account: base.Who) -> str:
    domain = f" of {account.domain}" if account.domain else ""
    scope_suffix = f", limited to {', '.join(account.scopes)}" if account.scopes else ""
    sites = f", limited to the sites {account.site_limit}" if account.site_limit else ""
    until = f", valid until {printing.format_time(account.expires)}" if account.expires else ""
    return f"{account.name}, {account.role}{domain}, cluster {account.cluster}{sites}{scope_suffix}{until}"


@click.group(cls=command_group.Group)
def context() -> None:
    """Manage contexts, which tell the commands how to connect to a system.

    A context stores the addresses, the CA certificate and your token for one system.
    """


@context.command("list")
@printing.output_option("table", "json", "yaml", "name")
def list_contexts(form: str) -> int:
    """List all contexts, without their tokens."""
    console = session.current()
    known = _read_with_cached_addresses(console)
    plain = [
        {"name": name, "current": name == known.current, "servers": list(item.own_servers)}
        | ({"learned": list(item.learned_servers)} if item.learned_servers else {})
        for name, item in sorted(known.contexts.items())
    ]
    if printing.print_structured(console, form, msgspec.json.encode(plain)):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(sorted(known.contexts)))
    else:
        rows = [
            ("*" if name == known.current else " ", name, _format_servers(item))
            for name, item in sorted(known.contexts.items())
        ]
        console.say_coloured(printing.table((" ", "NAME", "SERVERS"), rows))
    return exits.Exit.OK


def _read_with_cached_addresses(console: session.Session) -> contexts.Contexts:
    place = contexts.path(console.environment)
    known = contexts.read(place)
    current = {name: known_addresses.with_cached(place, name, item) for name, item in known.contexts.items()}
    return contexts.Contexts(known.current, current)


def _format_servers(known: contexts.Context) -> str:
    learned = f" (learned: {', '.join(known.learned_servers)})" if known.learned_servers else ""
    return ", ".join(known.own_servers) + learned


@context.command("use")
@click.argument("name", shell_complete=completion.complete_contexts)
def use_context(name: str) -> int:
    """Make NAME the current context, which commands use by default."""
    console = session.current()
    place = contexts.path(console.environment)
    _require_context(contexts.read(place), name)
    contexts.change(place, lambda known: msgspec.structs.replace(known, current=name))
    console.message(f"switched to context {name}")
    return exits.Exit.OK


_CHANGED_CONTEXT = click.option(
    "--context",
    "name",
    default="",
    metavar="NAME",
    help="Change the context with this name [default: the current context].",
)


@context.command("servers")
@click.argument("servers", nargs=-1, required=True, metavar="URL...")
@_CHANGED_CONTEXT
def set_servers(servers: tuple[str, ...], name: str) -> int:
    """Set the addresses that a context uses to connect to its system.

    Commands try the addresses in the order in which you give them. You can give the address of any server that runs
    a web role (type ws).
    """
    console = session.current()
    chosen, _held = _select_context(console, name)
    for server in servers:
        https.parse_address(server)
    _update_context(console, chosen, server=servers)
    address_cache.remove(contexts.path(console.environment), chosen)
    console.message(f"context {chosen} now connects to {', '.join(servers)}")
    return exits.Exit.OK


@context.command("ca")
@click.argument("file", type=click.File("rb"), metavar="FILE")
@_CHANGED_CONTEXT
def set_ca(file: BinaryIO, name: str) -> int:
    """Replace the CA certificate of a context with the certificate in FILE.

    The context is changed only if one of its servers presents a certificate that the new CA has signed. To read the
    CA certificate from standard input, use `-` as FILE.
    """
    console = session.current()
    chosen, known = _select_context(console, name)
    try:
        ca = pem.certificates(file.read(CA_BYTES))
    except errors.UsageError as error:
        raise errors.UsageError(f"the CA in {file.name} cannot be read: {error.message}", hint=error.hint) from None
    try:
        where = https.find_verified_server(known.servers, ca)
    except errors.IdentityError as error:
        raise errors.IdentityError(
            error.message,
            hint=(
                "check that the file contains the CA of this system; if a CA rotation is in progress, wait a few "
                "seconds and run the command again"
            ),
        ) from error
    _update_context(console, chosen, ca=ca)
    console.message(f"context {chosen} now trusts only the new CA, which has signed the certificate of {where}")
    return exits.Exit.OK


def _select_context(console: session.Session, name: str) -> tuple[str, contexts.Context]:
    """Return the name and the settings of the context `name`, or of the current context if `name` is empty. Raises
    `UsageError` if the context does not exist.
    """
    known = _read_with_cached_addresses(console)
    chosen = name or known.current
    return chosen, _require_context(known, chosen)


def _require_context(known: contexts.Contexts, name: str) -> contexts.Context:
    """Look up a context. Raises `UsageError` if it does not exist."""
    if name not in known.contexts:
        known_names = ", ".join(sorted(known.contexts)) or "none"
        raise errors.UsageError(
            f"there is no context {name!r} (known contexts: {known_names})",
            hint="run `tiercast context list` to see the contexts and their addresses",
        )
    return known.contexts[name]


def _update_context(console: session.Session, chosen: str, **changes: object) -> None:
    """Update fields of the context named `chosen` in the contexts file.

    The file is read again first, because another command may have stored a token in the meantime. The cached addresses
    move into the file, because the cache does not count for another CA.
    """
    place = contexts.path(console.environment)

    def changed(known: contexts.Contexts) -> contexts.Contexts:
        current = known_addresses.with_cached(place, chosen, _require_context(known, chosen))
        updated = msgspec.structs.replace(current, **changes)
        return msgspec.structs.replace(known, contexts={**known.contexts, chosen: updated})

    contexts.change(place, changed)
