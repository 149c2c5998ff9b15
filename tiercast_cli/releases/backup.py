"""Defines `tiercast backup`, which writes and verifies encrypted backup archives."""

import contextlib
import os
import pathlib
from collections.abc import Iterator, Sequence
from typing import BinaryIO

import click
import msgspec

from tiercast import errors
from tiercast.api import backups
from tiercast.common import redaction, units, wording
from tiercast.connection import api_client
from tiercast_cli.console import (
    artifact_transfer,
    command_group,
    exits,
    interrupts,
    options,
    passphrase_option,
    session,
    yes_option,
)
from tiercast_cli.console.output import printing
from tiercast_core.host import backup_archive, secret_input
from tiercast_core.support import new_file
from tiercast_core.trust import passphrases

PATH = f"{api_client.ADMIN}/backups"
STDOUT = "-"
_OTHER_COMMANDS = {"export": "tiercast_cli.local.coordinator.backup_export:export"}


@click.group(cls=command_group.Group, commands=command_group.LazyCommands(_OTHER_COMMANDS))
def backup() -> None:
    """Create, verify and read backups of the whole system.

    A backup is one encrypted archive with the keys, the store and the artifacts. To restore it, run `tiercast
    server restore` on the new machine.
    """


@backup.command(epilog=options.examples("tiercast backup create -o hq.tcb --passphrase-file ~/passphrase"))
@click.option(
    "-o",
    "--output",
    "path",
    required=True,
    type=click.Path(dir_okay=False, allow_dash=True),
    metavar="FILE",
    help="Write the archive to this file, which must not exist yet (`-`: standard output).",
)
@passphrase_option.OPTION
@options.system
@yes_option.accepted
def create(path: str, passphrase_file: str | None) -> int:
    """Write the keys, the store and the artifacts to an encrypted archive.

    The command needs an administrator or a token with the scope `backup`. The system keeps running, and the archive
    is encrypted on this machine.
    """
    console = session.current()
    if path == STDOUT and console.is_watched:
        raise errors.UsageError(
            "cannot write an archive to a terminal", hint="redirect standard output, or name a file"
        )
    passphrase = passphrase_option.read(passphrase_file, console.stdin, new=True, warn=console.message)
    passphrases.check_length(passphrase)
    if odd := secret_input.whitespace_warning(passphrase):
        console.message(f"check the passphrase: {odd}")
    transfer = artifact_transfer.Transfer(console, console.client())
    with interrupts.interruptible(), _open_archive_output(console, path) as output:
        begun = transfer.post(PATH, backups.Begin()).as_(backups.Begun)
        manifest = msgspec.convert(begun, backup_archive.Manifest, from_attributes=True)
        download = _Download(console, transfer, begun)
        backup_archive.write(output, passphrase, manifest, download.parts())
    if path == STDOUT:
        console.message(f"wrote the archive to standard output: {_describe_manifest(manifest)}")
    else:
        console.say(
            f"wrote {path} ({units.format_size(pathlib.Path(path).stat().st_size)}): {_describe_manifest(manifest)}"
        )
    if download.missing:  # the coordinator records only a complete backup
        raise _incomplete_archive_error(download.missing)
    try:
        transfer.post(f"{PATH}/finish", backups.Finish(begun.id))
    except errors.TiercastError as error:
        console.message(f"warning: the archive is complete, but the coordinator has not recorded it: {error.message}")
    return exits.Exit.OK


@contextlib.contextmanager
def _open_archive_output(console: session.Session, path: str) -> Iterator[BinaryIO]:
    """Yield standard output, or a file that gets the name `path` only when it is complete and durable."""
    taken = errors.InUseError(
        f"{path} already exists", hint="choose a different file name; a backup is never overwritten"
    )
    if path != STDOUT and os.path.lexists(path):
        raise taken
    try:
        if path == STDOUT:
            path = "the archive to standard output"
            yield console.binary
            console.binary.flush()
        else:
            with new_file.create_atomically(pathlib.Path(path), console.random.token(4)) as output:
                yield output
    except FileExistsError:
        raise taken from None
    except BrokenPipeError:
        raise
    except OSError as error:
        if errors.lacking(error):
            raise errors.NoSpaceError(f"cannot write {path}: {redaction.reason(error)}") from error
        raise errors.UsageError(f"cannot write {path}: {redaction.reason(error)}") from error


