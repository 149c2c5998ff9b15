"""Verifies every signature, digest and value in the coordinator's store.

The check does no I/O: it takes all keys, returns the problems that it finds, and repairs nothing. If the check
finds no problem, the coordinator can load the store at any of its revisions.
"""

import functools
import hashlib
from collections.abc import Callable, Iterable, Sequence
from typing import Any

import msgspec

from coordinator.auth import accounts, pods, sso
from coordinator.state import chunks, join_tokens, removed_names, rollout_store, secret_index
from coordinator.state import keys as state_keys
from coordinator.state import records as state_records
from coordinator.store import port
from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.propagation import mirror
from tiercast_core.propagation.failover import records as failover_records
from tiercast_core.trust import signing

BODIES = b"/config/bodies/"
_TEXTS = (b"/private/documents/", b"/private/draft-texts/", state_keys.CHANGES)
_VALUES: tuple[tuple[bytes, Callable[[bytes], object]], ...] = (
    (state_keys.ROLLOUTS, state_records.ROLLOUT.decode),
    (state_keys.DRAFTS, state_records.DRAFT.decode),
    (state_keys.PREPARATIONS, state_records.PREPARATIONS.decode),
    (state_keys.ROLLOUT, rollout_store.STORED.decode),
    (state_keys.OWED_RELEASES, rollout_store.OWED.decode),
    (state_keys.TRIES, state_records.TRIED.decode),
    (state_keys.ACTIVE, state_records.HOLDER.decode),
    (state_keys.LAST_ACTIVE, state_records.HOLDER.decode),
    (state_keys.REMOVED_NAMES, removed_names.DECODER.decode),
    (state_keys.VOTES, failover_records.VOTE.decode),
    (state_keys.SEEN, state_records.SITE_SEEN.decode),
    (state_keys.AUDIT, state_records.AUDIT_ENTRY.decode),
    (state_keys.TERM, state_records.TERM.decode),
    (state_keys.LEASE, state_records.TERM.decode),
    (state_keys.VERIFIED_TERM, state_records.TERM.decode),
    (state_keys.KV_LEASE_CLOCK, state_records.LEASE_TIME.decode),
    (state_keys.EVENTS, state_records.EVENTS.decode),
    (state_keys.AUDIT_NEXT, int),
    (secret_index.PREFIX, secret_index.SECRET.decode),
    (sso.SETTINGS, sso.STORED.decode),
    (accounts.SSO_SESSIONS, accounts.TOKEN.decode),
    (pods.SETTINGS, pods.STORED.decode),
    (join_tokens.PREFIX, join_tokens.ENTRY.decode),
)


class CheckResult(msgspec.Struct, frozen=True):
    """The result of a consistency check of the store. The store is consistent if `findings` is empty."""

    keys: int
    signed: int
    bodies: int
    version: names.Version
    """The version of the active revision, according to the store."""
    findings: tuple[str, ...] = ()


def inspect(items: Sequence[port.KeyValue], cluster: names.ClusterId) -> CheckResult:
    """Check a store for consistency. `items` must contain all of the store's keys, in sorted order."""
    by_key = {item.key: item for item in items}
    problems: list[str] = []
    signed = _check_signatures(by_key, cluster, problems) if by_key else ()
    digests = _check_documents(items, problems)
    records = (record.content for record in signed if isinstance(record, mirror.SignedRecord))
    problems += [f"revision {record.revision} has no document" for record in records if record.digest not in digests]
    version = _check_target(signed, problems) if by_key else names.NO_VERSION
    for start in _TEXTS:
        for prefix, group in _keys_by_parent_path(items, start):
            _call_or_report(prefix, problems, lambda group=group: chunks.join(group))  # type: ignore[misc]
    _check_values(items, problems)
    return CheckResult(len(items), len(signed), len(digests), version, tuple(problems))


def _check_signatures(
    by_key: dict[bytes, port.KeyValue], cluster: names.ClusterId, problems: list[str]
) -> tuple[mirror.AnySigned, ...]:
    """Return the signed objects whose signatures are valid."""
    trust = by_key.get(state_keys.TRUST)
    if trust is None:
        problems.append("the store has no trust record, so no signature can be verified")
        return ()
    keyring = _call_or_report(
        state_keys.TRUST, problems, lambda: signing.Keyring.from_trusted_bundle(trust.value, cluster)
    )
    if keyring is None:
        return ()
    wanted = [
        item
        for key, item in by_key.items()
        if key == state_keys.TARGET or key.startswith((state_keys.RECORDS, state_keys.ADMISSIONS))
    ]
    verified = [_call_or_report(item.key, problems, functools.partial(_verify, item, keyring)) for item in wanted]
    return tuple(item for item in verified if item is not None)


