"""`tiercast store ...`: MIC's store, on the machine of one of its members.

`status` and `snapshot` ask the running MIC, and read the files where none runs; the other commands need MIC stopped.
Errors are raised as `TiercastError`; the command line turns them into messages and exit codes.
"""

import os
import pathlib
from typing import TYPE_CHECKING

import click

from coordinator import errors
from coordinator.host import command_group, settings

if TYPE_CHECKING:
    from coordinator.runtime.store import handover, inspect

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
    help="File to write; an existing file is never overwritten.",
)


_CA = click.option(
    "--store-ca",
    "ca_file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="CA of etcd's certificates, in PEM; with it every connection uses TLS.",
)
_USER = click.option(
    "--store-user-file",
    "user_file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="A file with `user:password` of etcd in its first line.",
)
_CERT = click.option(
    "--store-cert",
    "cert_file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="The certificate to show to an etcd that asks for one, in PEM.",
)
_KEY = click.option(
    "--store-key",
    "key_file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="Its private key, where that is in a file of its own.",
)


@click.group(cls=command_group.Group)
def store() -> None:
    """MIC's store on this machine: status, check, snapshot, restore and recovery."""


def _store(directory: str | None) -> "inspect.StoreAt":
    from coordinator.runtime.store import etcd  # noqa: PLC0415 heavy, and only these commands need it

    return etcd.find(settings.Layout(settings.read(os.environ, {"dir": directory}).dir))


@store.command()
@_DIR
def status(directory: str | None) -> None:
    """Show members, leader, revision, size and lag; from the running MIC, or from the files where none runs."""
    for line in _store(directory).status():
        click.echo(line)


@store.command()
@_DIR
def check(directory: str | None) -> None:
    """Read every record and verify every checksum, digest and signature; MIC must be stopped."""
    for line in _store(directory).check():
        click.echo(line)


@store.command()
@_OUTPUT
@_DIR
def snapshot(output: pathlib.Path, directory: str | None) -> None:
    """Write the whole store to one file, as of one moment; MIC may run meanwhile."""
    click.echo(_store(directory).snapshot(output.absolute()))


@store.command()
@_DIR
def upgrade(directory: str | None) -> None:
    """Raise the store to the newest level, once all MICs run a program that supports it; older programs cannot open
    it afterwards.

    This happens automatically a day after the last MIC was upgraded. A copy that older programs can read is kept
    beside the store.
    """
    for line in _store(directory).upgrade():
        click.echo(line)


@store.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@_DIR
def restore(file: pathlib.Path, directory: str | None) -> None:
    """Create a store with one member from a snapshot, where there is none; MIC must be stopped."""
    for line in _store(directory).restore(file):
        click.echo(line)


@store.command()
@click.option(
    "--set",
    "wanted",
    required=True,
    metavar="LIST",
    help="One, three or five: c1=10.1.0.11,c2=10.1.0.12,c3=10.1.0.13.",
)
@click.option(
    "-o",
    "--output",
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    help="File to write for the other members; it contains private keys.",
)
@_DIR
def members(wanted: str, output: pathlib.Path | None, directory: str | None) -> None:
    """Hand the store over to other members; this server's MIC must be stopped, and a majority of several must run.

    With the store in etcd, nothing is handed over: these servers may run MIC afterwards, and this one may run
    meanwhile.
    """
    from coordinator.runtime.store import etcd, handover  # noqa: PLC0415 as above
    from coordinator.store import membership  # noqa: PLC0415

    ground = _store(directory)
    if isinstance(ground, etcd.EtcdAt):
        for line in etcd.share(_ground(directory), ground.used, membership.wanted(wanted), output):
            click.echo(line)
        click.echo("next: on each other server `tiercast store join FILE`, then apply a document", err=True)
        return
    for line in handover.hand_over(_ground(directory), membership.wanted(wanted), output):
        click.echo(line)
    click.echo("next:", err=True)
    click.echo(
        "  on each other member: tiercast store join FILE   (goes on until a revision puts mic there)",
        err=True,
    )
    click.echo(
        f"  here: tiercast server run{settings.given(directory)}; then apply a document whose mic roles are on exactly these servers",
        err=True,
    )