class _Download:
    """Downloads the parts of one backup, and shows the progress of all parts in one bar."""

    def __init__(self, console: session.Session, transfer: artifact_transfer.Transfer, begun: backups.Begun) -> None:
        self._transfer, self._begun = transfer, begun
        self._bar = artifact_transfer.Bar(console, "backing up")
        self._done_bytes = 0
        self._total_bytes = begun.snapshot_bytes + sum(one.size_bytes for one in begun.artifacts)
        self.missing: list[str] = []

    def parts(self) -> Iterator[Iterator[bytes]]:
        yield self._part(backups.SNAPSHOT, backups.SNAPSHOT, self._begun.snapshot_bytes)
        prefix = backups.INCREMENT if self._begun.has_increments else ""
        for artifact in self._begun.artifacts:
            yield self._part(prefix + artifact.digest, artifact.name, artifact.size_bytes)
        self._bar.draw(self._total_bytes, self._total_bytes)

    def _part(self, part: str, name: str, weight_bytes: int) -> Iterator[bytes]:
        offset, chunk = 0, backups.Chunk(backups.PREPARING)
        while chunk.state == backups.PREPARING or offset < chunk.size:
            request = backups.Read(self._begun.id, part, offset, self._transfer.part_bytes)
            chunk = self._transfer.post(f"{PATH}/read", request).as_(backups.Chunk)
            offset += len(chunk.data)
            yield chunk.data
            self._bar(self._done_bytes + weight_bytes * offset // max(chunk.size, 1), self._total_bytes)
        if chunk.state == backups.MISSING:
            self.missing.append(name)
        self._done_bytes += weight_bytes


@backup.command(epilog=options.examples("tiercast backup verify hq.tcb --passphrase-file ~/passphrase"))
@click.argument("file", type=click.Path(path_type=pathlib.Path, exists=True, dir_okay=False))
@passphrase_option.OPTION
def verify(file: pathlib.Path, passphrase_file: str | None) -> int:
    """Check that an archive is complete and that the passphrase decrypts it.

    The command reads the whole archive, writes nothing, and needs no connection to the system.
    """
    console = session.current()
    passphrase = passphrase_option.read(passphrase_file, console.stdin, new=False, warn=console.message)
    with file.open("rb") as opened:
        reader = backup_archive.Reader(opened, passphrase, artifact_transfer.Bar(console, "verifying"))
        if sum(map(len, reader.part())) != reader.manifest.snapshot_bytes:
            raise errors.DamagedError("the archive is damaged: the snapshot of the store is incomplete")
        missing = reader.check_artifacts()
    if missing:
        raise _incomplete_archive_error([artifact.name for artifact in missing])
    console.say(f"{file} is intact: {_describe_manifest(reader.manifest)}")
    return exits.Exit.OK


def _describe_manifest(manifest: backup_archive.Manifest) -> str:
    return (
        f"revision {manifest.version.revision} of {printing.format_time(manifest.created)}, with the keys of "
        f"{manifest.server} and {wording.count(len(manifest.artifacts), 'artifact')}"
    )


def _incomplete_archive_error(artifacts: Sequence[str]) -> errors.DamagedError:
    return errors.DamagedError(
        f"the archive is incomplete: it lacks the content of {wording.listing(artifacts)}, because the coordinator had "
        "no intact copy; everything else can be restored from it",
        hint="upload the content again or remove it with `tiercast artifact rm`, and then create another backup",
    )
