"""Defines `tiercast admin` (alias `user`), which manages user accounts, service accounts and their API tokens."""

import pathlib
import re
import shlex
import urllib.parse

import click

from tiercast import errors
from tiercast.api import base, people
from tiercast.common import redaction
from tiercast.connection import api_client
from tiercast_cli.console import command_group, completion, exits, options, password_prompt, session, yes_option
from tiercast_cli.console.output import printing
from tiercast_cli.programs import program_files
from tiercast_core.trust import tokens

PEOPLE = f"{api_client.ADMIN}/people"
TOKENS = f"{api_client.ADMIN}/access/tokens"
ROLES = ("viewer", "operator", "administrator")
_DOMAIN = options.selector_option(
    "--domain",
    single=True,
    metavar="NAME",
    help="Act on the accounts of this domain [default: your account's domain].",
)
_SITE = click.option(
    "--site",
    "sites",
    multiple=True,
    callback=options.split_entries,
    metavar="SITE",
    help="Limit the account to this site, or to the sites that match a pattern. Can be repeated.",
)
_LABEL = click.option("--label", "labels", multiple=True, callback=options.split_entries, metavar="KEY=VALUE",
                      help="Limit the account to the sites with this label. Can be repeated.")  # fmt: skip
_RESULT_FORMS = ("table", "json", "yaml")
_FORMS = ("table", "wide", "json", "yaml", "name")


@click.group(cls=command_group.Group, commands=command_group.LazyCommands({"pods": f"{__package__}.pods:pods"}))
def admin() -> None:
    """Manage user accounts, service accounts and API tokens.

    The command name `user` is an alias of `admin`.
    """


@admin.command()
@click.argument("name")
@_DOMAIN
@click.option(
    "--role",
    type=click.Choice(ROLES),
    default="viewer",
    show_default=True,
    help="Give the account this role.",
)
@click.option(
    "--no-password",
    is_flag=True,
    help="Create a service account, which has no password and uses only tokens.",
)
@click.option("--note", default="", help="Store a note, which the `list` command shows.")
@_SITE
@_LABEL
@password_prompt.from_stdin
@options.system
@printing.output_option(*_RESULT_FORMS)
@yes_option.accepted
def add(  # noqa: PLR0913 one parameter per option
    *,
    name: str,
    domain: str,
    role: str,
    note: str,
    sites: tuple[str, ...],
    labels: tuple[str, ...],
    no_password: bool,
    from_stdin: bool,
    form: str,
) -> int:
    """Add a user account or a service account."""
    console = session.current()
    client = console.client()
    password = "" if no_password else password_prompt.read_new_password(console, from_stdin=from_stdin, whose=name)
    body = {"name": name, "domain": domain, "role": role, "password": password, "note": note}
    ask = console.build_post(PEOPLE, {**body, **site_limit(sites, labels)})
    return print_change_result(console, client.call(ask), form)


def site_limit(sites: tuple[str, ...], labels: tuple[str, ...]) -> dict[str, people.SiteLimit]:
    """Convert `--site` and `--label` to the request field that limits an account to some sites."""
    return {"sites": people.SiteLimit(",".join(sites), ",".join(labels))} if sites or labels else {}


@admin.command("list")
@_DOMAIN
@options.system
@printing.output_option(*_FORMS)
def list_people(domain: str, form: str) -> int:
    """List the accounts that you are allowed to see."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=f"{PEOPLE}?{urllib.parse.urlencode({'domain': domain})}"))
    result = answer.as_(people.PeopleView).people
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(f"{item.name}@{item.domain}" for item in result))
    elif result:
        wide = form == "wide"
        head = ("NAME", "DOMAIN", "ROLE", "PASSWORD", "TOKENS", *(("CREATED", "BY") if wide else ()), "NOTE")
        console.say_coloured(printing.table(head, [_account_row(item, wide=wide) for item in result]))
    else:
        console.message(
            "there are no accounts yet; run `tiercast login`, which creates the first account with the one-time "
            "secret from `server init`"
        )
    return exits.Exit.OK


def format_role(role: str, sites: people.SiteLimit | None) -> str:
    """Format an account's access role together with the sites that it is limited to."""
    return role if sites is None else f"{role} at {' with '.join(filter(None, (sites.site, sites.label)))}"


