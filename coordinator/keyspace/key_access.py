"""Maps the names of users' keys to store keys, and decides who may read and write them.

Access is denied by default. Keys outside `/kv/` are never writable; administrators of the master domain can read
those under the prefixes in `SHOWN`. An account of any other domain can use only the keys under `/kv/@<its
domain>/`. The prefixes of two domains never overlap.
"""

import base64

import msgspec

from coordinator.auth import accounts, scopes
from coordinator.keyspace import ack_keys
from coordinator.state import keys
from coordinator.store import port
from tiercast import errors
from tiercast.api import base, kv
from tiercast.common import key_names, limits, redaction

AREA = "kv"
STATUS_AREA = base.Verb.STATUS.partition(".")[0]
SHOWN = (b"/config/", b"/rollouts/", b"/seen/", b"/audit/", b"/members/")
"""The prefixes of system keys that administrators can read. `/private/` is excluded, and so is `/domains/`, which holds
the hashes of tokens and passwords.
"""


def full_key(name: bytes) -> bytes:
    """Return the store key for the name of a user's key. Raises `UsageError` if the name is empty, and
    `TooLargeError` if it is too long.
    """
    key = name if name.startswith(b"/") else keys.KV + name
    if key == keys.KV:
        raise errors.UsageError(
            "the key must not be empty",
            hint="use a name such as app/leader, which is stored as /kv/app/leader",
        )
    return _check_length(key)


def full_prefix(name: bytes) -> bytes:
    """Return the store's key prefix for a user's prefix. An empty name stands for everything under `/kv/`. Raises
    `TooLargeError` if the prefix is too long.
    """
    return _check_length(name if name.startswith(b"/") else keys.KV + name)


def _check_length(key: bytes) -> bytes:
    if len(key) > limits.STORE_KEY_BYTES:
        raise errors.TooLargeError(
            f"the key is too long: {len(key)} bytes (limit {limits.STORE_KEY_BYTES})",
            hint="use a shorter key; the prefix /kv/ counts towards the length",
        )
    return key


def of_domain(domain: str) -> bytes:
    """Return the prefix of the keys that a domain's accounts may use."""
    return keys.KV + b"@" + domain.encode() + b"/"


