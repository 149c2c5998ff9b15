"""Compiles a document on this machine with the defaults that the coordinator would use."""

from collections.abc import Sequence

from tiercast import errors
from tiercast.api import base
from tiercast.connection import api_client
from tiercast_cli.console import session
from tiercast_core import role
from tiercast_core.document import reading
from tiercast_core.document.compiler import running

ASSUMED = "note: this result uses the defaults of a new system"


def compile_traced(
    console: session.Session, files: Sequence[reading.Source], catalogue: role.Catalogue | None
) -> reading.TracedReading:
    """Compile a document. The system is contacted only if the document uses defaults. If the system does not respond,
    the result has the defaults of a new system, and a note says so.
    """
    result = reading.read_traced(files, catalogue, running.NONE)
    if not result.reading.uses_defaults:
        return result
    try:
        basis = console.client().call(api_client.Ask(path=f"{api_client.CFG}/basis")).as_(base.Basis)
    except errors.TiercastError as error:
        if console.context or console.server:  # the user has requested this system
            raise
        console.message(f"{ASSUMED} ({error.message})")
        return result
    system = running.RunningSystem(basis.document.encode(), frozenset(basis.absent))
    return reading.read_traced(files, catalogue, system)
