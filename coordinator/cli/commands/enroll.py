"""`tiercast server enroll`: creates the identity of another server as a file to copy there.

The private key is generated here and never sent: the system gets a signing request. The key is on disk before the
request, so that after any failure the same command repeats the same request and yields the same identity; a failed
run does not use up the name.
"""

import pathlib
import shlex

import click
import msgspec

from coordinator import errors, names
from coordinator.cli import exits, options, session
from coordinator.cli.http import api_client
from coordinator.support import redaction

AGAIN_S = 30.0  # as for a change: the web role may restart during a request
AGAIN_PAUSE_S = 1.0
KEY_SUFFIX = ".key"
"""Suffix of the file that keeps the private key until the identity is complete."""


class Enrolled(msgspec.Struct, frozen=True):
    """The answer of the system; bytes are base64 in JSON."""

    server_id: str
    certificate_pem: str
    ca_pem: str
    trust: bytes
    admission: bytes
    cluster: str
    parents: tuple[tuple[str, str, int], ...]
    """(server, address, port) of each parent to subscribe to first."""


@click.command()
@click.argument("name")
@click.option(
    "-o",
    "--output",
    required=True,
    type=click.Path(path_type=pathlib.Path, dir_okay=False),
    help="File to write; it contains a private key.",
)
@options.system
def enroll(name: str, output: pathlib.Path) -> int:
    """Create the identity of the server NAME; the server stays parked until a revision names it."""
    from coordinator.host import disk  # noqa: PLC0415 cryptography takes time that no other command of the group needs
    from coordinator.trust import authority, certificates  # noqa: PLC0415

    shown = session.current()
    if output.exists():
        raise errors.InUseError(
            f"{output} exists already", hint="an identity is never overwritten; name another file"
        )
    try:
        folder = disk.DirectoryDisk(output.absolute().parent)
        kept = output.name + KEY_SUFFIX
        key_pem = folder.read(kept)
        if key_pem is None:
            key_pem = certificates.new_key()
            folder.write(kept, key_pem)
    except OSError as problem:
        raise errors.UsageError(
            f"{output} cannot be written: {redaction.reason(problem)}", hint="name another file with -o"
        ) from problem
    request = {"name": name, "request_pem": certificates.signing_request(key_pem, name).decode()}
    issued = _issued(shown, msgspec.json.encode(request))
    server_id, cluster = names.ServerId(issued.server_id), names.ClusterId(issued.cluster)
    certificate, root = issued.certificate_pem.encode(), issued.ca_pem.encode()
    identity = authority.Identity(server_id, cluster, key_pem, certificate, root)
    parents = [(address, port) for _server, address, port in issued.parents]
    bundle = authority.bundle(identity, issued.trust, issued.admission, parents)
    folder.write(output.name, bundle)
    folder.remove(kept)
    shown.message(f"{name} is {server_id} of cluster {cluster}; its identity is in {output}, keep it private")
    shown.message(f"on that machine: tiercast server run --identity {shlex.quote(output.name)}")
    return exits.Exit.OK


def _issued(shown: session.Session, body: bytes) -> Enrolled:
    client = shown.client()
    ask = api_client.post(f"{api_client.ADMIN}/servers", body, shown.random.token(16))
    end = shown.clock.monotonic() + AGAIN_S
    while True:
        try:
            return client.call(ask).as_(Enrolled)
        except errors.TiercastError as error:
            if api_client.code_of(error) not in {"unknown_outcome", "no_coordinator", "lost"}:
                raise
            if shown.clock.monotonic() >= end:
                raise
            shown.progress(f"no answer from {client.place}, retrying: {error.message}")
            shown.sleep(AGAIN_PAUSE_S)
