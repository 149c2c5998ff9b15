"""The `tiercast server init` command, registered in the entry-point group `tiercast.server`."""

import ipaddress
import os
import pathlib
import socket
import time

import click

from tiercast import errors
from tiercast.common import endpoints, redaction, settings
from tiercast_cli.console import yes_option
from tiercast_core.host import file_status
lazy from coordinator.runtime.store import engine
lazy from tiercast.common import clock, limits
lazy from tiercast.connection import api_client, contexts, https, retry
lazy from tiercast_cli.local.coordinator import bootstrap, init_defaults
lazy from tiercast_core.document import expansion, model
lazy from tiercast_core.host import machine_addresses, staging

READY_S = 120.0  # a first start takes a few seconds on an idle machine


def _check_writable(path: pathlib.Path) -> None:
    """Raise `UsageError` if the context file cannot be read or replaced."""
    try:
        contexts.change(path, lambda known: known)
    except OSError as problem:
        hint = f"set {contexts.VARIABLE} to use a different file"
        raise errors.UsageError(f"{path} cannot be written: {redaction.reason(problem)}", hint=hint) from problem


@click.command()
@click.option("--dir", "directory", default=None, help="Directory of the new server (default /var/lib/tiercast).")
@click.option("--name", default=None, help="Name of this server [default: the host name].")
@click.option(
    "--address",
    default=None,
    help=(
        "DNS name or IP address at which other servers reach this machine [default: its only IP address]. A name is "
        "recommended, because it survives a change of the IP address. With `auto`, the system stays a single server, "
        "which listens on all IPv4 addresses, whatever they are."
    ),
)
@click.option(
    "--etcd-port", type=click.IntRange(1, 65535), metavar="PORT", help="Also serve the etcd API on this port."
)
@click.option(
    "--now", is_flag=True, help="Also install and start the systemd service, and wait until the API responds."
)
@click.option("--site", default="central", show_default=True, help="Name of the master site.")
@click.option(
    "--master-domain",
    default="main",
    show_default=True,
    help="Name of the master domain. The name cannot be changed later.",
)
@click.option("--fqdn", default=None, help="Fully qualified name of the master domain [default: DOMAIN.example].")
@click.option(
    "--context",
    default=None,
    help="Name of the new CLI context (saved connection settings) [default: the server's name].",
)
@click.option(
    "--store",
    default="raft",
    show_default=True,
    metavar="ENGINE",
    help="Backend of the coordinator's store: `raft` (built in) or etcd://host:port[,host:port]/prefix.",
)
@click.option(
    "--store-ca",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="PEM file with the CA of etcd's certificates. This option enables TLS for all etcd connections.",
)
@click.option(
    "--store-user-file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="File whose first line is `user:password` for etcd.",
)
@click.option(
    "--store-cert",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="PEM file with the client certificate for etcd, if etcd requires one.",
)
@click.option(
    "--store-key",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="Private key for --store-cert, if the key is in a separate file.",
)
@yes_option.accepted
def init(  # noqa: PLR0913 one parameter per option
    *,
    directory: str | None,
    name: str | None,
    address: str | None,
    now: bool,
    site: str,
    master_domain: str,
    fqdn: str | None,
    context: str | None,
    store: str,
    store_ca: pathlib.Path | None,
    store_user_file: pathlib.Path | None,
    store_cert: pathlib.Path | None,
    store_key: pathlib.Path | None,
    etcd_port: int | None = None,
) -> None:
    """Create the first server of a new system.

    The command creates the certificate authority, the server's identity, an initial configuration, and a one-time
    secret for the first login.
    """
    layout = settings.find_layout(os.environ, directory)
    name, address = _server_name_or_default(name), _address(address)
    fqdn = fqdn or f"{master_domain}.example"
    wanted = bootstrap.FirstServerOptions(
        name=name, address=address, site=site, master_domain=master_domain, fqdn=fqdn, etcd_port=etcd_port
    )
    document = bootstrap.validate_document(bootstrap.basic_document(wanted))
    path = contexts.path(os.environ)
    _check_writable(path)  # before anything is created: the token exists in this file alone
    etcd_access = engine.access_from_options(store, store_ca, store_user_file, store_cert, store_key)
    existed = file_status.exists(layout.root)
    result = bootstrap.initialise(layout, wanted, document, clock.SystemClock(), clock.SystemRandom(), etcd_access)
    url = f"https://{endpoints.Endpoint(expansion.LOOPBACK if address == model.AUTO else address, limits.PORT_WS)}"
    try:
        contexts.write_context(path, context or name, url, result.ca_pem, result.token.text)
    except BaseException:
        staging.undo_creation(layout.root, existed=existed)
        raise
    click.echo(f"created cluster {result.cluster} in {layout.root}", err=True)
    if etcd_access is not None:
        click.echo(f"the coordinator will keep its store in {etcd_access.address}", err=True)
    click.echo(f"saved the one-time secret and the CA in {path} (context {context or name})", err=True)
    click.echo(f"this machine is the server {name} of the site {site}, with the address {address}", err=True)
    if endpoints.is_address(address) and not ipaddress.ip_address(address).is_loopback:
        click.echo("note: if this address can change, give the server a DNS name before other sites join", err=True)
    if now:
        _install_and_wait(layout, path, context or name)
    _print_next_steps(layout, is_running=now)


def _server_name_or_default(given: str | None) -> str:
    return init_defaults.name(socket.gethostname()) if given is None else given


def _address(given: str | None) -> str:
    if given is not None:
        return given
    address = init_defaults.address(machine_addresses.ipv4() or machine_addresses.ipv6())
    if address == init_defaults.LOOPBACK:
        click.echo("warning: this machine has only a loopback address, so no other machine can join", err=True)
    return address


def _install_and_wait(layout: settings.ServerDirectoryLayout, path: pathlib.Path, context: str) -> None:
    """Run `tiercast server install --now`, and wait until the coordinator responds."""
    current = click.get_current_context()
    assert current.parent is not None
    assert isinstance(current.parent.command, click.Group)
    install = current.parent.command.get_command(current.parent, "install")
    assert install is not None
    try:
        current.invoke(install, directory=str(layout.root), now=True)
    except errors.TiercastError:
        click.echo("the server has been created, but its service was not started", err=True)
        _print_next_steps(layout, is_running=False)
        raise
    client = https.HttpsClient(contexts.read(path).contexts[context])
    patience = retry.RetryBudget(clock.SystemClock(), time.sleep, READY_S)
    while True:
        try:
            client.call(api_client.Ask(path=f"{api_client.CFG}/revisions/active"))
        except errors.TiercastError:
            if not patience.wait_for_retry():
                raise
        else:
            return


def _print_next_steps(layout: settings.ServerDirectoryLayout, *, is_running: bool) -> None:
    for line in (
        "next:",
        *(() if is_running else (f"  tiercast server run --dir {layout.quoted_root}",)),
        "  tiercast login                        create your account with the secret",
        "  tiercast token create --server NAME   print the join command for server NAME",
        "  tiercast backup create -o FILE        back up the system; store FILE elsewhere",
    ):
        click.echo(line, err=True)
