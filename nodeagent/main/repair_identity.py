"""Restores identity files that a power cut has left empty, from the server's local configuration cache (the
ledger).

The cache holds a copy of the signed `trust` object, and a copy of the server's membership record with the addresses
of its parents. A damaged file is restored at start-up, while its copy still exists. A copy is used only if its
signature is valid.
"""

import msgspec

from tiercast import errors
from tiercast.common import redaction, settings
from tiercast_core.hop import ledger
from tiercast_core.host import disk, logs
from tiercast_core.propagation import mirror
from tiercast_core.trust import authority, signing

JOINED = msgspec.json.Decoder(tuple[tuple[str, int], ...])
_HINT = "restore identity/ from a backup, or join the server again"

_LOG = logs.Log("servershell")


def repair(layout: settings.ServerDirectoryLayout, identity: authority.Identity, book: ledger.ConfigCache) -> bytes:
    """Restore damaged identity files, and return the signed `trust` object to start with. Raises `DamagedError`
    if a file is lost and has no copy.
    """
    root, cached = disk.DirectoryDisk(layout.root), dict(book.load().objects)
    trust = _load_or_restore_trust(root, identity, cached.get(mirror.TRUST_KEY))
    keyring = signing.Keyring.from_trusted_bundle(trust, identity.cluster)
    key = mirror.ADMISSION_PREFIX + identity.server_id
    raw = root.read(authority.ADMISSION_FILE)
    membership = _admission(raw, keyring)
    if membership is None and raw is not None:  # the first server never had one
        raw = cached.get(key)
        membership = _admission(raw, keyring)
        if membership is None or raw is None:
            raise _damaged_error(authority.ADMISSION_FILE)
        _write(root, authority.ADMISSION_FILE, raw)
    _restore_joined(root, membership or _admission(cached.get(key), keyring))
    copies = {mirror.TRUST_KEY: trust} | ({key: raw} if membership is not None and raw is not None else {})
    missing = {name: one for name, one in copies.items() if name not in cached}
    if missing:
        book.store(missing)
    return trust


def _load_or_restore_trust(root: disk.DirectoryDisk, identity: authority.Identity, copy: bytes | None) -> bytes:
    for raw, is_repaired in ((root.read(authority.TRUST_FILE), False), (copy, True)):
        try:
            signing.Keyring.from_trusted_bundle(raw or b"", identity.cluster)
        except errors.SignatureError:
            continue
        assert raw is not None, "a missing trust file cannot pass verification"
        if is_repaired:
            _write(root, authority.TRUST_FILE, raw)
        return raw
    raise _damaged_error(authority.TRUST_FILE)


def _admission(raw: bytes | None, keyring: signing.Keyring) -> mirror.SignedAdmission | None:
    try:
        signed = mirror.verify(raw or b"", keyring)
    except errors.SignatureError:
        return None
    return signed if isinstance(signed, mirror.SignedAdmission) else None


def _restore_joined(root: disk.DirectoryDisk, own: mirror.SignedAdmission | None) -> None:
    try:
        JOINED.decode(root.read(authority.JOINED_FILE) or b"")
    except msgspec.DecodeError as error:
        places = [] if own is None else [(one.address, one.port) for one in own.content.parents]
        _write(root, authority.JOINED_FILE, msgspec.json.encode(places), redaction.reason(error))


def _write(root: disk.DirectoryDisk, name: str, data: bytes, reason: str = "the file was empty or damaged") -> None:
    root.write(name, data)
    _LOG.warning("restored an identity file from the local configuration cache", file=name, reason=reason)


def _damaged_error(name: str) -> errors.DamagedError:
    return errors.DamagedError(
        f"{name} is empty or damaged, and the local configuration cache has no copy of it", hint=_HINT
    )
