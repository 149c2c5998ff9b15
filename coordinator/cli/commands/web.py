"""`tiercast web`: the pages of a system in this machine's browser, already logged in."""

import pathlib
import webbrowser

import click

from coordinator import errors
from coordinator.apitypes import sessions
from coordinator.cli import exits, options, session
from coordinator.cli.http import api_client
from coordinator.support import redaction

LINK = "/session/link"


@click.command(
    epilog=options.examples("tiercast web", "tiercast web --print", "tiercast web --ca tiercast-ca.pem")
)
@click.option("--print", "alone", is_flag=True, help="Only print the link; it lets in once, within a minute.")
@click.option(
    "--ca",
    metavar="FILE",
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    help="Only write the system's CA to FILE, for browsers to trust.",
)
@options.system
def web(ca: pathlib.Path | None, *, alone: bool) -> int:
    """Open the pages of the system, logged in as this context."""
    shown = session.current()
    if ca is not None:
        return _write(shown, ca)
    client = shown.client()
    answer = client.call(api_client.post(LINK, b"", shown.random.token(16)))
    made, place = (
        answer.as_(sessions.Link),
        answer.place or client.place,
    )  # the link lets in where it was made
    address = f"{place}/#login={made.code}"
    if not alone and _opened(address):
        shown.message(f"opened {place} in the browser")
        return exits.Exit.OK
    shown.say(address)
    if not alone:
        shown.message(f"no browser starts here: open this link within {made.seconds:.0f} s")
    return exits.Exit.OK


def _write(shown: session.Session, file: pathlib.Path) -> int:
    try:
        file.write_text(shown.system().ca, encoding="ascii")
    except OSError as problem:
        raise errors.UsageError(f"{file} cannot be written: {redaction.reason(problem)}") from problem
    shown.message(f"{file} holds the CA; let the browser trust it for websites")
    return exits.Exit.OK


def _opened(address: str) -> bool:
    try:
        return webbrowser.open(address)
    except webbrowser.Error:
        return False
