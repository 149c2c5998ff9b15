"""The `tiercast store` commands, which manage the coordinator's store on the machine of one of its members.

`status` and `snapshot` query the running coordinator, or read the files if it is stopped. Each of the other
commands states whether the coordinator must be stopped. Errors are raised as `TiercastError`, which the CLI turns
into a message and an exit code.
"""

import os
import pathlib
import sys

import click
lazy import anyio

from tiercast import errors
from tiercast.common import settings
from tiercast_cli.console import command_group, yes_option
from tiercast_cli.local.coordinator import cluster, recovery_options
lazy from coordinator.runtime import server_state
lazy from coordinator.runtime.cluster import member_list
lazy from coordinator.runtime.store import adoption, engine, etcd, handover, inspect, recovery
lazy from coordinator.runtime.store import rejoin as rejoining
lazy from coordinator.store import membership
lazy from tiercast.common import clock, endpoints
lazy from tiercast_core.host import disk, lock

_DIR = click.option(
    "--dir",
    "directory",
    default=None,
    help="The server's directory (default /var/lib/tiercast, or TIERCAST_DIR).",
)
_OUTPUT = click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    help="Write to this file, which must not exist yet.",
)


_CA = click.option(
    "--store-ca",
    "ca_file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="PEM file with the CA of etcd's certificates. This option enables TLS for all etcd connections.",
)
_USER = click.option(
    "--store-user-file",
    "user_file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="File whose first line is `user:password` for etcd.",
)
_CERT = click.option(
    "--store-cert",
    "cert_file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="PEM file with the client certificate for etcd, if etcd requires one.",
)
_KEY = click.option(
    "--store-key",
    "key_file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="Private key for --store-cert, if the key is in a separate file.",
)


@click.group(cls=command_group.Group)
def store() -> None:
    """Inspect, back up and recover the coordinator's store on this machine."""


store.add_command(cluster.form)
store.add_command(cluster.ready)


def _store(directory: str | None) -> inspect.StoreCommands:
    return etcd.store_commands_for(settings.ServerDirectoryLayout(settings.read(os.environ, {"dir": directory}).dir))


@store.command()
@_DIR
def status(directory: str | None) -> None:
    """Show the store's members, leader, revision, size and replication lag.

    The command queries the running coordinator. If the coordinator is stopped, the command reads the store's files
    instead.
    """
    for line in _store(directory).status():
        click.echo(line)


@store.command()
@_DIR
def check(directory: str | None) -> None:
    """Verify every checksum, digest and signature in the store.

    The coordinator on this machine must be stopped.
    """
    for line in _store(directory).check():
        click.echo(line)


@store.command()
@_OUTPUT
@_DIR
@yes_option.accepted
def snapshot(output: pathlib.Path, directory: str | None) -> None:
    """Write a consistent snapshot of the store to a file.

    The coordinator can keep running.
    """
    click.echo(_store(directory).snapshot(output.absolute()))


@store.command()
@_DIR
@yes_option.accepted
def upgrade(directory: str | None) -> None:
    """Raise the store to the newest feature level.

    All coordinators must already run a version that supports the newest feature level. Older Tiercast versions
    cannot open the upgraded store. The command therefore keeps a copy in the old format next to the store.

    The store's feature level is also raised automatically one day after the last coordinator was upgraded.
    """
    for line in _store(directory).upgrade():
        click.echo(line)


@store.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@_DIR
@yes_option.accepted
def restore(file: pathlib.Path, directory: str | None) -> None:
    """Create a single-member store from a snapshot.

    The coordinator must be stopped, and this server must not have a store yet.
    """
    for line in _store(directory).restore(file):
        click.echo(line)


@store.command()
@click.option(
    "--set",
    "wanted",
    required=True,
    metavar="LIST",
    help="List the new members (one, three or five), for example c1=10.1.0.11,c2=10.1.0.12,c3=10.1.0.13.",
)
@click.option(
    "-o",
    "--output",
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    help="Write the handover file, which the other members need for `tiercast store join`. The file "
    "contains private keys.",
)
@_DIR
def members(wanted: str, output: pathlib.Path | None, directory: str | None) -> None:
    """Hand the store over to a new set of members.

    The coordinator on this server must be stopped. If the store has several members, a majority of them is needed.
    This server's member counts towards the majority, and the rest of the majority must be running.

    If the store is in etcd, no data is moved, and this server's coordinator can keep running. With etcd, the
    command just gives the listed servers permission to run the coordinator.
    """
    local_store = _store(directory)
    if isinstance(local_store, etcd.EtcdCommands):
        for line in etcd.set_coordinators(
            _store_env(directory), local_store.used, membership.parse_addresses(wanted), output
        ):
            click.echo(line)
        click.echo(
            "next: run `tiercast store join FILE` on each of the other servers, then apply a configuration",
            err=True,
        )
        return
    for line in handover.hand_over(_store_env(directory), membership.parse_addresses(wanted), output):
        click.echo(line)
    click.echo("next:", err=True)
    click.echo(
        "  on each other member: tiercast store join FILE   (runs until a revision assigns it the mic role)",
        err=True,
    )
    click.echo(
        f"  on this server: tiercast server run{settings.dir_option(directory)}; then apply a "
        "configuration that has mic roles on exactly these servers",
        err=True,
    )


