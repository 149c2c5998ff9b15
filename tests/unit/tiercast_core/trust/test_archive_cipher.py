"""An archive is either read exactly as it was written, or rejected with the cause."""

import io

import pytest

from tiercast import errors
from tiercast_core.trust import archive_cipher, passphrases

PASSPHRASE = "correct horse battery"
CHUNK = 64
HEADER, SEALED = archive_cipher.HEADER_BYTES, CHUNK + archive_cipher.TAG_BYTES
PLAIN = bytes(range(3 * CHUNK + 5))


@pytest.fixture(autouse=True)
def small_and_cheap(monkeypatch):
    monkeypatch.setattr(archive_cipher, "CHUNK_BYTES", CHUNK)
    monkeypatch.setattr(passphrases, "COST", 2)


def encrypted(data=PLAIN):
    return b"".join(archive_cipher.encrypt([data[:7], data[7:]], PASSPHRASE))


def decrypted(data, passphrase=PASSPHRASE):
    return b"".join(archive_cipher.decrypt(io.BytesIO(data).read, passphrase))


@pytest.mark.parametrize("size", [0, 1, CHUNK - 1, CHUNK, CHUNK + 1, 3 * CHUNK])
def test_data_of_any_size_is_decrypted(size):
    assert decrypted(encrypted(PLAIN[:size])) == PLAIN[:size]


def test_a_wrong_passphrase_is_not_reported_as_damage():
    with pytest.raises(errors.NotAllowedError):
        decrypted(encrypted(), "another passphrase")


def test_every_truncation_and_every_changed_byte_is_reported_as_damage():
    data = encrypted()
    for offset in range(len(data)):
        for damaged in (data[:offset], data[:offset] + bytes([data[offset] ^ 0x40]) + data[offset + 1 :]):
            with pytest.raises(errors.DamagedError):
                decrypted(damaged)


@pytest.mark.parametrize("order", [(1, 0, 2, 3), (0, 2, 3), (0, 0, 1, 2, 3), (0, 1, 2, 3, 3), (3,)])
def test_moved_missing_and_repeated_chunks_are_rejected(order):
    data = encrypted()
    chunks = [data[start : start + SEALED] for start in range(HEADER, len(data), SEALED)]
    with pytest.raises(errors.DamagedError):
        decrypted(data[:HEADER] + b"".join(chunks[number] for number in order))


def test_a_chunk_of_another_archive_is_rejected():
    with pytest.raises(errors.DamagedError):
        decrypted(encrypted()[: HEADER + SEALED] + encrypted()[HEADER + SEALED :])


def test_an_archive_of_a_newer_format_is_not_reported_as_damage():
    with pytest.raises(errors.NewerError):
        decrypted(encrypted().replace(b"backup/1", b"backup/3"))


@pytest.mark.parametrize("version", [1, 2])
def test_an_archive_names_the_format_of_its_content(version):
    data = b"".join(archive_cipher.encrypt([b"content"], PASSPHRASE, version))
    assert (data.split(b"\n")[0], decrypted(data)) == (b"tiercast-backup/%d" % version, b"content")
