"""Defines `tiercast server enroll`, which writes the identity of a new server to a file. The user then copies the
file to the new server.

The private key is generated locally, and only a certificate signing request is sent to the coordinator. The key is
saved before the request is sent. If the command fails and is run again, it therefore sends the same request and
gets the same identity. A failure never leaves the server's name taken by an identity whose key is lost.
"""

import pathlib
import shlex
from collections.abc import Callable

import click
import msgspec

from tiercast import errors
from tiercast.common import redaction
from tiercast.connection import api_client
from tiercast_cli.console import exits, options, session, yes_option
from tiercast_core import names
from tiercast_core.host import file_status
lazy from tiercast_core.host import disk
lazy from tiercast_core.trust import authority, certificates

AGAIN_S = 30.0  # as for a change: the web role may restart during a request
AGAIN_PAUSE_S = 1.0
KEY_SUFFIX = ".key"
"""Suffix of the file that keeps the private key until the identity is complete."""


class Enrollment(msgspec.Struct, frozen=True):
    """The coordinator's response to the enrolment of a server. In JSON, the fields of type `bytes` are encoded as
    base64.
    """

    server_id: str
    certificate_pem: str
    ca_pem: str
    trust: bytes
    admission: bytes
    cluster: str
    parents: tuple[tuple[str, str, int], ...]
    """The server name, address and port of each parent that the new server connects to first."""


@click.command()
@click.argument("name")
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    help="Write the identity to this file. The file contains the server's private key.",
)
@options.system
@yes_option.accepted
def enroll(name: str, output: pathlib.Path) -> int:
    """Create an identity file for the new server NAME.

    The new server stays unassigned (state `parked`) until you add it to the configuration document.
    """
    console = session.current()
    issued = write_identity(console, name, output)
    console.message(
        f"enrolled {name} as {issued.server_id} in cluster {issued.cluster}; its identity is in {output}, which you "
        "must keep private"
    )
    console.message(
        "copy the file to the new server's machine, and run there: tiercast server run --identity "
        f"{shlex.quote(output.name)}"
    )
    return exits.Exit.OK


def write_identity(
    console: session.Session, name: str, output: pathlib.Path, wrap: Callable[[bytes], bytes] = bytes
) -> Enrollment:
    """Enrol a server, and write its identity to a new private file. `wrap` turns the identity into the
    file's content.
    """
    if file_status.exists(output):
        raise errors.InUseError(
            f"{output} already exists",
            hint="choose another file name, because an identity file is never overwritten",
        )
    try:
        folder = disk.DirectoryDisk(output.absolute().parent)
        key_file_name = output.name + KEY_SUFFIX
        key_pem = folder.read(key_file_name)
        if key_pem is None:
            key_pem = certificates.new_key()
            folder.write(key_file_name, key_pem)
    except OSError as problem:
        raise errors.UsageError(
            f"{output} cannot be written: {redaction.reason(problem)}",
            hint="choose another file name",
        ) from problem
    request = {"name": name, "request_pem": certificates.signing_request(key_pem, name).decode()}
    issued = _request_identity(console, msgspec.json.encode(request))
    server_id, cluster = names.ServerId(issued.server_id), names.ClusterId(issued.cluster)
    certificate, root = issued.certificate_pem.encode(), issued.ca_pem.encode()
    identity = authority.Identity(server_id, cluster, key_pem, certificate, root)
    parents = [(address, port) for _server, address, port in issued.parents]
    bundle = authority.encode_bundle(identity, issued.trust, issued.admission, parents)
    folder.write(output.name, wrap(bundle))
    folder.remove(key_file_name)
    return issued


def _request_identity(console: session.Session, body: bytes) -> Enrollment:
    client = console.client()
    ask = console.build_post(f"{api_client.ADMIN}/servers", body)
    end = console.clock.monotonic() + AGAIN_S
    while True:
        try:
            return client.call(ask).as_(Enrollment)
        except errors.TiercastError as error:
            code = api_client.code_of(error)
            if code not in errors.TEMPORARY or code == errors.UnreachableError.code:  # probably a wrong address
                raise
            if console.clock.monotonic() >= end:
                raise
            console.progress(f"no answer from {client.place}, retrying: {error.message}")
            console.sleep(AGAIN_PAUSE_S)