def _verify(item: port.KeyValue, keyring: signing.Keyring) -> mirror.AnySigned:
    """Verify a signed object. Raises `SignatureError` if it is invalid or stored under another object's key."""
    signed = mirror.verify(item.value, keyring)
    match signed:
        case mirror.SignedTarget():
            kind, place = "the target record", state_keys.TARGET
        case mirror.SignedRecord():
            kind = f"the record of revision {signed.content.revision}"
            place = state_keys.revision_record_key(signed.content.revision)
        case mirror.SignedAdmission():
            kind = f"the membership record of server {signed.content.name}"
            place = state_keys.admission(signed.content.server_id)
        case _:
            kind, place = "the trust record", state_keys.TRUST
    if place != item.key:
        raise errors.SignatureError(f"this key contains {kind}, which must be stored under {place.decode()}")
    return signed


def _check_target(signed: Iterable[mirror.AnySigned], problems: list[str]) -> names.Version:
    records = {
        signed_record.content.revision: signed_record.content
        for signed_record in signed
        if isinstance(signed_record, mirror.SignedRecord)
    }
    target = next(
        (signed_target.content for signed_target in signed if isinstance(signed_target, mirror.SignedTarget)),
        None,
    )
    if target is None:
        problems.append("the store has no target record, which identifies the active revision")
        return names.NO_VERSION
    record = records.get(target.version.revision)
    if record is None:
        problems.append(
            f"the target record makes revision {target.version.revision} active, but that revision has no record"
        )
    elif record.digest != target.active.digest:
        problems.append(f"the target record and the record of revision {record.revision} refer to different documents")
    prepared = target.prepared
    prepared_record = None if prepared is None else records.get(prepared.revision)
    if prepared is not None and (prepared_record is None or prepared_record.digest != prepared.digest):
        problems.append(
            f"the target record refers to the prepared revision {prepared.revision}, but no record matches its document"
        )
    problems.extend(
        f"the target record refers to the earlier revision {pointer.revision}, but no record matches its document"
        for pointer in (one.pointer for one in target.earlier_revisions)
        if pointer.revision not in records or records[pointer.revision].digest != pointer.digest
    )
    return target.version


def _check_documents(items: Sequence[port.KeyValue], problems: list[str]) -> frozenset[str]:
    """Return the digests of the stored documents whose content matches the digest in their key."""
    good = []
    for prefix, group in _keys_by_parent_path(items, BODIES):
        digest = prefix.removeprefix(BODIES).rstrip(b"/").decode(errors="replace")
        body = _call_or_report(prefix, problems, lambda group=group: chunks.join(group))  # type: ignore[misc]
        if body is None:
            continue
        if hashlib.sha256(body).hexdigest() != digest:
            problems.append(f"{prefix.decode(errors='replace')}: the document does not match the digest in its key")
        else:
            good.append(digest)
    return frozenset(good)


def _keys_by_parent_path(
    items: Sequence[port.KeyValue], start: bytes
) -> Iterable[tuple[bytes, tuple[port.KeyValue, ...]]]:
    """Return the keys with the prefix `start`, grouped by their parent path."""
    groups: dict[bytes, list[port.KeyValue]] = {}
    for item in items:
        if item.key.startswith(start):
            groups.setdefault(item.key.rpartition(b"/")[0] + b"/", []).append(item)
    return [(prefix, tuple(group)) for prefix, group in groups.items()]


def _check_values(items: Sequence[port.KeyValue], problems: list[str]) -> None:
    for item in items:
        for prefix, decode in _VALUES:
            if item.key.startswith(prefix):
                _call_or_report(item.key, problems, lambda item=item, decode=decode: decode(item.value))  # type: ignore[misc]
                break


def _call_or_report(key: bytes, problems: list[str], act: Callable[[], Any]) -> Any:  # noqa: ANN401 whatever the act gives
    """Return the result of calling `act`. If the call fails, append a description of the problem with `key` to
    `problems`, and return None.
    """
    try:
        return act()
    except errors.TiercastError as problem:
        reason = problem.message
    except (msgspec.MsgspecError, ValueError) as problem:
        reason = f"the value cannot be read: {redaction.reason(problem)}"
    problems.append(f"{key.decode(errors='replace')}: {reason}")
    return None
