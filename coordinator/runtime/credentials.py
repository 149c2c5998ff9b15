"""Keeps the certificate and the trusted CAs of the core roles up to date without a restart.

The server agent, which is another process, writes the identity and the local configuration cache. This module polls
those files and rereads them when they change.
"""

import contextlib
import pathlib
from collections.abc import Callable

import anyio
import anyio.to_thread
import msgspec

from coordinator.runtime import server_state
from tiercast import errors
from tiercast.common import settings
from tiercast_core.hop import ledger
from tiercast_core.host import disk, ticks
from tiercast_core.propagation import mirror
from tiercast_core.trust import authority, signing

POLL_INTERVAL_S = 2.0  # shorter than the time after which a server reports the use of its new key


class Credentials(msgspec.Struct, frozen=True):
    """The server's current identity, trust bundle and membership record."""

    identity: authority.Identity
    trust: mirror.SignedTrust
    admission: bytes
    """The server's signed membership record, or empty bytes if it has none."""
    returned: bool = False
    """Whether the server's previous certificate had expired or came from an older CA. If so, the role should
    reconnect, because connections that were opened with that certificate are restricted or soon will be.
    """


def _ignore_change(_held: Credentials) -> None:
    """Do nothing. This function is the default callback for changed credentials. Most roles need no callback,
    because they receive a new trust bundle over their own connection.
    """


async def watch(
    local_state: server_state.ServerState,
    layout: settings.ServerDirectoryLayout,
    on_change: Callable[[Credentials], None] = _ignore_change,
) -> None:
    """Poll the server's credential files until cancelled. Changed credentials are used from the next TLS handshake
    on, and are passed to `on_change`.
    """
    seen: object = None
    paths = (layout.root / authority.CURRENT_FILE, layout.ledger / ledger.HEAD)

    def have_changed() -> bool:
        return _file_stamps(paths) != seen

    while True:
        stamps = _file_stamps(paths)  # not in a thread, which would cost several wake-ups
        if stamps != seen:
            with contextlib.suppress(
                OSError, errors.TiercastError
            ):  # the files are being written: read again at the next poll
                current = await anyio.to_thread.run_sync(read, layout)
                seen = stamps
                if local_state.own.identity != current.identity:
                    must_reconnect = (
                        local_state.own.is_expired or local_state.own.identity.ca_pem != current.identity.ca_pem
                    )
                    current = msgspec.structs.replace(current, returned=must_reconnect)
                    local_state.own.renew(current.identity)
                local_state.own.trust(current.trust.content.roots, current.trust.content.revoked)
                on_change(current)
        await ticks.poll_until(have_changed, POLL_INTERVAL_S)


def _file_stamps(paths: tuple[pathlib.Path, ...]) -> object:
    result: list[tuple[int, int, int] | None] = []
    for path in paths:
        try:
            stat = path.stat()
        except OSError:
            result.append(None)
        else:
            result.append((stat.st_ino, stat.st_mtime_ns, stat.st_size))
    return result


def read(layout: settings.ServerDirectoryLayout) -> Credentials:
    """Read the server's credentials from disk. Raises `NotFoundError` if the server has no identity,
    `DamagedError` or `SignatureError` if a file is corrupt, and `OSError` if one cannot be read.
    """
    root = disk.DirectoryDisk(layout.root)
    identity = authority.Identity.load(root)
    first = root.read(authority.TRUST_FILE)
    if first is None:
        raise errors.DamagedError(f"{authority.TRUST_FILE} is missing", hint="enroll this server again")
    ring = signing.Keyring.from_trusted_bundle(first, identity.cluster)
    stored = ledger.ConfigCache(server_state.ReadOnlyDisk(disk.DirectoryDisk(layout.ledger))).load().objects
    trust = mirror.stored_trust({mirror.TRUST_KEY: first, **stored}, ring)
    return Credentials(identity, trust, stored.get(mirror.ADMISSION_PREFIX + identity.server_id, b""))