class Rights:
    """The permissions of one account on keys."""

    def __init__(self, person: accounts.Person, master: str) -> None:
        self._person = person
        self._of_master = person.domain in {master, ""}

    def check_read(self, key: bytes) -> None:
        """Raise `NotAllowedError` unless the account may read this key, or every key with this prefix."""
        if key.startswith(ack_keys.PREFIX):  # the handlers leave out the sites that the account cannot see
            if not scopes.can_access(self._person.scopes, STATUS_AREA, writes=False):
                self._check_scopes(key, writes=False)
        elif self._person.sites is not None:
            raise errors.NotAllowedError(
                f"your account is limited to the sites {self._person.sites}, so it can only read keys under /acks/",
                hint="use an account without a site limit, or ask an administrator",
            )
        elif key.startswith(keys.KV):
            self._check_domain_and_scopes(key, writes=False)
        elif not key.startswith(SHOWN):
            raise errors.NotAllowedError(
                f"keys under {format_key(key)!r} cannot be read",
                hint=(
                    f"{_slash_hint(key)}; you can also read /acks/, and administrators can read "
                    f"{', '.join(data.decode() for data in SHOWN)}"
                ),
            )
        elif not self._of_master or self._person.rank < accounts.Rank.ADMINISTRATOR:
            raise errors.NotAllowedError(
                f"{format_key(key)!r} is a system key, which only administrators of the master domain can read",
                hint=_slash_hint(key),
            )
        else:
            self._check_scopes(key, writes=False)

    def check_write(self, key: bytes) -> None:
        """Raise `NotAllowedError` unless the account may write this key, or every key with this prefix."""
        if not key.startswith(keys.KV):
            raise errors.NotAllowedError(
                f"{format_key(key)!r} is a system key and cannot be written",
                hint=_slash_hint(key),
            )
        if self._person.rank < accounts.Rank.OPERATOR:
            raise errors.NotAllowedError(
                f"writing keys requires the operator role; your role is {self._person.rank.label}"
            )
        if self._person.scopes or not self._of_master:
            self._check_domain_and_scopes(key, writes=True)

    def prefixes(self, *, writes: bool) -> tuple[bytes, ...]:
        """Return the prefixes under `/kv/` that the account may read, or may write if `writes` is set. The returned
        prefixes do not overlap.
        """
        if self._person.sites is not None or (writes and self._person.rank < accounts.Rank.OPERATOR):
            return ()
        root = keys.KV if self._of_master else of_domain(self._person.domain)
        candidates = {root, *(scope.prefix.encode() for scope in self._person.scopes)}
        allowed = {
            prefix
            for prefix in candidates
            if prefix.startswith(root) and scopes.can_access_key(self._person.scopes, AREA, prefix, writes=writes)
        }
        return tuple(sorted(prefix for prefix in allowed if not prefix.startswith(tuple(allowed - {prefix}))))

    def _check_domain_and_scopes(self, key: bytes, *, writes: bool) -> None:
        if not self._of_master and not key.startswith(own := of_domain(self._person.domain)):
            raise errors.NotAllowedError(
                f"access to {format_key(key)!r} is denied: accounts of domain {self._person.domain} can only use keys "
                f"under {format_key(own)}"
            )
        self._check_scopes(key, writes=writes)

    def _check_scopes(self, key: bytes, *, writes: bool) -> None:
        if not scopes.can_access_key(self._person.scopes, AREA, key, writes=writes):
            scope_list = ", ".join(map(str, self._person.scopes))
            action = "write" if writes else "read"
            raise errors.NotAllowedError(
                f"this token may not {action} {format_key(key)!r}; its scopes are {scope_list}",
                hint=self._scope_hint(key),
            )

    def _scope_hint(self, key: bytes) -> str:
        """Return a hint if the key, or a scope that was meant for the key, is named as in etcd."""
        for scope in self._person.scopes:
            is_outside = scope.area == AREA and key_names.leading_slash_hint(scope.prefix)
            if is_outside and key.startswith(keys.KV + scope.prefix.encode()):
                corrected = scopes.Scope(AREA, key_names.ROOT + scope.prefix, scope.writes)
                return f"for the keys under {scope.prefix} of etcd, create a token with the scope {corrected}"
        return _slash_hint(key)


def _slash_hint(key: bytes) -> str:
    return key_names.leading_slash_hint(key.decode("utf-8", "backslashreplace"))


def format_key(key: bytes) -> str:
    """Format a key for use in a message."""
    return key[:80].decode("utf-8", "backslashreplace")


def decode_text(text: str, encoding: kv.Encoding) -> bytes:
    """Decode a key or value of a request. Raises `UsageError` if it is not in the request's encoding."""
    try:
        return base64.b64decode(text, validate=True) if encoding else text.encode()
    except ValueError as error:  # invalid base64 or UTF-8, or characters outside ASCII
        reason = (
            redaction.reason(error)
            if isinstance(error, UnicodeError)
            else "the padding is missing or a character is invalid"
        )
        raise errors.UsageError(f"a key or value in the request is not {encoding or 'UTF-8'}: {reason}") from None


def to_api_item(item: port.KeyValue, *, encoding: kv.Encoding = "", keys_only: bool = False) -> kv.Item:
    """Convert a stored key-value pair to its API form. The key and the value are encoded in base64 if the client
    asked for that, or if either is not UTF-8 text.
    """
    data = b"" if keys_only else item.value
    try:
        key, value = (_to_base64(item.key), _to_base64(data)) if encoding else (item.key.decode(), data.decode())
    except UnicodeDecodeError:
        key, value, encoding = _to_base64(item.key), _to_base64(data), "base64"
    return kv.Item(
        key=key,
        value=value,
        encoding=encoding,
        create_revision=item.create_revision,
        mod_revision=item.mod_revision,
        version=item.version,
        lease=item.lease,
    )


def _to_base64(data: bytes) -> str:
    return str(msgspec.to_builtins(data))  # twice as fast as the standard library
