"""Manages the directory that `admin token create --certificate` writes for a program. The directory contains a
client certificate, its private key, the CA certificate and a contexts file.

The private key is generated locally and never sent. The client certificate is written last, and a renewal replaces
it atomically.
"""

import pathlib
import shlex

from tiercast import errors
from tiercast.api import people
from tiercast.common import atomic_file
from tiercast.connection import contexts, known_addresses
from tiercast_core.host import disk, file_status
lazy from tiercast_core.trust import certificates

KEY, CERTIFICATE, CA, CONTEXTS = "key.pem", "cert.pem", "ca.pem", "contexts.yaml"
_CREATE_HINT = "run `tiercast admin token create NAME --certificate DIR` to create the certificate files"


def signing_request(folder: pathlib.Path) -> str:
    """Return a signing request for a directory's first client certificate, and create the private key if necessary.
    Raises `InUseError` if the directory already contains a certificate.
    """
    if file_status.exists(folder / CERTIFICATE):
        raise errors.InUseError(
            f"{folder / CERTIFICATE} already exists",
            hint=(
                f"run `tiercast admin token renew {shlex.quote(str(folder))}` to renew that certificate, or choose "
                "another directory"
            ),
        )

    files = disk.DirectoryDisk(folder.absolute())
    if files.read(KEY) is None:
        files.write(KEY, certificates.new_key())
    return renewal_request(folder)


def renewal_request(folder: pathlib.Path) -> str:
    """Return a certificate signing request for the private key in `folder`. Raises `NotFoundError` if there is no
    key.
    """
    key = disk.DirectoryDisk(folder.absolute()).read(KEY)
    if key is None:
        raise errors.NotFoundError(f"the private key {folder / KEY} does not exist", hint=_CREATE_HINT)
    return certificates.signing_request(key, "program").decode()


def write(folder: pathlib.Path, issued: people.Issued, system: contexts.Context) -> None:
    """Write the contexts file, the CA certificate and the newly issued client certificate to `folder`, which
    already contains the private key.
    """
    if not isinstance(issued.certificate_pem, str) or not isinstance(issued.ca_pem, str):
        raise errors.ProtocolError("the coordinator's response contains no certificate")
    files = disk.DirectoryDisk(folder.absolute())
    contexts.write_context(folder / CONTEXTS, issued.name, system.entries, system.ca.encode(), issued.token)
    files.write(CA, issued.ca_pem.encode())
    files.write(CERTIFICATE, issued.certificate_pem.encode())


def load_context(folder: pathlib.Path) -> contexts.Context:
    """Return the context (addresses, CA and token) that is stored in a program's certificate directory. Raises
    `NotFoundError` if there is no context, and `UsageError` if the context cannot be read.
    """
    known = contexts.read(folder / CONTEXTS)
    if known.current not in known.contexts or not file_status.exists(folder / CERTIFICATE):
        raise errors.NotFoundError(
            f"{folder} is incomplete: either {CERTIFICATE} is missing, or {CONTEXTS} has no current context",
            hint=_CREATE_HINT,
        )
    return known_addresses.with_cached(folder / CONTEXTS, known.current, known.contexts[known.current])


def replace(folder: pathlib.Path, renewed: people.Renewed) -> None:
    """Write the renewed client certificate and the CA certificate to `folder`. The files keep their owner and mode,
    because root may renew a certificate for a program that runs as another user, or reads it through a group.
    """
    for name, text in ((CA, renewed.ca_pem), (CERTIFICATE, renewed.certificate_pem)):
        old = (folder / (name if file_status.exists(folder / name) else CERTIFICATE)).stat()
        owner, mode = (old.st_uid, old.st_gid), old.st_mode & 0o777
        atomic_file.replace(folder, name, text.encode(), durable=True, mode=mode, owner=owner)
