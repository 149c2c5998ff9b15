"""Encrypts data with a passphrase, using scrypt and AES-256-GCM. This module does no I/O.

Invariants:

- `decrypt(encrypt(data, p), p.encode()) == data`.
- If any byte is changed, including a byte of the header, decryption fails as it does with a wrong passphrase.
"""

import contextlib
import os
import re

import msgspec
from cryptography import exceptions
from cryptography.hazmat.primitives.ciphers import aead
from cryptography.hazmat.primitives.kdf import scrypt

from tiercast import errors
from tiercast.common import decoding, redaction
from tiercast_core.support import format_number

MAGIC = b"tiercast-sealed/1\n"
_MARK = re.compile(rb"tiercast-sealed/([0-9]{1,4})\n")
CHARACTERS_MIN = 12
KEY_BYTES, SALT_BYTES, NONCE_BYTES = 32, 16, 12
COST, BLOCK, LANES = 2**17, 8, 1  # 128 MiB and about half a second for each guess
COST_MAX = 2**20  # a file must not make its reader take more than a gigabyte


class _Header(msgspec.Struct, frozen=True, array_like=True):
    cost: int
    block: int
    lanes: int
    salt: bytes
    nonce: bytes


class _File(msgspec.Struct, frozen=True, array_like=True):
    header: bytes
    body: bytes


def check_length(passphrase: str) -> None:
    """Raise `UsageError` if the passphrase is too short."""
    if len(passphrase) < CHARACTERS_MIN:
        raise errors.UsageError(
            f"the passphrase is too short: {len(passphrase)} characters (minimum {CHARACTERS_MIN})",
            hint="use four or five random words",
        )


def encrypt(data: bytes, passphrase: str) -> bytes:
    """Encrypt `data` with the passphrase. Raises `UsageError` if the passphrase is too short."""
    check_length(passphrase)
    header = _Header(COST, BLOCK, LANES, os.urandom(SALT_BYTES), os.urandom(NONCE_BYTES))
    encoded = msgspec.msgpack.encode(header)
    body = aead.AESGCM(_key(header, passphrase)).encrypt(header.nonce, data, MAGIC + encoded)
    return MAGIC + msgspec.msgpack.encode(_File(encoded, body))


def decrypt(file: bytes, entered: bytes) -> bytes:
    """Decrypt a key backup with the passphrase in the first line of `entered`. Raises `DamagedError` if the file has
    another format, and `NotAllowedError` if the passphrase is wrong or the file was altered.
    """
    mark = _MARK.match(file)
    format_number.check_supported("the encrypted key backup", format_number.FIRST if mark is None else int(mark[1]))
    if not file.startswith(MAGIC):
        raise errors.DamagedError("this file is not an encrypted key backup")
    try:
        parts = msgspec.msgpack.decode(file[len(MAGIC) :], type=_File)
        header = msgspec.msgpack.decode(parts.header, type=_Header)
        if not (1 < header.cost <= COST_MAX and header.block == BLOCK and header.lanes == LANES):
            raise errors.DamagedError(
                f"the key backup uses unsupported encryption parameters (scrypt cost {header.cost})"
            )
        for passphrase in _candidates(entered):
            with contextlib.suppress(exceptions.InvalidTag):
                return aead.AESGCM(_key(header, passphrase)).decrypt(header.nonce, parts.body, MAGIC + parts.header)
    except (msgspec.DecodeError, ValueError) as error:
        raise errors.DamagedError(f"the encrypted key backup cannot be read: {redaction.reason(error)}") from error
    raise errors.NotAllowedError("the passphrase is wrong, or the key backup was altered")


def _candidates(entered: bytes) -> list[str]:
    """Return the passphrase, followed by the forms in which a key backup of release 0.1.0 may be encrypted with it:
    the first line of the passphrase file as it was saved, including any byte-order mark.
    """
    forms = [entered]
    with contextlib.suppress(decoding.NotTextError):
        text = decoding.secret(entered).partition("\n")[0]
        forms = [text.encode(), entered, text.encode("utf-8-sig"), text.encode("utf-16")]
    return list(dict.fromkeys(re.split(b"[\r\n]", form)[0].decode(errors="surrogateescape") for form in forms))


def _key(header: _Header, passphrase: str) -> bytes:
    return derive_key(passphrase, header.salt, header.cost)


def derive_key(passphrase: str, salt: bytes, cost: int) -> bytes:
    """Derive an AES-256 key from a passphrase with scrypt."""
    kdf = scrypt.Scrypt(salt, KEY_BYTES, cost, BLOCK, LANES)
    return kdf.derive(passphrase.encode(errors="surrogateescape"))
