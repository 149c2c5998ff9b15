"""Defines the stored records of accounts and tokens, and finds the account that a token belongs to.

Accounts are stored under `/domains/people/<domain>/<name>`, and tokens under `/domains/tokens/<id>`. Only the hash
of a token is stored. A token never has more rights than its account currently has. Changing or removing an account
updates its tokens in the same transaction, so one read is enough to authenticate a request.

The tokens of single sign-on sessions are stored under a separate prefix.
"""

import enum
import functools

import msgspec

from coordinator.auth import scopes
from coordinator.store import port
from tiercast import errors
from tiercast.common import limits
from tiercast_core.trust import tokens

TOKENS = b"/domains/tokens/"
SSO_SESSIONS = b"/private/sso/sessions/"
PEOPLE = b"/domains/people/"
ENTITIES = b"/domains/entities/"
FIRST_NAME = "admin"

Scopes = tuple[scopes.Scope, ...]


class Rank(enum.IntEnum):
    """The access role of an account: viewer, operator or administrator. Each access role includes the rights of the
    lower ones.
    """

    VIEWER = 1
    OPERATOR = 2
    ADMINISTRATOR = 3

    @property
    def label(self) -> str:
        return self.name.lower()


@functools.cache
def rank(word: str) -> Rank:
    """Parse the name of an access role (`Rank`). Raises `UsageError` if the name is unknown."""
    for rank in Rank:
        if rank.label == word:
            return rank
    valid_roles = ", ".join(item.label for item in Rank)
    raise errors.UsageError(f"unknown user role {word[:40]!r}; the valid roles are {valid_roles}")


class Sites(msgspec.Struct, frozen=True, array_like=True):
    """The sites to which an account is limited. A site is allowed if it matches both `names` and `labels`. A site
    is also allowed if it matches one of the pairs in `others`. An empty field matches every site.
    """

    names: str = ""
    """Site names or shell patterns, separated by commas."""
    labels: str = ""
    """Conditions on the site's labels, separated by commas: `key=value`, `key!=value` or `key`."""
    others: tuple[tuple[str, str], ...] = ()
    """Further pairs of names and labels that a site may match instead. A single sign-on session has one pair for
    each of the user's groups.
    """

    @property
    def choices(self) -> tuple[tuple[str, str], ...]:
        """Return the alternatives that make up this site limit. Each alternative is a pair of site names and label
        conditions, and a site is allowed if it matches at least one pair.
        """
        return (self.names, self.labels), *self.others

    def union(self, other: Sites) -> Sites:
        """Return the union of two site limits, which allows every site that either limit allows."""
        first, *others = dict.fromkeys((*self.choices, *other.choices))
        return Sites(*first, tuple(others))

    def __str__(self) -> str:
        return " or ".join(" with ".join(filter(None, choice)) for choice in self.choices)


class Person(msgspec.Struct, frozen=True):
    """An authenticated account, identified by its token."""

    name: str
    """The account's name, which is unique within its domain."""
    rank: Rank
    token: str
    """The public id of the token with which the account authenticated."""
    domain: str = ""
    scopes: Scopes = ()
    """The token's scopes. A token without scopes has all rights of its access role."""
    first: bool = False
    """Whether the caller authenticated with the one-time secret from `server init`, before any account existed."""
    expires: float = 0.0
    """When the token expires, as Unix time, or 0 if it never expires."""
    sites: Sites | None = None
    """The sites to which the account is limited, or None if it has no such limit."""
    is_demoted: bool = False
    """Whether the account's access role was lowered after the token had been created."""

    def qualified_name(self, master: str) -> str:
        """Return the account's unique name. For an account of the master domain, the name omits the domain."""
        return qualified_name(self.name, self.domain, master)

    def has_added_right(self, area: str, prefix: str) -> bool:
        """Return whether the token has a right that only an administrator or a scope in `scopes.ADDING` gives."""
        is_administrator = self.rank is Rank.ADMINISTRATOR
        return (is_administrator or not self.is_demoted) and scopes.is_subset(
            (scopes.Scope(area, prefix),), self.scopes, is_administrator=is_administrator
        )


