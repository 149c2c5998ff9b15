"""Creates the directory of a lost coordinator, or of an isolated copy, from a backup archive. All functions block.

Invariants:

- Nothing is written before the whole archive has been verified.
- The directory becomes a server's directory in one step, so an interrupted restore can be repeated.
"""

import contextlib
import datetime as dt
import fcntl
import functools
import os
import pathlib
import time
from collections.abc import Callable, Iterator

import msgspec

from coordinator.runtime.store import adoption, files, handover, isolated_copy, recovery
from coordinator.state import consistency_check, keys
from coordinator.store import commands
from tiercast import errors
from tiercast.api import backups
from tiercast.common import clock, settings, wording
from tiercast_cli.console import transfer_rate
from tiercast_cli.local.coordinator import bootstrap, key_backup
from tiercast_core.artifacts import content, increments, sources, store
from tiercast_core.document import expansion, model, public_addresses
from tiercast_core.host import backup_archive, file_status, machine_addresses, staging
from tiercast_core.support import dns_names

PROGRESS_S = 5.0

Say = Callable[[str], None]


class Request(msgspec.Struct, frozen=True):
    file: pathlib.Path
    passphrase: str
    layout: settings.ServerDirectoryLayout
    listen_s: float
    address: str = ""
    """The address of this machine, if the operator has given one."""
    supersede: bool = False

    def __repr__(self) -> str:
        return f"Request(file={self.file!r})"


def restore(
    request: Request, confirm: Callable[[recovery.SearchResult], recovery.SearchResult], show: Say, say: Say
) -> None:
    """Restore an archive. `confirm` chooses among the revisions that were found, `show` prints results, and `say`
    prints progress.

    Raises `InUseError` if the directory is not empty, `NotAllowedError` if the passphrase is wrong, `DamagedError`
    if the archive is corrupt, `RefusedError` if the system has a working coordinator, and `OSError` if the directory
    cannot be written.
    """
    with _stage_archive(request, show, say) as (env, _manifest, stored, artifacts):
        listening = recovery.ListenOptions(
            request.listen_s, functools.partial(_restored_server_address, request.address)
        )
        found = confirm(recovery.search(env, stored, (), say, listening, supersede=request.supersede))
        _unpack_artifacts(request, store.Store(env.layout.artifacts), say)
        adoption.adopt(env, found)
    show(f"restored  {request.layout.root} with {found.version} and {artifacts}")


def restore_isolated(request: Request, show: Say, say: Say) -> pathlib.Path:
    """Restore an archive as an isolated copy, and return the file with the copy's context. Raises the errors of
    `restore`, except for `RefusedError`.
    """
    with _stage_archive(request, show, say) as (env, manifest, stored, artifacts):
        (original,) = recovery.sources_from_store(stored.state, manifest.cluster)
        document = model.decode(original.body or b"")
        address = isolated_copy.choose_address(document, request.address, machine_addresses.ipv4())
        bootstrap.check_address_and_ports(address)
        _unpack_artifacts(request, store.Store(env.layout.artifacts), say)
        url = isolated_copy.create(env, manifest, stored, document, address)
    show(f"restored  {request.layout.root} with {artifacts}, as an isolated copy at {url}")
    return request.layout.root / isolated_copy.CONTEXTS_FILE


@contextlib.contextmanager
def _stage_archive(
    request: Request, show: Say, say: Say
) -> Iterator[tuple[handover.StoreEnv, backup_archive.Manifest, recovery.StoredState, str]]:
    """Verify the archive, and write its identity to a directory that becomes the server's when the block ends. Yield
    that directory, the manifest, the store, and the number of intact artifacts as text.
    """
    root = request.layout.root
    request.layout.check()
    staging.require_empty_directory(root)
    if not file_status.is_file(request.file):
        raise errors.UsageError(
            f"{request.file} is not a regular file",
            hint="copy the archive to a file, because it is read twice",
        )
    manifest, stored, missing = _read_and_verify_archive(request, say)
    created = dt.datetime.fromtimestamp(manifest.created, dt.UTC)
    show(
        f"archive   server {manifest.server}, revision {manifest.version.revision}, "
        f"{wording.format_time(created.timestamp())}"
    )
    if missing:
        show(f"missing   the content of the artifacts {wording.listing(one.name for one in missing)}")
    with _restore_lock(root), staging.stage_files(root) as stage:
        # What increments share is unknown until they are unpacked, and each import checks the free space again.
        sizes = [0, *(one.size_bytes for one in manifest.artifacts)]
        store.check_space(root, manifest.snapshot_bytes + (max(sizes) if manifest.has_increments else sum(sizes)))
        key_backup.write_identity(stage, manifest.identity)
        env = handover.StoreEnv(settings.ServerDirectoryLayout(stage.root), clock.SystemClock(), clock.SystemRandom())
        yield env, manifest, stored, wording.count(len(manifest.artifacts) - len(missing), "artifact")


