"""`tiercast server init`, found by entry point (`tiercast.server`)."""

import os
import pathlib

import click

from coordinator import errors
from coordinator.host import settings
from coordinator.support import redaction


def _check_writable(path: pathlib.Path) -> None:
    """Raises `UsageError` where the contexts cannot be read or replaced."""
    from coordinator.host import contexts  # noqa: PLC0415 as below

    try:
        contexts.change(path, lambda known: known)
    except OSError as problem:
        hint = f"name another file by {contexts.VARIABLE}"
        raise errors.UsageError(
            f"{path} cannot be written: {redaction.reason(problem)}", hint=hint
        ) from problem


@click.command()
@click.option(
    "--dir", "directory", default=None, help="Directory of the new server (default /var/lib/tiercast)."
)
@click.option("--name", required=True, help="Name of this server.")
@click.option("--address", required=True, help="Address of this machine where other servers reach it.")
@click.option("--site", default="central", show_default=True, help="Name of the master site.")
@click.option(
    "--master-domain", default="main", show_default=True, help="Name of the master domain; never changes."
)
@click.option("--fqdn", default=None, help="Its fully qualified name [default: DOMAIN.example].")
@click.option("--context", default=None, help="Name of the new context [default: the server's name].")
@click.option(
    "--store",
    default="raft",
    show_default=True,
    metavar="ENGINE",
    help="Engine of MIC's store: `raft` (built in), or etcd://host:port[,host:port]/prefix.",
)
@click.option(
    "--store-ca",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="CA of etcd's certificates, in PEM; with it every connection uses TLS.",
)
@click.option(
    "--store-user-file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="A file with `user:password` of etcd in its first line.",
)
@click.option(
    "--store-cert",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="The certificate to show to an etcd that asks for one, in PEM.",
)
@click.option(
    "--store-key",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="Its private key, where that is in a file of its own.",
)
def init(  # noqa: PLR0913 one parameter per option
    *,
    directory: str | None,
    name: str,
    address: str,
    site: str,
    master_domain: str,
    fqdn: str | None,
    context: str | None,
    store: str,
    store_ca: pathlib.Path | None,
    store_user_file: pathlib.Path | None,
    store_cert: pathlib.Path | None,
    store_key: pathlib.Path | None,
) -> None:
    """Create the first server of a new system: authority, identity, basic document, and a one-time secret for the
    first login.
    """
    from coordinator import limits  # noqa: PLC0415 heavy from here on, and only this command needs it
    from coordinator.host import clock, contexts, staging  # noqa: PLC0415
    from coordinator.runtime.server_commands import bootstrap  # noqa: PLC0415
    from coordinator.runtime.store import engine  # noqa: PLC0415

    layout = settings.Layout(settings.read(os.environ, {"dir": directory}).dir)
    fqdn = fqdn or f"{master_domain}.example"
    wanted = bootstrap.First(name=name, address=address, site=site, master_domain=master_domain, fqdn=fqdn)
    document = bootstrap.checked(bootstrap.basic_document(wanted))
    path = contexts.path(os.environ)
    _check_writable(path)  # before anything is created: the token exists in this file alone
    used = engine.wanted(store, store_ca, store_user_file, store_cert, store_key)
    existed = layout.root.exists()
    made = bootstrap.initialise(layout, wanted, document, clock.SystemClock(), clock.SystemRandom(), used)
    url = f"https://{f'[{address}]' if ':' in address else address}:{limits.PORT_WS}"
    try:
        contexts.write_context(path, context or name, url, made.ca_pem, made.token.text)
    except BaseException:
        staging.emptied(layout.root, existed=existed)
        raise
    click.echo(f"cluster {made.cluster} made in {layout.root}", err=True)
    if used is not None:
        click.echo(f"MIC's store will be in {used.address}", err=True)
    click.echo(f"the one-time secret and the CA are in {path} (context {context or name})", err=True)
    for line in (
        "next:",
        f"  tiercast server run --dir {layout.word}",
        "  tiercast login                        creates your account with the secret",
        "  tiercast token create --server NAME   prints one command for the machine NAME",
        f"  tiercast server export-keys --dir {layout.word} -o FILE",
        "                                        a copy of the keys, to be kept elsewhere",
    ):
        click.echo(line, err=True)
