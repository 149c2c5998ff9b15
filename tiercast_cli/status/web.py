"""Defines `tiercast web`, which opens the web UI in a browser with a one-time login link."""

import pathlib
import webbrowser

import click

from tiercast import errors
from tiercast.api import sessions
from tiercast.common import redaction
from tiercast_cli.console import exits, options, session

LINK = "/session/link"


@click.command(epilog=options.examples("tiercast web", "tiercast web --print", "tiercast web --ca tiercast-ca.pem"))
@click.option(
    "--print",
    "alone",
    is_flag=True,
    help="Print the login link instead of opening it. The link can be used once and expires after a minute.",
)
@click.option(
    "--ca",
    metavar="FILE",
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    help=(
        "Write the system's CA certificate to FILE instead of opening the web UI. You can then import the certificate "
        "into a browser."
    ),
)
@options.system
def web(ca: pathlib.Path | None, *, alone: bool) -> int:
    """Open the web UI, logged in with the current context's account."""
    console = session.current()
    if ca is not None:
        return _write_ca_file(console, ca)
    client = console.client()
    answer = client.call(console.build_post(LINK))
    link, place = (
        answer.as_(sessions.Link),
        answer.place or client.place,
    )  # the link works only on the server that created it
    address = f"{place}/#login={link.code}"
    if not alone and _open_browser(address):
        console.message(f"opened {place} in the browser")
        return exits.Exit.OK
    console.say(address)
    if not alone:
        console.message(f"no browser could be started; open this link within {link.seconds:.0f} s")
    return exits.Exit.OK


def _write_ca_file(console: session.Session, file: pathlib.Path) -> int:
    try:
        file.write_text(console.system().ca, encoding="ascii")
    except OSError as problem:
        raise errors.UsageError(f"{file} cannot be written: {redaction.reason(problem)}") from problem
    console.message(f"wrote the CA to {file}; import it into your browser and trust it for websites")
    return exits.Exit.OK


def _open_browser(address: str) -> bool:
    try:
        return webbrowser.open(address)
    except webbrowser.Error:
        return False