NOBODY = Person("", Rank.VIEWER, "")
"""The placeholder account that is used for the coordinator's own actions and for unauthenticated callers."""


def qualified_name(name: str, domain: str, master: str) -> str:
    """Return an account's name for display: `name` for an account of the master domain, and `name@domain` for any
    other account.
    """
    return name if domain in {master, ""} else f"{name}@{domain}"


class PersonRecord(msgspec.Struct, frozen=True, array_like=True):
    """The stored account of a user or a program."""

    domain: str
    name: str
    rank: Rank
    password: str = ""
    """The password hash from `trust.passwords`, or an empty string if the account has only tokens."""
    note: str = ""
    made: float = 0.0
    """When the account was created, as Unix time."""
    by: str = ""
    request: str = ""
    """The id of the request that created the account, which is used to detect a retry."""
    sites: Sites | None = None

    @property
    def key(self) -> bytes:
        return person_key(self.domain, self.name)


class Kind(enum.StrEnum):
    """The purpose of a token."""

    FIRST = "first"
    """The token that `server init` creates. It has administrator rights until the first login."""
    LOGIN = "login"
    API = "api"
    SSO = "sso"
    """A login through the identity provider. The token belongs to no account."""


class TokenRecord(msgspec.Struct, frozen=True, array_like=True):
    """The stored record of one token."""

    id: str
    digest: str
    name: str
    rank: Rank
    """The access role that the token currently grants."""
    made: float
    """When the token was created or last renewed, as Unix time."""
    domain: str = ""
    kind: Kind = Kind.FIRST
    expires: float = 0.0
    """When the token expires, as Unix time, or 0 if it never expires."""
    scopes: Scopes = ()
    note: str = ""
    by: str = ""
    request: str = ""
    cap: Rank = Rank.ADMINISTRATOR
    """The highest access role that the token can have, even if its account is promoted."""
    sites: Sites | None = None
    """The sites to which the token's account is limited."""
    groups: tuple[str, ...] = ()
    """For a single sign-on session, the user's groups that grant the session its rights."""
    has_certificate: bool | None = None
    """Whether a client certificate was issued for the token, or None if a release before 0.9.0 wrote the record."""
    has_fixed_end: bool | None = None
    """Whether the token expires even while it is in use, or None if a release before 0.14.0 wrote the record."""
    created: float = 0.0
    """When the token was created, once a renewal has moved `made`."""

    @property
    def key(self) -> bytes:
        return SSO_SESSIONS + self.id.encode() if self.kind is Kind.SSO else token_key(self.id)

    @property
    def person(self) -> Person:
        """The account with the rights that this token grants."""
        first, is_demoted = self.kind is Kind.FIRST, self.rank < self.cap
        return Person(
            self.name,
            self.rank,
            self.id,
            self.domain,
            self.scopes,
            first,
            self.expires,
            self.sites,
            is_demoted,
        )

    def with_rights(self, rank: Rank, sites: Sites | None = None) -> TokenRecord:
        """Return a copy of the token's record, updated for the account's new access role (`rank`) and site limit
        (`sites`). The token's access role never rises above its `cap`.
        """
        return msgspec.structs.replace(self, rank=min(self.cap, rank), sites=sites)

    def renewed(self, wall: float) -> TokenRecord:
        """Return a copy of the record that is valid for its original lifetime from now on."""
        expires = wall + self.expires - self.made
        return msgspec.structs.replace(self, made=wall, expires=expires, created=self.created or self.made)

    @property
    def is_renewed_by_use(self) -> bool:
        """Whether the token expires only after a whole lifetime without use. A record that does not say so may have
        been given the default lifetime on purpose, so it is renewed only if the token can change nothing.
        """
        if self.has_fixed_end is not None:
            return not self.has_fixed_end
        has_default_lifetime = round(self.expires - self.made) == limits.TOKEN_TTL_S
        return self.kind is Kind.API and has_default_lifetime and self._can_only_read()

    def _can_only_read(self) -> bool:
        others = [scope for scope in self.scopes if scope.area != scopes.REVEAL]
        if any(scope.adds_rights for scope in others):
            return False
        return self.rank is Rank.VIEWER or (bool(self.scopes) and not any(scope.writes for scope in others))

    def is_expired(self, wall: float) -> bool:
        return bool(self.expires) and wall >= self.expires


