"""Defines `tiercast dev`."""

import pathlib

import click

lazy from tiercast_cli.local.dev import lifecycle


@click.command(context_settings={"allow_interspersed_args": False})
@click.option(
    "--dir",
    "directory",
    type=click.Path(path_type=pathlib.Path, file_okay=False),
    help="Keep the keys in this directory, and reuse them at the next start [default: a temporary directory].",
)
@click.option(
    "--no-discovery", is_flag=True, help="Do not let clients without the environment variables find this server."
)
@click.option(
    "--etcd-plain-port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Also serve the etcd API without TLS on this port, or on a free one for 0. etcdctl then uses that port.",
)
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[-- COMMAND...]")
def dev(
    directory: pathlib.Path | None, command: tuple[str, ...], *, no_discovery: bool, etcd_plain_port: int | None = None
) -> int:
    """Run a server for development and tests on this machine.

    The command prints the environment variables that clients need, and runs until you press Ctrl-C. If you have no
    context, `tiercast kv` and `tiercast.Client()` find the server without those variables.

    With COMMAND, as in `tiercast dev -- pytest`, it runs that command with the variables, stops the server, and exits
    with the command's exit code.
    """
    return lifecycle.run(directory, command, is_discoverable=not no_discovery, plain_port=etcd_plain_port)
