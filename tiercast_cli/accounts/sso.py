"""Defines `tiercast sso`, which configures single sign-on and maps the identity provider's groups to roles."""

import pathlib
from typing import Any

import click

from tiercast import errors
from tiercast.api import sso as api
from tiercast.common import durations, redaction
from tiercast.connection import api_client, https, pem
from tiercast_cli.accounts import admin, sso_login
from tiercast_cli.console import command_group, exits, options, session, yes_option
from tiercast_cli.console.output import printing

SSO = f"{api_client.ADMIN}/sso"
CA_BYTES = 48 * 1024  # leaves space for the other settings in a request of 64 KiB
_FORMS = ("table", "json", "yaml")


@click.group(cls=command_group.Group)
def sso() -> None:
    """Configure single sign-on with OpenID Connect."""


@sso.command(
    epilog=options.examples(
        "tiercast sso configure --issuer https://login.example.com --client-id tiercast --secret-name sso/client",
        "tiercast sso configure --session-ttl 8h",
    )
)
@click.option("--issuer", metavar="URL", help="Use the identity provider with this issuer URL.")
@click.option(
    "--client-id",
    metavar="ID",
    help="Use this client ID, which the identity provider has assigned to Tiercast.",
)
@click.option(
    "--secret-name",
    metavar="NAME",
    help=(
        "Read the client secret from this stored secret (see `tiercast secret put`). Omit this option if Tiercast is "
        "registered as a public client, which has no secret."
    ),
)
@click.option(
    "--ca",
    metavar="FILE",
    help=(
        "Verify the identity provider's TLS certificate with the CA in this file [default: the operating system's CAs]."
    ),
)
@click.option(
    "--proxy",
    metavar="URL",
    help="Make the coordinator connect to the identity provider through this HTTP proxy.",
)
@click.option(
    "--web-url",
    "web_urls",
    multiple=True,
    metavar="URL",
    help="Allow logins to the web UI at this address. Can be repeated [default: the context's addresses].",
)
@click.option(
    "--oidc-scope",
    "oidc_scopes",
    multiple=True,
    metavar="SCOPE",
    help="Request this OpenID Connect scope from the identity provider. Can be repeated [default: email, profile].",
)
@click.option(
    "--username-claim",
    metavar="CLAIM",
    help="Read the user name from this OpenID Connect claim [default: email].",
)
@click.option(
    "--groups-claim",
    metavar="CLAIM",
    help="Read a user's groups from this OpenID Connect claim [default: groups].",
)
@click.option("--display-name", metavar="TEXT", help="Show the identity provider under this name on the login page.")
@click.option("--session-ttl", "session_ttl_s", type=options.Duration(),
              help="Make each new single sign-on session expire after this time [default: 12h].")  # fmt: skip
@options.system
@printing.output_option(*_FORMS)
@yes_option.accepted
def configure(form: str, ca: str | None, **option_values: Any) -> int:  # noqa: ANN401 the options, as click converts them
    """Turn single sign-on on, or change its settings.

    The coordinator contacts the identity provider before it saves the settings. If you omit an option, its setting
    keeps the current value. To remove the client secret, the CA, the proxy or the display name, give the option an
    empty value.
    """
    console = session.current()
    client = console.client()
    changes = {name: value for name, value in option_values.items() if value not in {None, ()}}
    if ca is not None:
        changes["ca_pem"] = read_ca_file(ca) if ca else ""
    is_new = _current(client) is None
    if is_new:
        changes.setdefault("web_urls", _addresses(console))
    result = _post(console, "", changes, form)
    current = _current(client) if is_new or "web_urls" in changes else None
    if current is not None:
        console.message("register these redirect URIs with the identity provider:")
        for uri in _redirect_uris(current):
            console.message(f"  {uri}")
    if is_new:
        console.message(
            "a user can log in only after you map one of the user's groups to a role: tiercast sso map GROUP ROLE"
        )
    return result


def read_ca_file(file: str) -> str:
    """Return the certificates of an identity provider's CA. Raises `UsageError` or `TooLargeError`."""
    try:
        with pathlib.Path(file).open("rb") as stream:
            data = stream.read(CA_BYTES + 1)
        if len(data) > CA_BYTES:
            raise errors.TooLargeError(
                f"{file} is too large (limit {CA_BYTES // 1024} KiB)",
                hint="put only the identity provider's CA in the file",
            )
        text = pem.certificates(data)
    except (OSError, errors.UsageError) as problem:
        raise errors.UsageError(f"cannot read {file}: {redaction.reason(problem)}") from None
    if "-----BEGIN" not in text:
        raise errors.UsageError(
            f"{file} contains no certificate",
            hint="use a PEM file, in which a certificate begins with -----BEGIN CERTIFICATE-----",
        )
    return text


def _addresses(console: session.Session) -> list[str]:
    endpoints = map(https.parse_address, console.system().servers)
    return [f"https://[{host}]:{port}" if ":" in host else f"https://{host}:{port}" for host, port in endpoints]


