"""Encrypts a stream of any length with a passphrase, in chunks. This module does no I/O of its own.

The key comes from scrypt with a random salt, so every stream has its own key. Each chunk is encrypted with
AES-256-GCM. The nonce consists of the chunk's number and of a flag that marks the last chunk. This is the STREAM
construction of Hoang, Reyhanitabar, Rogaway and Vizar.

    MAGIC | log2 of scrypt's cost | salt | passphrase check | CRC-32 of these fields | chunk | ... | last chunk

Invariants:

- A chunk is returned only after it has been authenticated.
- Decryption fails if a chunk is altered, moved, repeated or missing, or if anything follows the last chunk.
"""

import os
import re
import struct
import zlib
from collections.abc import Callable, Iterable, Iterator

from cryptography import exceptions
from cryptography.hazmat.primitives.ciphers import aead

from tiercast import errors
from tiercast_core.support import format_number
from tiercast_core.trust import passphrases

MAGIC = b"tiercast-backup/1\n"
NEWEST_FORMAT = 2
"""The number in the magic line describes the content, so that an older release reports a newer archive as such."""
_MAGICS = {number: b"tiercast-backup/%d\n" % number for number in range(1, NEWEST_FORMAT + 1)}
CHUNK_BYTES = 1024 * 1024
TAG_BYTES = 16
_MARK = re.compile(rb"tiercast-backup/([0-9]{1,4})\n")
_PARAMETERS = struct.Struct(f">{len(MAGIC)}sB{passphrases.SALT_BYTES}s")
_CRC_BYTES = 4
HEADER_BYTES = _PARAMETERS.size + TAG_BYTES + _CRC_BYTES
_INNER, _LAST, _CHECK = 0, 1, 2
_ANOTHER_COPY = "use another copy of the archive, or an earlier backup"


def encrypt(pieces: Iterable[bytes], passphrase: str, version: int = format_number.FIRST) -> Iterator[bytes]:
    """Yield the encrypted form of the concatenated `pieces`, marked with the format `version`. Raises `UsageError` if
    the passphrase is too short.
    """
    passphrases.check_length(passphrase)
    salt = os.urandom(passphrases.SALT_BYTES)
    parameters = _PARAMETERS.pack(_MAGICS[version], passphrases.COST.bit_length() - 1, salt)
    cipher = aead.AESGCM(passphrases.derive_key(passphrase, salt, passphrases.COST))
    header = parameters + cipher.encrypt(_nonce(0, _CHECK), b"", parameters)
    yield header + _crc(header)
    pending, number = bytearray(), 0
    for piece in pieces:
        pending += piece
        while len(pending) > CHUNK_BYTES:
            yield cipher.encrypt(_nonce(number, _INNER), bytes(pending[:CHUNK_BYTES]), None)
            del pending[:CHUNK_BYTES]
            number += 1
    yield cipher.encrypt(_nonce(number, _LAST), bytes(pending), None)


def decrypt(read: Callable[[int], bytes], passphrase: str) -> Iterator[bytes]:
    """Yield the decrypted chunks of a stream. `read` returns fewer bytes than requested only at the end of the
    stream.

    Raises `NotAllowedError` if the passphrase is wrong, `DamagedError` if the stream is truncated or damaged, and
    `NewerError` if a newer version wrote it.
    """
    cipher = _cipher_for(read(HEADER_BYTES), passphrase)
    number, chunk = 0, read(CHUNK_BYTES + TAG_BYTES)
    while True:
        following = read(CHUNK_BYTES + TAG_BYTES)
        try:
            plain = cipher.decrypt(_nonce(number, _INNER if following else _LAST), chunk, None)
        except exceptions.InvalidTag:
            offset = HEADER_BYTES + number * (CHUNK_BYTES + TAG_BYTES)
            fault = "damaged" if following else "truncated or damaged"
            raise errors.DamagedError(
                f"the archive is {fault}: the data after byte {offset:,} fails its integrity check",
                hint=_ANOTHER_COPY,
            ) from None
        yield plain
        if not following:
            return
        number, chunk = number + 1, following


def _cipher_for(header: bytes, passphrase: str) -> aead.AESGCM:
    if header.startswith(passphrases.MAGIC):
        raise errors.DamagedError(
            "this file is a key backup, not a backup archive",
            hint="restore a key backup with `tiercast server import-keys`",
        )
    if mark := _MARK.match(header):
        format_number.check_supported("the archive", int(mark[1]), NEWEST_FORMAT)
    if not any(magic.startswith(header[: len(MAGIC)]) for magic in _MAGICS.values()):
        raise errors.DamagedError(
            "this file is not a backup archive", hint="use a file that `tiercast backup create` wrote"
        )
    if len(header) < HEADER_BYTES:
        raise errors.DamagedError(f"the archive is truncated: it has {len(header)} bytes", hint=_ANOTHER_COPY)
    parameters, check = header[: _PARAMETERS.size], header[_PARAMETERS.size : -_CRC_BYTES]
    _magic, cost_bits, salt = _PARAMETERS.unpack(parameters)
    if header[-_CRC_BYTES:] != _crc(parameters + check) or not 1 < 2**cost_bits <= passphrases.COST_MAX:
        raise errors.DamagedError("the archive is damaged: its header is invalid", hint=_ANOTHER_COPY)
    cipher = aead.AESGCM(passphrases.derive_key(passphrase, salt, 2**cost_bits))
    try:
        cipher.decrypt(_nonce(0, _CHECK), check, parameters)
    except exceptions.InvalidTag:
        raise errors.NotAllowedError(
            "the passphrase is wrong", hint="use the passphrase with which the archive was created"
        ) from None
    return cipher


def _nonce(number: int, kind: int) -> bytes:
    return number.to_bytes(passphrases.NONCE_BYTES - 1, "big") + bytes([kind])


def _crc(data: bytes) -> bytes:
    return zlib.crc32(data).to_bytes(_CRC_BYTES, "big")
