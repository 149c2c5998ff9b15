"""The keys of a system as one encrypted file: exported on the server that holds the authority, imported on its
replacement.

It contains all of `identity/`: the authority (CA and signing keys) and the server's own identity. It does not contain
the store: history, accounts and tokens are in snapshots, and `store recover` gets the configuration from the running
servers.
"""

import pathlib
from collections.abc import Sequence

import msgspec

from coordinator import effects, errors, names
from coordinator.host import disk, settings, staging
from coordinator.support import format_number, redaction
from coordinator.trust import authority, passphrases

FORMAT = 1


class Backup(msgspec.Struct, frozen=True):
    """The decrypted content of the file."""

    format: int
    cluster: names.ClusterId
    server_id: names.ServerId
    made: float
    """Wall-clock seconds."""
    files: dict[str, bytes]
    """By path below the server's directory."""

    def __repr__(self) -> str:
        return f"Backup(cluster={self.cluster!r}, server_id={self.server_id!r})"


def export(layout: settings.Layout, output: pathlib.Path, passphrase: str, clock: effects.Clock) -> Backup:
    """Write the encrypted file. Raises `NotFoundError` where this server does not hold the authority, `InUseError` on
    an existing file, `OSError`.
    """
    passphrases.check(passphrase)
    if output.exists():
        raise errors.InUseError(f"{output} exists already", hint="a backup is never overwritten")
    if not layout.identity.is_dir():
        raise errors.NotFoundError(
            f"no server lives in {layout.root}", hint="name the server's directory with --dir"
        )
    root = disk.DirectoryDisk(layout.root)
    try:
        authority.Authority.load(root)
    except errors.NotFoundError as problem:
        hint = "the authority is on the servers of MIC; run it there"
        raise errors.NotFoundError(f"{layout.root} holds no authority", hint=hint) from problem
    identity = authority.Identity.load(root)
    files = {name: root.read(name) or b"" for name in root.names(authority.DIRECTORY)}
    backup = Backup(FORMAT, identity.cluster, identity.server_id, clock.wall(), files)
    data = passphrases.sealed(msgspec.msgpack.encode(backup), passphrase)
    disk.DirectoryDisk(output.absolute().parent).write(output.name, data)
    return backup


def restore(layout: settings.Layout, file: bytes, passphrase: str) -> Backup:
    """Create the server's directory, completely or not at all.

    Raises `InUseError` where it is not empty, `NotAllowedError` on a wrong passphrase, `DamagedError`, `OSError`.
    """
    layout.check()
    staging.check_unused(layout.root)
    backup = _opened(passphrases.unsealed(file, passphrase))
    with staging.filled(layout.root) as root:
        for name, data in backup.files.items():
            root.write(name, data)
        held, identity = authority.Authority.load(root), authority.Identity.load(root)
        if held.cluster != identity.cluster:
            raise errors.DamagedError("the backup holds the keys of two systems")
    return backup


def restore_by(layout: settings.Layout, file: bytes, readings: Sequence[str]) -> Backup:
    """As `restore`, with the first of these passphrases that decrypts the file."""
    *others, last = readings
    for passphrase in others:
        try:
            return restore(layout, file, passphrase)
        except errors.NotAllowedError:
            continue
    return restore(layout, file, last)


def _opened(data: bytes) -> Backup:
    format_number.check("the backup", format_number.of(data), FORMAT)
    try:
        backup = msgspec.msgpack.decode(data, type=Backup)
    except (msgspec.DecodeError, UnicodeDecodeError) as wrong:
        raise errors.DamagedError(f"the backup cannot be read: {redaction.reason(wrong)}") from wrong
    if backup.format != FORMAT:
        raise errors.DamagedError(f"the backup is of another kind (got {backup.format}, have {FORMAT})")
    if not all(name.startswith(authority.DIRECTORY) for name in backup.files):
        raise errors.DamagedError("the backup holds files that are no keys")
    return backup
