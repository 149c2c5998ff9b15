"""Selects and opens the backend of the coordinator's store: the built-in Raft, or an external etcd cluster.

The etcd settings are one file in the server's directory. Its mode is 0600, because it contains the etcd password.

Invariant: with either backend, only one process on this server has the store open at a time.
"""

import pathlib
from collections.abc import Callable, Iterable
from typing import Final, Protocol, runtime_checkable

import anyio
import msgspec

from coordinator.runtime import server_state
from coordinator.runtime.store import member_setup
from coordinator.state import bootstrap, lease_records
from coordinator.store import port
from coordinator.store.backends.etcd import access
from tiercast import errors
from tiercast.common import redaction, settings
from tiercast.connection import pem
from tiercast_core import effects
from tiercast_core.host import disk, lock, logs, private_key, secret_input
from tiercast_core.support import format_number

FILE: Final = "store.json"
_FORMAT: Final = 1
_FILE_BYTES: Final = 64 * 1024  # a certificate chain has a few KiB
REFUSALS: Final = (
    errors.UnauthenticatedError, errors.NotAllowedError, errors.IdentityError, errors.RefusedError,
    errors.NeedsRecoveryError, errors.InUseError, errors.NotFoundError,
)  # fmt: skip
"""The errors that etcd may cause at any time, and that persist until its operator fixes the cause."""


class EtcdSettingsFile(msgspec.Struct, frozen=True):
    """The content of the etcd settings file. It contains secrets."""

    format: int
    etcd: access.Access


class MicStore(port.Store, Protocol):
    """The store interface of the coordinator: `port.Store` plus the methods that the control socket needs."""

    @property
    def member(self) -> str:
        """Return this member's id, or the address of the external backend."""
        ...

    async def snapshot(self, target: pathlib.Path) -> int: ...


@runtime_checkable
class Reopenable(MicStore, Protocol):
    """An external store that a running coordinator can open again."""

    @property
    def must_reopen(self) -> bool: ...

    async def reopen(self) -> MicStore: ...


# --- the settings -----------------------------------------------------------------------------------------------------


def load_etcd_settings(root: effects.Disk) -> access.Access | None:
    """Return the etcd settings, or None for the built-in Raft. Raises `DamagedError` if the settings file cannot
    be read, and `NewerError` if a newer version wrote it.
    """
    data = root.read(FILE)
    if data is None:
        return None
    format_number.check_supported(FILE, format_number.read_version(data, msgspec.json), _FORMAT)
    try:
        result = msgspec.json.decode(data, type=EtcdSettingsFile)
    except msgspec.DecodeError as error:
        raise errors.DamagedError(
            f"{FILE} cannot be read", hint="recreate the file with `tiercast store recover --into`"
        ) from error
    return result.etcd


def save_etcd_settings(root: effects.Disk, used: access.Access | None) -> None:
    """Write the etcd settings `used` to the server's directory durably. If `used` is None, remove the settings
    file, which selects the built-in Raft backend.
    """
    if used is None:
        root.remove(FILE)
    else:
        root.write(FILE, msgspec.json.format(msgspec.json.encode(EtcdSettingsFile(_FORMAT, used))) + b"\n")


def access_from_options(
    address: str,
    ca_file: pathlib.Path | None,
    user_file: pathlib.Path | None,
    cert_file: pathlib.Path | None = None,
    key_file: pathlib.Path | None = None,
) -> access.Access | None:
    """Build the etcd settings from command-line options, or return None for `raft`. Raises `UsageError` if the
    options are invalid or do not fit the backend.
    """
    if address == "raft":
        if any((ca_file, user_file, cert_file, key_file)):
            raise errors.UsageError(
                "the CA, user and certificate options apply only to a store in etcd",
                hint="omit --store-ca, --store-user-file, --store-cert and --store-key",
            )
        return None
    parsed = access.parse_address(address)
    ca_pem = "" if ca_file is None else _read(ca_file, pem.certificates)
    user, password = ("", "") if user_file is None else access.parse_user(secret_input.read_file(user_file))
    cert_pem, key_pem = _client_certificate(cert_file, key_file)
    return access.validate_credentials(access.Access(parsed, ca_pem, user, password, cert_pem, key_pem))


def _client_certificate(cert_file: pathlib.Path | None, key_file: pathlib.Path | None) -> tuple[str, str]:
    """Return the client certificate and its key in PEM, or empty strings if none is given. One file may contain
    both. Raises `UsageError` if the key is missing or does not match the certificate.
    """
    if cert_file is None:
        if key_file is not None:
            raise errors.UsageError(
                "--store-key was given without a certificate",
                hint="specify the client certificate with --store-cert",
            )
        return "", ""
    cert_pem, key_pem = _read(cert_file, pem.certificates), _read(key_file or cert_file, private_key.read)
    if not private_key.matches_certificate(key_pem, cert_pem):
        raise errors.UsageError(
            f"the private key does not match the certificate in {cert_file}",
            hint="specify the matching key with --store-key",
        )
    return cert_pem, key_pem


def _read(file: pathlib.Path, content: Callable[[bytes], str]) -> str:
    try:
        with file.open("rb") as opened:
            return content(opened.read(_FILE_BYTES))
    except OSError as error:
        raise errors.UsageError(f"{file} cannot be read: {redaction.reason(error)}") from None
    except errors.UsageError as error:
        raise errors.UsageError(f"{file} cannot be read: {error.message}", hint=error.hint) from None


# --- the store --------------------------------------------------------------------------------------------------------


async def open_store(
    layout: settings.ServerDirectoryLayout,
    local_state: server_state.ServerState,
    clock: effects.Clock,
    random: effects.Random,
    current_hosts: Callable[[], Iterable[str]] = tuple,
) -> MicStore:
    """Open the coordinator's store. Raises the same errors as `member_setup.open_store`. Errors from etcd are
    raised only when the store is used.
    """
    etcd_access = load_etcd_settings(local_state.root)
    if etcd_access is None:
        return await member_setup.open_store(layout.store, local_state, clock, random, current_hosts)
    from coordinator.store.backends.etcd import copies, restores  # noqa: PLC0415 an HTTP client, which few need
    from coordinator.store.backends.etcd import store as etcd  # noqa: PLC0415 as above

    store = etcd.EtcdStore(
        etcd_access,
        local_state.identity.cluster,
        clock,
        random,
        create=local_state.root.read(bootstrap.FILE) is not None,
        held=await _lock_directory(layout.store),
    )
    store.copies = layout.store
    store.lease_records = copies.LeaseRecords(lease_records.ttl_s, lease_records.renumber)
    store.keep_evidence(restores.Detector(disk.DirectoryDisk(layout.store), _warn_of_evidence))
    store.start_serving()
    return store


def _warn_of_evidence(reason: str) -> None:
    logs.Log("mic").warning("a restore of etcd may go unnoticed", reason=reason)


async def _lock_directory(directory: pathlib.Path) -> lock.DirectoryLock:
    """Lock the store's directory. If another process holds the lock, wait briefly for it. Raises `InUseError` if
    the directory stays locked.
    """
    await anyio.Path(directory).mkdir(mode=0o700, parents=True, exist_ok=True)
    attempts_left = round(member_setup.WAIT_S / member_setup.POLL_INTERVAL_S)
    while True:
        attempts_left -= 1
        try:
            return lock.DirectoryLock(directory)
        except errors.InUseError:
            if not attempts_left:
                raise
            await anyio.sleep(member_setup.POLL_INTERVAL_S)