class EntityRecord(msgspec.Struct, frozen=True, array_like=True):
    """The stored record of an entity. An entity is domain data that a role holds, such as users or printers. While
    the entity is attached to the role, the role must not stop or move to another server.
    """

    domain: str
    name: str
    role: str
    note: str = ""
    made: float = 0.0
    by: str = ""

    @property
    def key(self) -> bytes:
        return entities_prefix(self.domain) + self.name.encode()


def people_prefix(domain: str) -> bytes:
    """Return the key prefix of a domain's accounts."""
    return PEOPLE + domain.encode() + b"/"


def entities_prefix(domain: str) -> bytes:
    """Return the key prefix of a domain's entities."""
    return ENTITIES + domain.encode() + b"/"


def person_key(domain: str, name: str) -> bytes:
    return people_prefix(domain) + name.encode()


def token_key(identifier: str) -> bytes:
    return TOKENS + identifier.encode()


PERSON = msgspec.msgpack.Decoder(PersonRecord)
TOKEN = msgspec.msgpack.Decoder(TokenRecord)
ENTITY = msgspec.msgpack.Decoder(EntityRecord)


def initial_admin_token(token: tokens.Token, wall: float, master: str) -> TokenRecord:
    """Return the record of the token that `server init` creates for the master domain."""
    return TokenRecord(token.id, tokens.digest(token.text), FIRST_NAME, Rank.ADMINISTRATOR, wall, master)


async def authenticate(store: port.Store, text: str, wall: float, fallback: TokenRecord | None = None) -> Person:
    """Return the account that a token belongs to. `fallback` is used only if the store contains no tokens at all.
    Raises `UnauthenticatedError` if the token is missing, unknown or expired.
    """
    identifier = tokens.public_id(text)
    if identifier is None:
        raise errors.UnauthenticatedError(
            "the request has no valid Tiercast token",
            hint="run `tiercast login`, or select a context with --context",
        )
    if (item := await store.get(token_key(identifier))) is not None:
        record, person = _verify(text, item.value)
        return _account_if_unexpired(record, wall) if record.is_expired(wall) else person
    return _account_if_unexpired(_require_matching_token(text, await find_token(store, identifier, fallback)), wall)


def authenticate_locally(replica: port.Replicated, text: str, wall: float, certified: str = "") -> Person | None:
    """Return the account of a token according to this member's own state, which may be stale. Return None if that
    state has no such valid token, so that only `authenticate` and `of_certificate` reject tokens.

    Without a `text`, the token is the one with the id `certified`, for which a client certificate stands.
    """
    key = key_of_credentials(text, certified)
    if key is None or (item := replica.local(key)) is None:
        return None
    try:
        record, person = _verify(text, item.value) if text else _decode_token(item.value)
    except errors.UnauthenticatedError:
        return None
    return None if record.is_expired(wall) else person


@functools.lru_cache(maxsize=256)  # a client sends the same token with thousands of requests per second
def key_of_credentials(text: str, certified: str = "") -> bytes | None:
    """Return the store key of a token, or None if the token is malformed."""
    identifier = tokens.public_id(text) if text else certified
    return token_key(identifier) if identifier else None


@functools.lru_cache(maxsize=256)
def _decode_token(stored: bytes) -> tuple[TokenRecord, Person]:
    record = TOKEN.decode(stored)
    return record, record.person


