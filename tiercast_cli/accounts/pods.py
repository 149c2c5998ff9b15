"""Defines `tiercast admin pods`, which decides which Kubernetes pods may log in with their service accounts."""

from typing import Any

import click

from tiercast.api import pods as api
from tiercast.connection import api_client
from tiercast_cli.accounts import admin, sso
from tiercast_cli.console import command_group, exits, options, session, yes_option
from tiercast_cli.console.output import printing

PODS = f"{api_client.ADMIN}/pods"
_FORMS = ("table", "json", "yaml")


@click.group(cls=command_group.Group)
def pods() -> None:
    """Let Kubernetes pods log in with their service accounts."""


@pods.command()
@options.system
@printing.output_option(*_FORMS)
def show(form: str) -> int:
    """Show the trusted Kubernetes cluster, and the scopes of its service accounts."""
    console = session.current()
    answer = console.client().call(api_client.Ask(path=PODS))
    current = answer.as_(api.SettingsView)
    if printing.print_structured(console, form, answer.body):
        return exits.Exit.OK
    facts = {
        "issuer": current.issuer or "not read yet",
        "audience": current.audience,
        "signing keys": current.signing_keys,
        "configured by": "the Helm chart" if current.from_chart else "an administrator",
    }
    console.say("\n".join(f"{name:<16}{value}" for name, value in facts.items()))
    rows = [
        (one.service_account, one.role, str(one.sessions), ", ".join(one.chart_scopes), ", ".join(one.added_scopes))
        for one in current.service_accounts
    ]
    if rows:
        header = ("SERVICE ACCOUNT", "ROLE", "SESSIONS", "SCOPES FROM THE CHART", "ADDED SCOPES")
        console.say_coloured(["", *printing.table(header, rows)])
    else:
        console.message("no pod can log in yet; run: tiercast admin pods allow NAMESPACE/NAME --scope SCOPE")
    for warning in current.warnings:
        console.message(f"warning: {warning}")
    return exits.Exit.OK


@pods.command(epilog=options.examples("tiercast admin pods allow shop/web --scope kv:shop/:r --scope reveal:shop/"))
@click.argument("service_account", metavar="NAMESPACE/NAME")
@click.option(
    "--scope",
    "scopes",
    multiple=True,
    required=True,
    metavar="SCOPE",
    help="Give the pods a scope such as kv:shop/:r. Can be repeated.",
)
@options.system
@printing.output_option(*_FORMS)
@yes_option.accepted
def allow(service_account: str, scopes: tuple[str, ...], form: str) -> int:
    """Give scopes to the pods of a service account.

    The scopes replace those of an earlier `pods allow`, and add to those from the Helm chart. They also apply to pods
    that are already logged in.
    """
    return _post(session.current(), "/service-accounts", {"service_account": service_account, "scopes": scopes}, form)


@pods.command()
@click.argument("service_account", metavar="NAMESPACE/NAME")
@options.system
@printing.output_option(*_FORMS)
@yes_option.accepted
def remove(service_account: str, form: str) -> int:
    """Take away the scopes that `pods allow` has given. The pods lose them immediately."""
    return _post(session.current(), "/service-accounts/remove", {"service_account": service_account}, form)


@pods.command(epilog=options.examples("tiercast admin pods configure --issuer https://oidc.example.com/clusters/main"))
@click.option("--issuer", required=True, metavar="URL", help="Trust the cluster with this service account issuer.")
@click.option("--audience", default=api.AUDIENCE, show_default=True, help="Accept only tokens with this audience.")
@click.option("--ca", metavar="FILE", help="Verify the issuer with the CA in FILE, not with the operating system's.")
@options.system
@printing.output_option(*_FORMS)
@yes_option.accepted
def configure(issuer: str, audience: str, ca: str | None, form: str) -> int:
    """Trust the service accounts of a Kubernetes cluster, if Tiercast itself runs elsewhere.

    The Helm chart does this for its own cluster. Another issuer or audience ends the sessions of all pods.
    """
    request = {"issuer": issuer, "audience": audience, "ca_pem": sso.read_ca_file(ca) if ca else ""}
    return _post(session.current(), "", request, form)


@pods.command()
@options.yes
@options.system
@printing.output_option(*_FORMS)
def disable(form: str, *, yes: bool) -> int:
    """Turn the login of pods off, remove its settings, and end the sessions of all pods."""
    console = session.current()
    if not yes and not console.confirmed(
        "remove the scopes of all service accounts, and end the sessions of all pods?"
    ):
        console.message("nothing was changed")
        return exits.Exit.OK
    return _post(console, "/disable", {}, form)


def _post(console: session.Session, path: str, request: dict[str, Any], form: str) -> int:
    return admin.print_change_result(console, console.post(PODS + path, request), form)
