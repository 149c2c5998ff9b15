"""Manages the directory that `admin token create --certificate` writes: a certificate, key, CA and context.

The private key is generated locally and never sent. The certificate is written last and replaced atomically.
"""

import os
import pathlib
import shlex

from coordinator import errors
from coordinator.apitypes import people
from coordinator.host import contexts, disk

KEY, CERTIFICATE, CA, CONTEXTS = "key.pem", "cert.pem", "ca.pem", "contexts.yaml"
_FRESH = "cert.pem.new"


def request(folder: pathlib.Path) -> str:
    """Return the signing request for the first certificate. Raises `InUseError` if a certificate already exists."""
    if (folder / CERTIFICATE).exists():
        raise errors.InUseError(
            f"{folder / CERTIFICATE} already exists",
            hint=f"run `tiercast admin token renew {shlex.quote(str(folder))}`, or choose another directory",
        )
    from coordinator.trust import certificates  # noqa: PLC0415 30 ms that other commands of the group save

    files = disk.DirectoryDisk(folder.absolute())
    if files.read(KEY) is None:
        files.write(KEY, certificates.new_key())
    return again(folder)


def again(folder: pathlib.Path) -> str:
    """Return a signing request for the existing key. Raises `NotFoundError` if there is no key."""
    from coordinator.trust import certificates  # noqa: PLC0415 as above

    key = disk.DirectoryDisk(folder.absolute()).read(KEY)
    if key is None:
        raise errors.NotFoundError(
            f"there is no {folder / KEY}", hint="tiercast admin token create NAME --certificate DIR"
        )
    return certificates.signing_request(key, "program").decode()


def write(folder: pathlib.Path, issued: people.Issued, system: contexts.Context) -> None:
    """Write the context, the CA and the certificate beside the existing key."""
    if not isinstance(issued.certificate_pem, str) or not isinstance(issued.ca_pem, str):
        raise errors.ProtocolError("the coordinator's response contains no certificate")
    files = disk.DirectoryDisk(folder.absolute())
    contexts.write_context(folder / CONTEXTS, issued.name, system.servers, system.ca.encode(), issued.token)
    files.write(CA, issued.ca_pem.encode())
    files.write(CERTIFICATE, issued.certificate_pem.encode())


def system(folder: pathlib.Path) -> contexts.Context:
    """Return the context that is stored in the directory. Raises `NotFoundError` if there is none, and
    `UsageError` if it cannot be read.
    """
    known = contexts.read(folder / CONTEXTS)
    if known.current not in known.contexts or not (folder / CERTIFICATE).exists():
        raise errors.NotFoundError(
            f"there is no {folder / CONTEXTS}", hint="tiercast admin token create NAME --certificate DIR"
        )
    return known.contexts[known.current]


def replace(folder: pathlib.Path, renewed: people.Renewed) -> None:
    """Replace the certificate and keep its owner, because root may renew it for a program of another user."""
    files, old = disk.DirectoryDisk(folder.absolute()), (folder / CERTIFICATE).stat()
    for name, text in ((CA, renewed.ca_pem), (CERTIFICATE, renewed.certificate_pem)):
        files.write(_FRESH, text.encode())
        os.chown(folder / _FRESH, old.st_uid, old.st_gid)
        (folder / _FRESH).replace(folder / name)