@store.command()
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@_DIR
def join(file: pathlib.Path, directory: str | None) -> None:
    """Make this server the member that FILE names, and run it until a revision places mic here."""
    import anyio  # noqa: PLC0415 as above

    from coordinator.runtime.store import handover  # noqa: PLC0415

    ground = _ground(directory)
    content = handover.decode(file.read_bytes())
    for line in handover.join(ground, content):
        click.echo(line)
    if content.etcd is not None:
        return
    click.echo("serves    until a revision puts mic on this server (Ctrl-C ends it; it may be begun again)")
    version = anyio.run(handover.serve, ground)
    click.echo(f"placed    {version} puts mic here: the store is its own from now on")


@store.command()
@click.argument(
    "file", required=False, type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False), default=None
)
@_DIR
def rejoin(file: pathlib.Path | None, directory: str | None) -> None:
    """Let the other members give this one everything again, after its disk was damaged, lost or put back from a copy.

    The server must be stopped. FILE, as `store members -o` wrote it, is needed where nothing is left of the store here.
    """
    from coordinator.runtime.store import etcd, rejoin  # noqa: PLC0415 as above

    if isinstance(_store(directory), etcd.EtcdAt):
        raise errors.UsageError(
            "the store is in etcd", hint="replace a member of etcd by etcd's own commands"
        )
    for line in rejoin.rejoin(_ground(directory), file):
        click.echo(line)
    click.echo(
        f"next: tiercast server run{settings.given(directory)}; `tiercast store status` says how far it is",
        err=True,
    )


def _ground(directory: str | None) -> "handover.StoreEnv":
    from coordinator.host import clock  # noqa: PLC0415 as above
    from coordinator.runtime.store import handover  # noqa: PLC0415

    return handover.StoreEnv(_store(directory).layout, clock.SystemClock(), clock.SystemRandom())


@store.command()
@click.option(
    "--snapshot",
    "file",
    type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False),
    help="Take history, drafts and tokens from this snapshot instead of the store.",
)
@click.option(
    "--ask",
    "addresses",
    multiple=True,
    metavar="ADDRESS",
    help="Address of a further server to ask, besides those of the documents found; may be repeated.",
)
@click.option(
    "--into",
    metavar="ENGINE",
    help="New engine: `raft`, or etcd://host:port[,host:port]/prefix [default: unchanged].",
)
@_CA
@_USER
@_CERT
@_KEY
@click.option("--yes", is_flag=True, help="Adopt the found configuration without confirmation.")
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
    directory: str | None,
    yes: bool,
) -> None:
    """Get the newest configuration from the running servers and store it; MIC must be stopped.

    With --into it is stored in another engine, together with the history, as a new generation.
    """
    import sys  # noqa: PLC0415 as above

    from coordinator.host import lock  # noqa: PLC0415
    from coordinator.runtime.store import engine, etcd, recovery  # noqa: PLC0415 as above
    from coordinator.support import endpoints  # noqa: PLC0415

    for address in addresses:
        if not endpoints.is_address(address) and not endpoints.is_host(address):
            hint = "name the server's address alone, without a port"
            raise errors.UsageError(f"--ask: not an address (got {address[:80]!r})", hint=hint)

    position = _store(directory)
    used = position.used if isinstance(position, etcd.EtcdAt) else None
    if into is not None:
        used = engine.wanted(into, ca_file, user_file, cert_file, key_file)
    if used is not None:
        etcd.check_ours(used, position.cluster)
    ground = _ground(directory)
    if yes or sys.stdin.isatty():
        lock.DirectoryLock(
            ground.layout.root
        ).release()  # refuses at once, and not after the wait for other servers
    result = recovery.look(ground, file, addresses, used, lambda line: click.echo(line, err=True))
    for line in recovery.summary(result):
        click.echo(line)
    if not yes:
        if not sys.stdin.isatty():
            raise errors.UsageError(
                "nothing was changed: there is no terminal for a confirmation", hint="confirm with --yes"
            )
        click.confirm("adopt it?", abort=True, err=True)
    report = recovery.adopt(ground, result, used)
    click.echo(f"adopted   {result.version}" + (f"; {report}" if report else ""))
    click.echo(f"engine    {used.address if used is not None else 'raft'}")
    click.echo(
        f"next: tiercast server run{settings.given(directory)}; nothing restarts, for the digest is the same",
        err=True,
    )
