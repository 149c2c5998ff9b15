"""Lets a program that uses its server's address wait for that address, which may arrive late after a boot.

A program waits only for an address that the machine has had before. Any other address is either a mistake, which must
be reported at once, or one that the program only announces, such as that of a router.

The program's hooks, the roles in its `start_after` or its own command may create the address. The wait therefore comes
last and ends with a start, unless the check of the program's ports needs the address first.
"""

import contextlib
import errno
import pathlib
import socket

import anyio

from nodeagent.roles import process_params
from nodeagent.roles.programs import program
from nodeagent.supervision import spec
from tiercast.common import units
from tiercast_core import role
from tiercast_core.host import logs

PAUSE_S = 0.25
SHARE_OF_TIMEOUT = 0.9
"""The wait ends before `start_timeout`, so that the role reports the address rather than a timeout."""
_LOG = logs.Log("process")


async def wait_before_port_check(target: program.Program) -> None:
    """Return when the program's ports can be checked. Raises the error of `wait`."""
    if process_params.ports(target.params):
        await wait(target)


async def wait_before_command(target: program.Program, spent_s: float) -> None:
    """Return when the program's command should run. `spent_s` is how long `pre_start` has taken."""
    try:
        await wait(target, spent_s)
    except role.RoleRefusedError as refusal:
        _LOG.warning("starting without the server's address", role=target.context.role, reason=refusal.detail)


async def wait(target: program.Program, spent_s: float = 0.0) -> None:
    """Wait for the address if the program needs it. Raises `RoleRefusedError` if it does not come back in time."""
    address, note = target.context.address, pathlib.Path(target.context.node_directory, spec.HAD_ADDRESS)
    if not _is_used(target.params, address):
        return
    if not _is_missing(address):
        with contextlib.suppress(OSError):
            note.touch()  # noqa: ASYNC240 an empty file in a local folder
    elif note.exists():  # noqa: ASYNC240 a single check of a local folder
        _LOG.info("waiting for the server's address", role=target.context.role, address=address)
        with anyio.move_on_after(SHARE_OF_TIMEOUT * units.parse_duration_s(target.params.start_limit) - spent_s):
            while _is_missing(address):  # noqa: ASYNC110 only a bind shows that an address is usable
                await anyio.sleep(PAUSE_S)
            return
        raise role.RoleRefusedError("address_missing", f"this machine no longer has the address {address}")


def _is_used(params: process_params.ProcessParams, address: str) -> bool:
    text = repr(params)
    return bool(process_params.ports(params)) or any(
        word in text for word in ("{address}", "TIERCAST_ADDRESS", address)
    )


def _is_missing(address: str) -> bool:
    try:
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno == errno.EADDRNOTAVAIL
    return False