@store.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@_DIR
@yes_option.accepted
def join(file: pathlib.Path, directory: str | None) -> None:
    """Make this server a member of the store.

    FILE is the file that `tiercast store members -o` wrote. The command keeps running as a store member until a
    revision places the coordinator (role type mic) on this server.
    """
    env = _store_env(directory)
    content = handover.decode(file.read_bytes())
    for line in handover.join(env, content):
        click.echo(line)
    if content.etcd is not None:
        return
    click.echo("serving   until a revision assigns the mic role to this server (safe to interrupt and run again)")
    version = anyio.run(handover.serve_until_role_assigned, env)
    click.echo(f"assigned  {version} assigns the mic role to this server; the coordinator now takes over the store")


@store.command()
@_DIR
@yes_option.accepted
def rejoin(directory: str | None) -> None:
    """Rebuild this store member from the other members.

    Use this command if the member's files are damaged or lost. If the whole machine is lost, use `tiercast token
    create --replace` instead.
    """
    if isinstance(_store(directory), etcd.EtcdCommands):
        raise errors.UsageError(
            "cannot rejoin a store that is in etcd", hint="use etcd's own commands to replace an etcd member"
        )
    for line in rejoining.rejoin(_store_env(directory)):
        click.echo(line)
    click.echo(
        f"next: tiercast server run{settings.dir_option(directory)}, unless the server is running; follow the "
        "progress with `tiercast store status`",
        err=True,
    )


def _store_env(directory: str | None) -> handover.StoreEnv:
    return handover.StoreEnv(_store(directory).layout, clock.SystemClock(), clock.SystemRandom())


@store.command()
@click.option(
    "--snapshot",
    "file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="Read the history, drafts and tokens from this snapshot instead of from the store.",
)
@click.option(
    "--ask",
    "addresses",
    multiple=True,
    metavar="ADDRESS",
    help="Query the server at this address in addition to the servers in the configuration. Can be repeated.",
)
@click.option(
    "--into",
    metavar="ENGINE",
    help="Recover into this backend: `raft` or etcd://host:port[,host:port]/prefix [default: the current backend].",
)
@_CA
@_USER
@_CERT
@_KEY
@recovery_options.listen_option(default=None)
@recovery_options.REVISION
@recovery_options.SUPERSEDE
@recovery_options.YES
@_DIR
def recover(  # noqa: PLR0913 one parameter per option
    *,
    file: pathlib.Path | None,
    addresses: tuple[str, ...],
    into: str | None,
    ca_file: pathlib.Path | None,
    user_file: pathlib.Path | None,
    cert_file: pathlib.Path | None,
    key_file: pathlib.Path | None,
    listen_s: float | None,
    revision: int | None,
    directory: str | None,
    yes: bool,
    supersede: bool = False,
) -> None:
    """Rebuild the store from the newest configuration on the running servers.

    The coordinator must be stopped, and the system must have no other working coordinator. With --into, the command
    writes the configuration and the history to a different storage backend. This starts a new generation of the
    configuration.

    A site that cannot be queried keeps a newer revision until you run `tiercast recovery adopt` or `tiercast recovery
    overwrite`. To include the sites behind NAT in the search, use --listen.
    """
    for address in addresses:
        if not endpoints.is_address(address) and not endpoints.is_host(address):
            hint = "give only the server's address, without a port"
            raise errors.UsageError(f"--ask: {address[:80]!r} is not an IP address or host name", hint=hint)

    current_store = _store(directory)
    etcd_access = current_store.used if isinstance(current_store, etcd.EtcdCommands) else None
    if into is not None:
        etcd_access = engine.access_from_options(into, ca_file, user_file, cert_file, key_file)
    if etcd_access is not None:
        if server_state.is_isolated(disk.DirectoryDisk(current_store.layout.root)):
            raise errors.RefusedError("an isolated copy cannot use etcd, where it could replace the system's store")
        etcd.check_prefix_owner(etcd_access, current_store.cluster)
    env = _store_env(directory)
    if yes or sys.stdin.isatty():
        lock.DirectoryLock(env.layout.root).release()  # refuses at once, and not after the wait for other servers
    listening = None if listen_s is None else recovery.ListenOptions(listen_s)
    result = recovery.find_newest_config(
        env, file, addresses, etcd_access, recovery_options.print_progress, listen=listening, supersede=supersede
    )
    result = recovery_options.confirm_recovery(result, revision, yes=yes)
    note = adoption.adopt(env, result, etcd_access)
    click.echo(f"adopted   {result.version}" + (f"; {note}" if note else ""))
    click.echo(f"engine    {etcd_access.address if etcd_access is not None else 'raft'}")
    click.echo(f"next: {_step_after_recovery(env.layout, directory)}", err=True)


def _step_after_recovery(layout: settings.ServerDirectoryLayout, directory: str | None) -> str:
    if member_list.load(layout):
        return "start this member's container again; the empty members then log the next step"
    return f"tiercast server run{settings.dir_option(directory)}, or start the server's service or container"