def _account_row(person: people.PersonView, *, wide: bool) -> tuple[str, ...]:
    created = (printing.format_time(person.made), person.by) if wide else ()
    return (
        person.name,
        person.domain,
        format_role(person.role, person.sites),
        "yes" if person.password else "no",
        str(person.tokens),
        *created,
        person.note,
    )


@admin.command()
@click.argument("name", shell_complete=completion.complete_accounts)
@_DOMAIN
@options.yes
@options.system
@printing.output_option(*_RESULT_FORMS)
def remove(name: str, domain: str, form: str, *, yes: bool) -> int:
    """Remove an account and revoke all its tokens immediately."""
    console = session.current()
    client = console.client()
    if not yes and not console.confirmed(f"remove the account {name} and revoke all its tokens?"):
        console.message("nothing was changed")
        return exits.Exit.OK
    return send_deletion(console, client, _account_path(client, name, domain), form)


@admin.command()
@click.argument("name", shell_complete=completion.complete_accounts)
@click.argument("role", type=click.Choice(ROLES))
@_DOMAIN
@_SITE
@_LABEL
@click.option(
    "--all-sites", is_flag=True, help="Give the account access to all sites by removing its site restriction."
)
@options.system
@printing.output_option(*_RESULT_FORMS)
@yes_option.accepted
def role(  # noqa: PLR0913 one parameter per option
    *,
    name: str,
    role: str,
    domain: str,
    sites: tuple[str, ...],
    labels: tuple[str, ...],
    all_sites: bool,
    form: str,
) -> int:
    """Change an account's role or site restriction.

    The change also applies to the account's existing tokens.
    """
    if all_sites and (sites or labels):
        raise errors.UsageError("--all-sites cannot be combined with --site or --label")
    console = session.current()
    client = console.client()
    body = {"role": role, **({"sites": people.SiteLimit()} if all_sites else site_limit(sites, labels))}
    ask = console.build_post(f"{_account_path(client, name, domain)}/role", body)
    return print_change_result(console, client.call(ask), form)


@admin.command()
@click.argument("name", required=False, callback=options.not_empty, shell_complete=completion.complete_accounts)
@_DOMAIN
@password_prompt.from_stdin
@options.system
@printing.output_option(*_RESULT_FORMS)
@yes_option.accepted
def passwd(name: str | None, domain: str, form: str, *, from_stdin: bool) -> int:
    """Change your own password or, as an administrator, the password of NAME.

    Changing a password logs the account out of its other sessions. To change your own password with
    --password-stdin, give two lines: the current password, then the new password.
    """
    console = session.current()
    client = console.client()
    account = _fetch_own_account(client)
    own = name in {None, account.name} and domain in {"", account.domain}
    present = (
        password_prompt.read_current_password(console, from_stdin=from_stdin, question="current password: ")
        if own
        else ""
    )
    owner = name or account.name
    new = password_prompt.read_new_password(console, from_stdin=from_stdin, whose=owner)
    path = f"{_account_path(client, owner, domain or account.domain)}/password"
    answer = client.call(console.build_post(path, {"password": new, "present": present}))
    return print_change_result(console, answer, form)


# --- tokens -----------------------------------------------------------------------------------------------------------


@admin.group()
def token() -> None:
    """Create, list, renew and revoke API tokens.

    A new server cannot use an API token to join the system. A new server needs a join token, which you create with
    `tiercast token create`.
    """