@functools.lru_cache(maxsize=256)
def _verify(text: str, stored: bytes) -> tuple[TokenRecord, Person]:
    record, person = _decode_token(stored)
    return _require_matching_token(text, record), person


def _require_matching_token(text: str, record: TokenRecord | None) -> TokenRecord:
    if record is None or record.id != tokens.public_id(text) or not tokens.matches(text, record.digest):
        raise _unknown_token_error()
    return record


async def of_certificate(store: port.Store, identifier: str, wall: float) -> Person:
    """Authenticate a client certificate, and return its account. The certificate stands for the token with the id
    `identifier`. Raises `UnauthenticatedError` if that token is unknown or expired.
    """
    record = await find_token(store, identifier)
    if record is None:
        raise _unknown_token_error()
    return _account_if_unexpired(record, wall)


def _unknown_token_error() -> errors.UnauthenticatedError:
    return errors.UnauthenticatedError(
        "this token is unknown or was revoked",
        hint="run `tiercast login`, or ask an administrator for a new token",
    )


def _account_if_unexpired(record: TokenRecord, wall: float) -> Person:
    """Return the account of a token. Raises `UnauthenticatedError` if the token has expired."""
    if record.is_expired(wall) and record.kind is Kind.SSO:
        raise errors.UnauthenticatedError("this session has expired", hint="run `tiercast login --sso`")
    if record.is_expired(wall):
        raise errors.UnauthenticatedError(
            "this token has expired", hint="run `tiercast login`, or ask an administrator for a new token"
        )
    return record.person


async def find_token(store: port.Store, identifier: str, fallback: TokenRecord | None = None) -> TokenRecord | None:
    """Return the token with this id, or None. `fallback` is returned if the store contains no tokens at all."""
    item = await store.get(token_key(identifier)) or await store.get(SSO_SESSIONS + identifier.encode())
    if item is not None:
        return TOKEN.decode(item.value)
    if fallback is None or (await store.scan(TOKENS, limit=1)).items:
        return None
    return fallback


async def find(store: port.Store, domain: str, name: str) -> PersonRecord | None:
    """Return the account with this name, or None if it does not exist."""
    if len(domain) + len(name) > 2 * limits.NAME_CHARACTERS:
        return None
    item = await store.get(person_key(domain, name))
    return None if item is None else PERSON.decode(item.value)


async def list_accounts(store: port.Store, domain: str = "") -> tuple[PersonRecord, ...]:
    """Return the accounts of one domain or of all domains. A domain has at most `limits.PEOPLE_PER_DOMAIN`."""
    scan = await store.scan(people_prefix(domain) if domain else PEOPLE)
    return tuple(PERSON.decode(item.value) for item in scan.items)


async def tokens_of(store: port.Store, domain: str = "", name: str = "") -> tuple[TokenRecord, ...]:
    """Return the tokens of an account, of a domain, or of the whole system. There are at most `limits.TOKENS`.

    The one-time token from `server init` is never listed for an account, even if the account has the same name as
    that token.
    """
    every = (*await _tokens_under(store, TOKENS), *await sso_sessions(store))
    own = (token for token in every if not name or (token.name == name and token.kind is not Kind.FIRST))
    return tuple(token for token in own if domain in {"", token.domain})


async def sso_sessions(store: port.Store) -> tuple[TokenRecord, ...]:
    """Return the tokens of all single sign-on sessions. There are at most `limits.SSO_SESSIONS`."""
    return await _tokens_under(store, SSO_SESSIONS)


async def _tokens_under(store: port.Store, prefix: bytes) -> tuple[TokenRecord, ...]:
    return tuple(TOKEN.decode(item.value) for item in (await store.scan(prefix)).items)


async def entities(store: port.Store, domain: str = "") -> tuple[EntityRecord, ...]:
    """Return the entities of one domain or of all domains. A domain has at most `limits.ENTITIES_PER_DOMAIN`."""
    scan = await store.scan(entities_prefix(domain) if domain else ENTITIES)
    return tuple(ENTITY.decode(item.value) for item in scan.items)
