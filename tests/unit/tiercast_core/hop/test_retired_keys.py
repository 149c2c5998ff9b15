"""A server never trusts a retired key again, although a restored coordinator's trust bundle may still list the key."""

import itertools

import msgspec
import pytest

from tiercast import errors
from tiercast_core.hop import ledger
from tiercast_core.host import disk
from tiercast_core.propagation import mirror
from tiercast_core.trust import signing

CLUSTER = "c1"
OLD, NEW, NEWEST = SIGNERS = [signing.Signer(CLUSTER, bytes([seed]) * 32) for seed in (1, 2, 3)]
KEYS = (OLD.unendorsed_key(), *(old.endorse(new.public) for old, new in itertools.pairwise(SIGNERS)))


def bundle(signer, *fields, **named):
    return signer.sign(signing.TRUST, msgspec.msgpack.encode(signing.TrustBody(*fields, **named)))


FIRST = bundle(OLD, 1, 1, KEYS[:1], (b"old CA",))
RETIRING = bundle(NEW, 1, 3, KEYS[:2], (b"new CA",), retired=(OLD.key_id,))
RESTORED = bundle(NEW, 2, 1, KEYS, (b"old CA", b"new CA"))


def expect_retired(keyring):
    assert keyring.body.roots == (b"new CA",)
    assert keyring.verify(NEWEST.sign("target", b"x"), "target") == b"x"
    with pytest.raises(errors.SignatureError):
        keyring.verify(OLD.sign("target", b"x"), "target")


def test_a_later_bundle_does_not_bring_a_retired_key_or_ca_back():
    expect_retired(signing.Keyring.from_trusted_bundle(FIRST, CLUSTER).verify_update(RETIRING).verify_update(RESTORED))


def test_a_retirement_outlasts_a_restart(tmp_path):
    for raw in (RETIRING, RESTORED, bundle(NEW, 2, 2, KEYS, (b"old CA", b"new CA"))):
        ledger.ConfigCache(disk.DirectoryDisk(tmp_path)).store({mirror.TRUST_KEY: raw})
    stored = ledger.ConfigCache(disk.DirectoryDisk(tmp_path)).load().objects
    trust = mirror.from_ledger(stored, signing.Keyring.from_trusted_bundle(FIRST, CLUSTER)).trust
    expect_retired(signing.Keyring(CLUSTER, trust.content))
    assert trust.retirements == RETIRING
