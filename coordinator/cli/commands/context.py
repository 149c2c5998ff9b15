"""Defines `tiercast whoami` and `tiercast context`."""

from typing import BinaryIO

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import base
from coordinator.cli import completion, exits, options, session
from coordinator.cli.http import api_client
from coordinator.cli.output import printing
from coordinator.host import command_group, contexts, pem

CA_BYTES = 64 * 1024  # a CA that Tiercast creates has about 600 bytes


@click.command()
@options.system
@printing.output("table", "json", "yaml", "name")
def whoami(form: str) -> int:
    """Show the account that you are logged in as."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=f"{api_client.ADMIN}/whoami"))
    account = answer.as_(base.Who)
    structured = printing.structured(form, answer.body)
    if structured is not None:
        console.say(structured)
    else:
        console.say(account.name if form == "name" else _description(account))
        if account.first and form == "table":
            console.message(
                "this context holds the one-time secret from `server init`; run `tiercast login` to create an account with it"
            )
    return exits.Exit.OK


def _description(account: base.Who) -> str:
    domain = f" of {account.domain}" if account.domain else ""
    reach = f", limited to {', '.join(account.scopes)}" if account.scopes else ""
    sites = f", limited to the sites {account.site_limit}" if account.site_limit else ""
    until = f", valid until {printing.moment(account.expires)}" if account.expires else ""
    return f"{account.name}, {account.role}{domain}, cluster {account.cluster}{sites}{reach}{until}"


@click.group(cls=command_group.Group)
def context() -> None:
    """Manage contexts, which store the address, CA and token of each system."""


@context.command("list")
@printing.output("table", "json", "yaml", "name")
def list_contexts(form: str) -> int:
    """List all contexts, without their tokens."""
    console = session.current()
    known = contexts.read(contexts.path(console.environment))
    plain = [
        {"name": name, "current": name == known.current, "servers": list(item.servers)}
        for name, item in sorted(known.contexts.items())
    ]
    structured = printing.structured(form, msgspec.json.encode(plain))
    if structured is not None:
        console.say(structured)
    elif form == "name":
        console.say("\n".join(sorted(known.contexts)))
    else:
        rows = [
            ("*" if name == known.current else " ", name, ", ".join(item.servers))
            for name, item in sorted(known.contexts.items())
        ]
        console.say_coloured(printing.table((" ", "NAME", "SERVERS"), rows))
    return exits.Exit.OK


@context.command("use")
@click.argument("name", shell_complete=completion.known_contexts)
def use_context(name: str) -> int:
    """Make this context the current one."""
    console = session.current()
    place = contexts.path(console.environment)
    _known(contexts.read(place), name)
    contexts.change(place, lambda known: msgspec.structs.replace(known, current=name))
    console.message(f"switched to context {name}")
    return exits.Exit.OK


@context.command("servers")
@click.argument("servers", nargs=-1, required=True, metavar="URL...")
@click.option(
    "--context", "name", default="", metavar="NAME", help="Change this context [default: the current one]."
)
def set_servers(servers: tuple[str, ...], name: str) -> int:
    """Set the addresses of a system, in the order in which commands try them.

    Any server that runs a role of type ws can be used.
    """
    from coordinator.cli.http import https  # noqa: PLC0415 30 ms that nothing else here needs

    console = session.current()
    chosen, _held = _chosen(console, name)
    for server in servers:
        https.address(server)
    _change(console, chosen, server=servers)
    console.message(f"context {chosen} now connects to {', '.join(servers)}")
    return exits.Exit.OK


@context.command("ca")
@click.argument("file", type=click.File("rb"), metavar="FILE")
@click.option(
    "--context", "name", default="", metavar="NAME", help="Change this context [default: the current one]."
)
def set_ca(file: BinaryIO, name: str) -> int:
    """Replace the CA of a context with the one in FILE.

    The context is changed only if one of its servers presents a certificate signed by that CA. Use `-` for
    standard input.
    """
    from coordinator.cli.http import https  # noqa: PLC0415 as above

    console = session.current()
    chosen, known = _chosen(console, name)
    try:
        ca = pem.certificates(file.read(CA_BYTES))
    except errors.UsageError as error:
        raise errors.UsageError(
            f"the CA in {file.name} cannot be read: {error.message}", hint=error.hint
        ) from None
    try:
        where = https.shows(known.servers, ca)
    except errors.IdentityError as error:
        raise errors.IdentityError(
            error.message,
            hint="check that this is the CA of this system; during a CA rotation, wait a few seconds and run the command again",
        ) from error
    _change(console, chosen, ca=ca)
    console.message(f"context {chosen} now trusts only that CA; {where} presented a certificate signed by it")
    return exits.Exit.OK


def _chosen(console: session.Session, name: str) -> tuple[str, contexts.Context]:
    """Look up a context. Raises `UsageError` if it does not exist."""
    known = contexts.read(contexts.path(console.environment))
    chosen = name or known.current
    return chosen, _known(known, chosen)


def _known(known: contexts.Contexts, name: str) -> contexts.Context:
    """Look up a context. Raises `UsageError` if it does not exist."""
    if name not in known.contexts:
        have = ", ".join(sorted(known.contexts)) or "none"
        raise errors.UsageError(
            f"there is no context {name!r} (known contexts: {have})", hint="tiercast context list"
        )
    return known.contexts[name]


def _change(console: session.Session, chosen: str, **changes: object) -> None:
    """Apply a change to the context as it is stored now, because another command may have added a token since
    this command read the context.
    """

    def changed(known: contexts.Contexts) -> contexts.Contexts:
        updated = msgspec.structs.replace(_known(known, chosen), **changes)
        return msgspec.structs.replace(known, contexts={**known.contexts, chosen: updated})

    contexts.change(contexts.path(console.environment), changed)
