"""`tiercast login` and `logout`: obtain a token for this machine's context, and revoke it.

The first login uses the one-time secret that `server init` wrote: it creates an administrator with the chosen name
and password, and the secret expires. Law: no password is an argument; the token is written to the private file of
contexts and nowhere else.
"""

import click
import msgspec

from coordinator import errors
from coordinator.apitypes import base, people
from coordinator.cli import exits, options, password_prompt, session
from coordinator.cli.http import api_client
from coordinator.cli.output import printing
from coordinator.host import contexts
from coordinator.support import redaction

LOGIN = f"{api_client.ADMIN}/login"
FIRST_NAME = "admin"
HIDDEN = "token"


@click.command(
    epilog=options.examples("tiercast login ada", "tiercast login bea@branch --server https://10.1.0.11:8443")
)
@click.argument("name", required=False, metavar="[NAME[@DOMAIN]]")
@click.option(
    "--ttl", type=options.Duration(), default="12h", show_default=True, help="Lifetime of the login."
)
@password_prompt.from_stdin
@options.system
@printing.output("table", "json", "yaml", "name")
def login(name: str | None, ttl: float, form: str, *, from_stdin: bool) -> int:
    """Log in and store the token in the context; the first login after `server init` creates the administrator."""
    shown = session.current()
    client, context = shown.client(), _context(shown)
    first = _is_first(client)
    if name is None and not (first and from_stdin):
        name = password_prompt.prompt(shown, "name", FIRST_NAME if first else "")
    given, _, domain = (name or FIRST_NAME).partition("@")
    if first and not domain:
        shown.message(f"first login: the account {given} is created, and the secret of `server init` expires")
        path, owner = f"{LOGIN}/first", {"name": given}
        readings: tuple[str, ...] = (password_prompt.chosen(shown, from_stdin=from_stdin, whose=given),)
    else:
        path, owner = LOGIN, {"name": given, "domain": domain}
        readings = password_prompt.present(shown, from_stdin=from_stdin)

    def ask(password: str) -> api_client.Answer:
        body = msgspec.json.encode({**owner, "password": password, "ttl_s": ttl})
        return client.call(api_client.post(path, body, shown.random.token(16)))

    issued = password_prompt.proven(readings, ask).as_(people.Issued)
    _remember(shown, context, issued.token)
    plain = {key: value for key, value in msgspec.to_builtins(issued).items() if key != HIDDEN}
    structured = printing.structured(form, msgspec.json.encode(plain))
    if structured is not None:
        shown.say(structured)
    elif form == "name":
        shown.say(issued.name)
    shown.message(
        f"logged in as {issued.name} of {issued.domain}, {issued.role}, until {printing.moment(issued.expires)}"
    )
    return exits.Exit.OK


def _is_first(client: api_client.Client) -> bool:
    """Whether the context still holds the one-time secret."""
    try:
        return client.call(api_client.Ask(path=f"{api_client.ADMIN}/whoami")).as_(base.Who).first
    except api_client.ProblemError as problem:
        if problem.problem.code == "unauthenticated":
            return False
        raise


@click.command()
@options.system
def logout() -> int:
    """Revoke the token of this context and remove it."""
    shown = session.current()
    context = _context(shown)
    try:
        ask = api_client.post(f"{api_client.ADMIN}/logout", b"", shown.random.token(16))
        shown.client().call(ask)
    except api_client.ProblemError as problem:
        if problem.problem.code != "unauthenticated":
            raise
        shown.message("the token of this context was over already")
    _remember(shown, context, "")
    shown.message("logged out")
    return exits.Exit.OK


def _context(shown: session.Session) -> str:
    """The name of the context in use, even if another one becomes current meanwhile; the host where the context has
    no name.
    """
    current = "" if _elsewhere(shown) else contexts.read(contexts.path(shown.environment)).current
    return shown.context or current or _host(shown.system())


def _remember(shown: session.Session, name: str, token: str) -> None:
    """Store the token in the context that was used; a system named by address becomes a new context."""
    place, system_context, elsewhere = contexts.path(shown.environment), shown.system(), _elsewhere(shown)

    def changed(known: contexts.Contexts) -> contexts.Contexts:
        held = known.contexts[name] if name in known.contexts and not elsewhere else system_context
        token_held = msgspec.structs.replace(held, token=token)
        return contexts.Contexts(known.current or name, {**known.contexts, name: token_held})

    try:
        contexts.change(place, changed)
    except OSError as problem:
        raise errors.UsageError(
            f"{place} cannot be written: {redaction.reason(problem)}",
            hint=f"name another file by {contexts.VARIABLE}",
        ) from problem
    if shown.environment.get(session.TOKEN):
        shown.message(f"{session.TOKEN} is set, and goes before what the context holds")


def _elsewhere(shown: session.Session) -> bool:
    """Whether the system was named by its address, with its own CA."""
    return bool(shown.server or shown.environment.get(session.SERVER)) and session.CA in shown.environment


def _host(context: contexts.Context) -> str:
    from coordinator.cli.http import https  # noqa: PLC0415 loaded by then: the system has answered

    return https.address(context.servers[0])[0]