def _read_and_verify_archive(
    request: Request, say: Say
) -> tuple[backup_archive.Manifest, recovery.StoredState, tuple[backup_archive.Artifact, ...]]:
    """Read the whole archive. Return its manifest, its store, and the artifacts whose content it lacks."""
    with request.file.open("rb") as file:
        reader = backup_archive.Reader(file, request.passphrase, _progress("verifying the archive", say))
        manifest, loaded = reader.manifest, files.load_archived(reader)
        missing = reader.check_artifacts()
    items = tuple(item for _key, item in loaded.state.keys.pairs())
    if findings := consistency_check.inspect(items, manifest.cluster).findings:
        raise errors.DamagedError(f"the archive's store cannot be used: {findings[0]}")
    record = backups.LastBackup(manifest.created, "server restore", manifest.version)
    state = adoption.with_puts(loaded.state, (commands.put(keys.LAST_BACKUP, msgspec.json.encode(record)),))
    return manifest, recovery.StoredState(state, loaded.header.end), missing


def _unpack_artifacts(request: Request, artifacts: store.Store, say: Say) -> None:
    with request.file.open("rb") as file:
        reader = backup_archive.Reader(file, request.passphrase, _progress("unpacking the artifacts", say))
        for _piece in reader.part():
            pass  # the snapshot
        artifacts.create()
        whole = functools.partial(content.import_pack, artifacts)
        unpack = increments.Importer(artifacts).add if reader.manifest.has_increments else whole
        for artifact in reader.manifest.artifacts:
            path = artifacts.partial(artifact.digest)
            with path.open("wb") as pack:
                pack.writelines(reader.part())
            if path.stat().st_size:
                unpack(path, artifact.digest, artifact.name)
            path.unlink()


def _progress(activity: str, say: Say) -> sources.Progress:
    reported_at, rate = time.monotonic(), transfer_rate.Rate()
    rate.text(0, 0, reported_at)

    def report(done: int, total: int) -> None:
        nonlocal reported_at
        if time.monotonic() - reported_at >= PROGRESS_S:
            reported_at = time.monotonic()
            say(f"{activity}: {100 * done // total}%  {rate.text(done, total, reported_at)}".rstrip())

    return report


@contextlib.contextmanager
def _restore_lock(root: pathlib.Path) -> Iterator[None]:
    """Keep a second restore from clearing the directory while this one runs."""
    existed = file_status.exists(root)
    root.mkdir(mode=0o700, parents=True, exist_ok=True)
    directory = os.open(root, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        try:
            fcntl.flock(directory, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise errors.InUseError(f"{root} is in use by another process") from None
        yield
    finally:
        os.close(directory)
        if not existed:
            with contextlib.suppress(OSError):  # it is not empty after a successful restore
                root.rmdir()


def _restored_server_address(given: str, server: model.Server) -> str:
    """Return the address that the restored server gets. If the other sites use the server's public name, the server
    can take this machine's only address without being given that address.
    """
    address, own = given or expansion.control_address(server), machine_addresses.ipv4()
    try:
        bootstrap.check_address_and_ports(address)
    except errors.UsageError as error:
        if given:
            raise
        if dns_names.is_name(address) or not (public_addresses.of_server(server) and len(own) == 1):
            raise errors.UsageError(
                f"the lost server's address {error.message}",
                hint="give this machine that address, or choose a new address with --address; to test the backup "
                "beside the running system, use --isolated",
            ) from None
        address = own[0]
        bootstrap.check_address_and_ports(address)
    return address
