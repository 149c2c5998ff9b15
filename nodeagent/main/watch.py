"""`tiercast watch --local`: show this server's own view of the configuration, which its programs receive too."""

import os
import socket
import time
from collections.abc import Iterator

import click
import msgspec

from coordinator import errors
from coordinator.host import settings, unix_socket
from coordinator.support import redaction
from nodeagent.servershell import view_socket

AGAIN_S = 0.5
_ASKS = {False: b'{"watch": "view"}\n', True: b'{"watch": "document"}\n'}


@click.command()
@click.option("--local", is_flag=True, help="Watch this machine's server; for keys see `kv watch`.")
@click.option("--dir", "directory", default=None, help="The server's directory (default /var/lib/tiercast).")
@click.option(
    "--document", is_flag=True, help="Print the whole configuration with every change, as JSON lines."
)
@click.option("--once", is_flag=True, help="Print the present state once.")
@click.option("-o", "form", type=click.Choice(["table", "json"]), default="table")
def watch(directory: str | None, form: str, *, local: bool, document: bool, once: bool) -> int:
    """Print the configuration that this server has accepted, at once and after each change; works without a
    connection to any parent.
    """
    if not (local or directory or document or once):  # all of these are options of `--local`
        raise errors.UsageError(
            "say what to watch", hint="tiercast watch --local, tiercast status -w, tiercast kv watch"
        )
    data = settings.read(os.environ, {"dir": directory})
    layout = settings.Layout(data.dir)
    seen = b""
    try:
        for line in _lines(layout, _ASKS[document], once=once):
            if line != seen:
                click.echo(line.decode() if form == "json" or document else "\n".join(_table(line)))
            seen = line
            if once:
                return 0
    except KeyboardInterrupt:
        return 130
    return 0


def _lines(layout: settings.Layout, ask: bytes, *, once: bool) -> Iterator[bytes]:
    """Raises `UnreachableError` if the ServerShell does not answer the first request; later it waits."""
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
                    f"no ServerShell answers at {path} ({redaction.reason(problem)})",
                    hint="is it running? see `tiercast server run`",
                ) from problem
        click.echo("the ServerShell is away; what was seen last stays true", err=True)
        time.sleep(AGAIN_S)


def _table(line: bytes) -> Iterator[str]:
    seen = msgspec.json.decode(line)
    place = f"site {seen['site']}" if seen["site"] else seen["state"]
    yield f"revision {seen['revision']}  digest {seen['digest'][:12] or '-'}  {seen['server'] or 'no name yet'} ({place})"
    for name, role in seen["roles"].items():
        yield f"  {name}  {role['type']}  {role['node'] or 'disabled'}"