def _current(client: api_client.Client) -> api.SettingsView | None:
    try:
        return client.call(api_client.Ask(path=SSO)).as_(api.SettingsView)
    except api_client.ProblemError as problem:
        if problem.problem.code != errors.NotFoundError.code:
            raise
        return None


def _redirect_uris(current: api.SettingsView) -> list[str]:
    return [origin + api.CALLBACK for origin in (*current.web_urls, sso_login.redirect_origin(sso_login.PORT))]


@sso.command()
@options.system
@printing.output_option(*_FORMS)
def show(form: str) -> int:
    """Show the single sign-on settings, and the role that each group is mapped to."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=SSO))
    current = answer.as_(api.SettingsView)
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    facts = {
        "issuer": current.issuer,
        "display name": current.display_name,
        "client ID": current.client_id,
        "client secret": f"stored as {current.secret_name}" if current.secret_name else "none (public client)",
        "trusted CAs": "the configured CA" if current.ca_pem else "those of the operating system",
        "proxy": current.proxy,
        "redirect URIs": ", ".join(_redirect_uris(current)),
        "OIDC scopes": " ".join(dict.fromkeys(("openid", *current.oidc_scopes))),
        "username claim": current.username_claim,
        "groups claim": current.groups_claim,
        "sessions": f"{current.sessions:,} active; each lasts up to {durations.format_duration(current.session_ttl_s)}",
    }
    console.say("\n".join(f"{name:<16}{value}" for name, value in facts.items() if value))
    if current.groups:
        rows = [
            (group.group, admin.format_role(group.role, group.sites), ", ".join(group.scopes))
            for group in current.groups
        ]
        console.say_coloured(["", *printing.table(("GROUP", "ROLE", "SCOPES"), rows)])
    else:
        console.message(
            "no group is mapped to a role, so nobody can log in with single sign-on; run: tiercast sso map GROUP ROLE"
        )
    return exits.Exit.OK


@sso.command(
    "map",
    epilog=options.examples(
        "tiercast sso map platform administrator",
        "tiercast sso map support-north operator --label region=north",
        "tiercast sso map developers operator --scope cfg:r --scope kv:app/:rw",
    ),
)
@click.argument("group")
@click.argument("role", type=click.Choice(admin.ROLES))
@click.option(
    "--site",
    "sites",
    multiple=True,
    callback=options.split_entries,
    metavar="SITE",
    help="Limit the group's members to this site, or to the sites that match a pattern. Can be repeated.",
)
@click.option("--label", "labels", multiple=True, callback=options.split_entries, metavar="KEY=VALUE",
              help="Limit the group's members to the sites with this label. Can be repeated.")  # fmt: skip
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    metavar="SCOPE",
    help="Limit the group's members to a scope such as cfg:r or kv:app/:rw. Can be repeated.",
)
@options.system
@printing.output_option(*_FORMS)
@yes_option.accepted
def map_group(
    *,
    group: str,
    role: str,
    sites: tuple[str, ...],
    labels: tuple[str, ...],
    scopes: tuple[str, ...],
    form: str,
) -> int:
    """Give a Tiercast role to the members of a group at the identity provider.

    If the group is already mapped to a role, the new mapping replaces the old mapping. The new mapping also applies
    to users who are already logged in.
    """
    request = {"group": group, "role": role, "scopes": scopes, **admin.site_limit(sites, labels)}
    return _post(session.current(), "/groups", request, form)


@sso.command()
@click.argument("group")
@options.system
@printing.output_option(*_FORMS)
@yes_option.accepted
def unmap(group: str, form: str) -> int:
    """Remove the mapping of a group to a role. The group's members lose the role immediately."""
    return _post(session.current(), "/groups/remove", {"group": group}, form)


@sso.command(epilog=options.examples("tiercast sso revoke ada@example.com", "tiercast sso revoke --all"))
@click.argument("name", required=False, default="")
@click.option("--all", "everyone", is_flag=True, help="End the sessions of all single sign-on users.")
@options.system
@printing.output_option(*_FORMS)
@yes_option.accepted
def revoke(name: str, form: str, *, everyone: bool) -> int:
    """End all single sign-on sessions of a user immediately.

    The user can log in again unless you also disable the user at the identity provider.
    """
    return _post(session.current(), "/sessions/revoke", {"name": name, "everyone": everyone}, form)


@sso.command()
@options.yes
@options.system
@printing.output_option(*_FORMS)
def disable(form: str, *, yes: bool) -> int:
    """Turn single sign-on off, remove its settings, and log out everyone who has used it to log in."""
    console = session.current()
    if not yes and not console.confirmed(
        "remove the settings and group mappings, and end all single sign-on sessions?"
    ):
        console.message("nothing was changed")
        return exits.Exit.OK
    return _post(console, "/disable", {}, form)


def _post(console: session.Session, path: str, request: dict[str, Any], form: str) -> int:
    return admin.print_change_result(console, console.post(SSO + path, request), form)
