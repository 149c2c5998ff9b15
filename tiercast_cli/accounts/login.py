"""Defines `tiercast login` and `tiercast logout`, which obtain and revoke the token of a context.

The first login uses the one-time secret from `server init` to create an administrator account. The secret expires
after that login. A password is never taken from a command-line argument. The token is written only to the user's
private contexts file.
"""

import click
import msgspec

from tiercast import errors
from tiercast.api import base, people
from tiercast.common import redaction
from tiercast.connection import api_client, contexts
from tiercast_cli.accounts import sso_login
from tiercast_cli.console import exits, options, password_prompt, session
from tiercast_cli.console.output import printing
lazy from tiercast.connection import https

LOGIN = f"{api_client.ADMIN}/login"
FIRST_NAME = "admin"
HIDDEN = "token"


@click.command(
    epilog=options.examples(
        "tiercast login ada",
        "tiercast login bea@branch --server https://10.1.0.11:8443",
        "tiercast login --sso",
    )
)
@click.argument("name", required=False, metavar="[NAME[@DOMAIN]]")
@click.option("--ttl", type=options.Duration(), default="12h", show_default=True, help="Stay logged in for this long.")
@password_prompt.from_stdin
@click.option("--sso", is_flag=True, help="Log in through the identity provider (single sign-on).")
@click.option(
    "--no-browser",
    is_flag=True,
    help="With --sso, print the URL of the identity provider's login page instead of opening a browser.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    metavar="PORT",
    help=f"With --sso, receive the identity provider's redirect on this port of 127.0.0.1 [default: {sso_login.PORT}].",
)
@options.system
@printing.output_option("table", "json", "yaml", "name")
def login(  # noqa: PLR0913 one parameter per option
    name: str | None,
    ttl: float,
    form: str,
    *,
    from_stdin: bool,
    sso: bool = False,
    no_browser: bool = False,
    port: int | None = None,
) -> int:
    """Log in and store the token in the current context.

    The first login after `tiercast server init` creates the first administrator account.
    """
    if sso and (name is not None or from_stdin):
        raise errors.UsageError(
            "--sso cannot be combined with a name or --password-stdin, because the identity provider "
            "asks for the credentials"
        )
    if not sso and (no_browser or port is not None):
        raise errors.UsageError("--no-browser and --port can only be used with --sso")
    console = session.current()
    client, context = console.client(), _context(console)
    first = _is_first_login(client)
    if sso and first:
        raise errors.RefusedError(
            "logging in with --sso would replace the one-time secret of `server init` in this context",
            hint=(
                "run `tiercast login` first to create a local administrator, who can log in even when the identity "
                "provider is down"
            ),
        )
    if sso:
        is_default = click.get_current_context().get_parameter_source("ttl") is click.core.ParameterSource.DEFAULT
        answer = sso_login.login(console, None if is_default else ttl, port or sso_login.PORT, browser=not no_browser)
    else:
        answer = _login_with_password(console, client, name, ttl, first=first, from_stdin=from_stdin)
    issued = answer.as_(people.Issued)
    _store_token(console, context, issued.token)
    console.save_addresses()
    plain = {key: value for key, value in msgspec.to_builtins(issued).items() if key != HIDDEN}
    structured = printing.format_structured(form, msgspec.json.encode(plain))
    if structured is not None:
        console.say(structured)
    elif form == "name":
        console.say(issued.name)
    console.message(
        f"logged in as {issued.name} ({issued.role} in domain {issued.domain}) until "
        f"{printing.format_time(issued.expires)}"
    )
    return exits.Exit.OK


def _login_with_password(
    console: session.Session,
    client: api_client.Client,
    name: str | None,
    ttl: float,
    *,
    first: bool,
    from_stdin: bool,
) -> api_client.Answer:
    """Log in with a name and a password, and return the response that contains the token. If `first` is set, this
    is the system's first login, which creates the account.
    """
    if name is None and not (first and from_stdin):
        name = password_prompt.prompt(console, "name", FIRST_NAME if first else "")
    account_name, _, domain = (name or FIRST_NAME).partition("@")
    if first and not domain:
        console.message(
            f"this is the first login: it creates the account {account_name}, and the one-time secret from `server "
            "init` then expires"
        )
        path, owner = f"{LOGIN}/first", {"name": account_name}
        password = password_prompt.read_new_password(console, from_stdin=from_stdin, whose=account_name)
    else:
        path, owner = LOGIN, {"name": account_name, "domain": domain}
        password = password_prompt.read_current_password(console, from_stdin=from_stdin)
    return client.call(console.build_post(path, {**owner, "password": password, "ttl_s": ttl}))


def _is_first_login(client: api_client.Client) -> bool:
    """Return whether the context still contains the one-time secret from `server init`."""
    try:
        return client.call(api_client.Ask(path=f"{api_client.ADMIN}/whoami")).as_(base.Who).first
    except api_client.ProblemError as problem:
        if problem.problem.code == "unauthenticated":
            return False
        raise


@click.command()
@options.system
def logout() -> int:
    """Revoke the current context's token and remove it from the context."""
    console = session.current()
    context = _context(console)
    try:
        console.post(f"{api_client.ADMIN}/logout")
    except api_client.ProblemError as problem:
        if problem.problem.code != "unauthenticated":
            raise
        console.message("the token of this context had already expired or been revoked")
    _store_token(console, context, "")
    console.message("logged out")
    return exits.Exit.OK


def _context(console: session.Session) -> str:
    """Return the name of the context in which a login stores its token. If the user selected the system by its
    address rather than by a context, the name is the system's host name.
    """
    current = "" if _is_selected_by_address(console) else contexts.read(contexts.path(console.environment)).current
    return console.context or current or _host(console.system())


def _store_token(console: session.Session, name: str, token: str) -> None:
    """Store a token in the context called `name`. If the user selected the system by its address and CA, create the
    context from those values.
    """
    place = contexts.path(console.environment)
    system_context = console.system()
    elsewhere = _is_selected_by_address(console)

    def changed(known: contexts.Contexts) -> contexts.Contexts:
        context = known.contexts[name] if name in known.contexts and not elsewhere else system_context
        token_held = contexts.Context(context.server, context.ca, token)
        return contexts.Contexts(known.current or name, {**known.contexts, name: token_held})

    try:
        contexts.change(place, changed)
    except OSError as problem:
        raise errors.UsageError(
            f"{place} cannot be written: {redaction.reason(problem)}",
            hint=f"set {contexts.VARIABLE} to the path of a contexts file that you can write",
        ) from problem
    if console.environment.get(session.TOKEN):
        console.message(f"{session.TOKEN} is set and takes precedence over the token in the context")


def _is_selected_by_address(console: session.Session) -> bool:
    """Return whether the system was given by its address and CA rather than by a context."""
    return bool(console.server or console.environment.get(session.SERVER)) and session.CA in console.environment


def _host(context: contexts.Context) -> str:
    return https.parse_address(context.servers[0])[0]
