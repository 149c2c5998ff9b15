"""Defines `tiercast watch --local`, which shows the configuration as this server and its programs see it."""

import os
import socket
import sys
import time
from collections.abc import Iterator

import click
import msgspec

from nodeagent.servershell.local import view_socket
from tiercast import errors
from tiercast.common import redaction, settings
from tiercast_cli.console import closed_pipe
from tiercast_core.host import unix_socket

AGAIN_S = 0.5
_ASKS = {False: b'{"watch": "view"}\n', True: b'{"watch": "document"}\n'}


@click.command()
@click.option("--local", is_flag=True, help="Watch the server on this machine. To watch keys, use `kv watch`.")
@click.option("--dir", "directory", default=None, help="The server's directory (default /var/lib/tiercast).")
@click.option("--document", is_flag=True, help="After each change, print the whole configuration as one line of JSON.")
@click.option("--once", is_flag=True, help="Print the current state once and exit.")
@click.option("-o", "form", type=click.Choice(["table", "json"]), default="table")
def watch(directory: str | None, form: str, *, local: bool, document: bool, once: bool) -> int:
    """Print the configuration that this server has accepted, and print it again after each change. The command
    works while the server is offline.
    """
    if not (local or directory or document or once):  # all of these are options of `--local`
        raise errors.UsageError(
            "the command does not specify what to watch",
            hint="use `tiercast watch --local`, `tiercast status -w` or `tiercast kv watch`",
        )
    layout = settings.find_layout(os.environ, directory)
    last_line = b""
    click.get_current_context().with_resource(closed_pipe.exit_when_closed(sys.stdout))
    try:
        for line in _lines(layout, _ASKS[document], once=once):
            if line != last_line:
                click.echo(line.decode() if form == "json" or document else "\n".join(_table(line)))
            last_line = line
            if once:
                return 0
    except KeyboardInterrupt:
        return 130
    return 0


def _lines(layout: settings.ServerDirectoryLayout, ask: bytes, *, once: bool) -> Iterator[bytes]:
    """Yield the server's configuration as a line of JSON, and another line after each change.

    Raises `UnreachableError` if the server agent does not respond to the first request. If the connection is lost
    later, the function keeps reconnecting.
    """
    path = layout.socket(view_socket.SOCKET)
    answered = False
    while True:
        try:
            with socket.socket(socket.AF_UNIX) as connected:
                unix_socket.connect(connected, path, layout.root)
                connected.sendall(ask)
                for line in connected.makefile("rb"):
                    if line.startswith(b'{"error"'):
                        raise errors.NotAllowedError(msgspec.json.decode(line)["error"])
                    answered = True
                    yield line.rstrip(b"\n")
        except OSError as problem:
            if not answered or once:
                raise errors.UnreachableError(
                    f"cannot reach the server agent at {path} ({redaction.reason(problem)})",
                    hint="if the server is not running, start it with `tiercast server run`",
                ) from problem
        click.echo("lost the connection to the server agent; the last state shown is still valid", err=True)
        time.sleep(AGAIN_S)


def _table(line: bytes) -> Iterator[str]:
    view = msgspec.json.decode(line)
    place = f"site {view['site']}" if view["site"] else view["state"]
    yield (
        f"revision {view['revision']}  digest {view['digest'][:12] or '-'}  {view['server'] or 'no name yet'} ({place})"
    )
    for name, role in view["roles"].items():
        yield f"  {name}  {role['type']}  {role['node'] or 'disabled'}"
