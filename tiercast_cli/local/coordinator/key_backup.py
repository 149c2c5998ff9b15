"""Exports a cluster's keys to one encrypted file, and imports them on a replacement server.

The backup contains the whole `identity/` directory: the authority keys (the CA and signing keys) and the server's
own identity. The backup does not contain the store. History, accounts and tokens are restored from store snapshots,
and `tiercast store recover` fetches the configuration from the running servers.
"""

import pathlib
from collections.abc import Mapping

import msgspec

from tiercast import errors
from tiercast.common import redaction, settings
from tiercast_core import effects, names
from tiercast_core.host import disk, file_status, staging
from tiercast_core.support import format_number
from tiercast_core.trust import authority, passphrases

FORMAT = 1


class Backup(msgspec.Struct, frozen=True):
    """The decrypted content of a key backup file."""

    format: int
    cluster: names.ClusterId
    server_id: names.ServerId
    made: float
    """When the backup was made, as a Unix time."""
    files: dict[str, bytes]
    """The content of each file, by its path relative to the server's directory."""

    def __repr__(self) -> str:
        return f"Backup(cluster={self.cluster!r}, server_id={self.server_id!r})"


def export(
    layout: settings.ServerDirectoryLayout, output: pathlib.Path, passphrase: str, clock: effects.Clock
) -> Backup:
    """Write an encrypted backup of the server's keys to `output`. Raises `NotFoundError` if this server has no
    authority keys, `InUseError` if the file exists, and `OSError` if the file cannot be written.
    """
    passphrases.check_length(passphrase)
    if file_status.exists(output):
        raise errors.InUseError(
            f"{output} already exists", hint="choose a different file name; a backup is never overwritten"
        )
    if not file_status.is_dir(layout.identity):
        raise errors.NotFoundError(
            f"{layout.root} is not a server directory", hint="specify the server's directory with --dir"
        )
    root = disk.DirectoryDisk(layout.root)
    try:
        authority.Authority.load(root)
    except errors.NotFoundError as problem:
        hint = "run the command on a server that hosts the coordinator"
        raise errors.NotFoundError(
            f"the server in {layout.root} does not have the system's authority keys", hint=hint
        ) from problem
    identity = authority.Identity.load(root)
    files = authority.identity_files(root)
    backup = Backup(FORMAT, identity.cluster, identity.server_id, clock.wall(), files)
    data = passphrases.encrypt(msgspec.msgpack.encode(backup), passphrase)
    disk.DirectoryDisk(output.absolute().parent).write(output.name, data)
    return backup


def restore(layout: settings.ServerDirectoryLayout, file: bytes, passphrase: bytes) -> Backup:
    """Atomically create the server's directory from a key backup and its undecoded passphrase.

    Raises `InUseError` if the directory is not empty, `NotAllowedError` if the passphrase is wrong, `DamagedError`
    if the backup is corrupt, and `OSError` if the directory cannot be written.
    """
    layout.check()
    staging.require_empty_directory(layout.root)
    backup = _decode_backup(passphrases.decrypt(file, passphrase))
    with staging.stage_files(layout.root) as root:
        write_identity(root, backup.files)
    return backup


def write_identity(root: effects.Disk, files: Mapping[str, bytes]) -> None:
    """Write the files of a backed-up `identity` directory. Raises `DamagedError` if they do not belong together."""
    if not all(name.startswith(authority.DIRECTORY) for name in files):
        raise errors.DamagedError("the backup contains files outside the identity directory")
    for name, data in files.items():
        root.write(name, data)
    authority_keys, identity = authority.Authority.load(root), authority.Identity.load(root)
    if authority_keys.cluster != identity.cluster:
        raise errors.DamagedError("the backup contains keys from two different systems")


def _decode_backup(data: bytes) -> Backup:
    format_number.check_supported("the backup", format_number.read_version(data), FORMAT)
    try:
        backup = msgspec.msgpack.decode(data, type=Backup)
    except msgspec.DecodeError as error:
        raise errors.DamagedError(f"the backup cannot be read: {redaction.reason(error)}") from error
    if backup.format != FORMAT:
        raise errors.DamagedError(f"the backup has an unsupported format: {backup.format} (expected {FORMAT})")
    return backup