@token.command(
    epilog=options.examples(
        "tiercast admin token create ci --ttl 30d --scope cfg:r --scope kv:app/:rw",
        "tiercast admin token create ci --role viewer -o name",
        "tiercast admin token create postgres --scope kv:/kv//service/:rw --certificate /etc/patroni/tiercast",
    )
)
@click.argument("name", required=False, callback=options.not_empty, shell_complete=completion.complete_accounts)
@_DOMAIN
@click.option(
    "--ttl",
    type=options.Duration(),
    default="90d",
    help="Make the token expire after this time, even while it is in use [default: after 90 days without use].",
)
@click.option(
    "--role",
    default="",
    type=click.Choice(("", *ROLES)),
    help="Limit the token to this role [default: the account's role].",
)
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    metavar="SCOPE",
    help=(
        "Limit the token to a scope such as cfg, cfg:r, kv:app/:rw, schema:app/, reveal:app/, deploy:shop, "
        "people:operator or audit. Can be repeated."
    ),
)
@click.option("--note", default="", help="Store a note, which the `list` command shows.")
@click.option(
    "--certificate",
    "folder",
    metavar="DIR",
    type=click.Path(path_type=pathlib.Path, file_okay=False),
    help=(
        "Also write a TLS client certificate and its private key to this directory, for use by etcd clients. The "
        "certificate has the same permissions as the token."
    ),
)
@options.system
@printing.output_option("table", "json", "yaml", "name")
@yes_option.accepted
def create(  # noqa: PLR0913 one parameter per option
    *,
    name: str | None,
    domain: str,
    ttl: float,
    role: str,
    scopes: tuple[str, ...],
    note: str,
    folder: pathlib.Path | None,
    form: str,
) -> int:
    """Create an API token for the account NAME or for your own account.

    The token is printed only once. With the scope deploy:APPLICATION, schema:PREFIX or reveal:PREFIX, a missing account
    NAME is added as a service account.
    """
    console = session.current()
    body: dict[str, object] = {"name": name or "", "domain": domain, "role": role, "scopes": scopes, "note": note}
    if click.get_current_context().get_parameter_source("ttl") is not click.core.ParameterSource.DEFAULT:
        body["ttl_s"] = ttl
    if folder is not None:
        body["request_pem"] = program_files.signing_request(folder)
    answer = console.post(TOKENS, body)
    issued = answer.as_(people.Issued)
    if folder is not None:
        program_files.write(folder, issued, console.system())
    structured = printing.format_structured(form, answer.body)
    console.say(issued.token if structured is None else structured)
    if issued.account_added:
        console.message(f"added the service account {issued.name} with the role {issued.role}")
    scope_text = ", ".join(issued.scopes) or "all operations of that role"
    end = "after 90 days without use" if issued.renewed_by_use else f"at {printing.format_time(issued.expires)}"
    console.message(
        f"created token {issued.id} for {issued.name} in domain {issued.domain} (role {issued.role}, {scope_text}). "
        f"The token expires {end} and is not shown again."
    )
    console.message(f"  To use the token, put it in the environment variable {session.TOKEN}.")
    if folder is not None:
        renew_command = f"tiercast admin token renew {shlex.quote(str(folder))}"
        console.message(
            f"  The client certificate, its key and the CA are in {folder}. Before the token expires, run: "
            f"{renew_command}"
        )
    return exits.Exit.OK


@token.command()
@click.argument("target", metavar="ID|DIR", type=click.Path())
@options.system
@printing.output_option(*_RESULT_FORMS)
@yes_option.accepted
def renew(target: str, form: str) -> int:
    """Make an API token valid for its original lifetime again.

    The token itself stays the same, so the programs that use it keep running. An administrator renews a token by its
    ID.

    If the token has a client certificate, give the directory DIR that `tiercast admin token create --certificate` has
    written, so that the certificate is renewed too. You then do not need to log in, because the token in DIR authorises
    the request.
    """
    console = session.current()
    if pathlib.Path(target).is_dir():
        return _renew_with_certificate(console, pathlib.Path(target), form)
    identifier = tokens.public_id(target.strip()) or target  # if a whole token was given, only its id is sent
    if not re.fullmatch("[0-9a-f]{12}", identifier):
        raise errors.UsageError(
            f"{redaction.redact_tokens(target)} is neither a directory nor the ID of a token",
            hint="run `tiercast admin token list` to see the IDs",
        )
    answer = console.post(f"{TOKENS}/{identifier}/renew")
    renewed = answer.as_(people.TokenView)
    printing.print_structured(console, form, answer.body)
    console.message(f"token {renewed.id} of {renewed.name} is valid until {printing.format_time(renewed.expires)}")
    return exits.Exit.OK


def _renew_with_certificate(console: session.Session, folder: pathlib.Path, form: str) -> int:
    client = console.client(program_files.load_context(folder))
    certificate_pem = (folder / program_files.CERTIFICATE).read_text(encoding="ascii")
    body = {"request_pem": program_files.renewal_request(folder), "certificate_pem": certificate_pem}
    answer = client.call(console.build_post(f"{TOKENS}/renew", body))
    renewed = answer.as_(people.Renewed)
    program_files.replace(folder, renewed)
    printing.print_structured(console, form, answer.body)
    console.message(f"token {renewed.id} and its certificate are valid until {printing.format_time(renewed.expires)}")
    return exits.Exit.OK


@token.command("list")
@click.argument("name", required=False, callback=options.not_empty, shell_complete=completion.complete_accounts)
@_DOMAIN
@options.system
@printing.output_option(*_FORMS)
def list_tokens(name: str | None, domain: str, form: str) -> int:
    """List API tokens, without their secrets."""
    console = session.current()
    query = urllib.parse.urlencode({"domain": domain, "person": name or ""})
    answer = console.client().call(api_client.Ask(path=f"{TOKENS}?{query}"))
    result = answer.as_(people.TokensView).tokens
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    if form == "name":
        console.say("\n".join(item.id for item in result))
    elif result:
        wide = form == "wide"
        head = (
            "ID",
            "NAME",
            "DOMAIN",
            "KIND",
            "ROLE",
            "SCOPES",
            "EXPIRES",
            *(("CREATED", "BY") if wide else ()),
            "NOTE",
        )
        console.say_coloured(printing.table(head, [_token_row(item, wide=wide) for item in result]))
    else:
        console.message("there are no API tokens")
    return exits.Exit.OK


def _token_row(token: people.TokenView, *, wide: bool) -> tuple[str, ...]:
    until = "never" if not token.expires else "expired" if token.expired else printing.format_time(token.expires)
    created = (printing.format_time(token.made), token.by) if wide else ()
    return (
        token.id,
        token.name,
        token.domain,
        token.kind,
        token.role,
        ", ".join(token.scopes),
        until,
        *created,
        token.note,
    )


@token.command()
@click.argument("token_id", metavar="ID")
@options.system
@printing.output_option(*_RESULT_FORMS)
@yes_option.accepted
def revoke(token_id: str, form: str) -> int:
    """Revoke an API token immediately."""
    console = session.current()
    identifier = tokens.public_id(token_id.strip()) or token_id  # if a whole token was given, only its id is sent
    path = f"{TOKENS}/{urllib.parse.quote(identifier, safe='')}"
    return send_deletion(console, console.client(), path, form)


# --- common -----------------------------------------------------------------------------------------------------------


def print_change_result(console: session.Session, answer: api_client.Answer, form: str) -> int:
    """Print the coordinator's description of a completed change on stderr, and return exit code 0. If `form` is
    JSON or YAML, also print the whole response on stdout.
    """
    printing.print_structured(console, form, answer.body)
    console.message(answer.as_(people.Done).detail)
    return exits.Exit.OK


def send_deletion(console: session.Session, client: api_client.Client, path: str, form: str) -> int:
    ask = api_client.Ask(method="DELETE", path=path, headers={"Idempotency-Key": console.random.token(16)})
    return print_change_result(console, client.call(ask), form)


def _fetch_own_account(client: api_client.Client) -> base.Who:
    return client.call(api_client.Ask(path=f"{api_client.ADMIN}/whoami")).as_(base.Who)


def _account_path(client: api_client.Client, name: str, domain: str) -> str:
    """Return the API path of an account. An empty `domain` means the caller's own domain."""
    parts = (domain or _fetch_own_account(client).domain, name)
    return "/".join((PEOPLE, *(urllib.parse.quote(part, safe="") for part in parts)))
