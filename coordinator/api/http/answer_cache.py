"""Caches the coordinator's responses in the web role. While no coordinator is reachable, the web role serves the
cached responses together with their age.

- A response is cached separately for each token and request, so the cache reveals nothing that the coordinator has
  not already shown to the same caller.
- If a request is not in the cache, the response is built from the configuration that this server has accepted. This
  fallback is used only if the coordinator has previously allowed the same operation for the same caller.
- Once the coordinator has rejected a token, the cache serves nothing to that token.
- The number of entries and their total size are limited.
- Changes, long polls and health checks are never answered from the cache.
"""

import hashlib
from collections import OrderedDict
from collections.abc import Callable

import msgspec

from tiercast import errors
from tiercast.api import base
from tiercast_core import names

ANSWERS = 512
ANSWERS_BYTES = 32 * 1024 * 1024
ANSWER_BYTES = 4 * 1024 * 1024  # the status of 10,000 servers fits
CALLERS = 1_000
AGE_S = 24 * 3600.0  # older answers are useless
AS_OF = "Tiercast-As-Of"
REFUSALS = frozenset({errors.UnauthenticatedError.code, errors.NotAllowedError.code})


class LocalConfig(msgspec.Struct, frozen=True):
    """The configuration that this web role's server has accepted."""

    version: names.Version
    digest: names.Digest
    body: bytes
    age_s: float


class CachedResponse(msgspec.Struct, frozen=True):
    """A cached response from the coordinator, with its configuration version and its age in seconds."""

    data: bytes
    version: names.Version
    age_s: float

    @property
    def header(self) -> str:
        """Return the value of the `Tiercast-As-Of` header: `<generation>.<revision>, <seconds>`."""
        return f"{self.version.generation}.{self.version.revision}, {self.age_s:.1f}"


class _Entry(msgspec.Struct, frozen=True):
    data: bytes
    version: names.Version
    time: float


class _Versioned(msgspec.Struct, frozen=True):
    version: names.Version = names.NO_VERSION


def no_local_config() -> LocalConfig | None:
    """Return None. This is the default callback for a web role that cannot read the configuration that its server
    has accepted.
    """
    return None


class ResponseCache:
    """The cache of the coordinator's responses."""

    def __init__(self, own: Callable[[], LocalConfig | None]) -> None:
        self._own = own
        self._answers: OrderedDict[bytes, _Entry] = OrderedDict()
        self._bytes = 0
        self._callers: OrderedDict[tuple[bytes, str], float] = OrderedDict()
        """The time of the coordinator's last response, by caller and operation. A caller receives cached responses
        only for the operations that have an entry here.
        """
        self._newest = names.NO_VERSION

    def put(self, token: str, verb: str, question: bytes, data: bytes, now: float) -> None:
        """Cache a response from the coordinator."""
        caller = _token_hash(token)
        self._callers[caller, verb] = now
        self._callers.move_to_end((caller, verb))
        while len(self._callers) > CALLERS:
            self._callers.popitem(last=False)
        if len(data) > ANSWER_BYTES:
            return
        version = _parse_config_version(data)
        if version != names.NO_VERSION:
            self._newest = version
        key = _key(caller, verb, question)
        self._drop(key)
        self._answers[key] = _Entry(data, version if version != names.NO_VERSION else self._newest, now)
        self._bytes += len(data)
        while len(self._answers) > ANSWERS or self._bytes > ANSWERS_BYTES:
            self._drop(next(iter(self._answers)))

    def invalidate_caller(self, token: str, verb: str, code: str) -> None:
        """Stop serving cached responses to a caller whom the coordinator has rejected with the error `code`.

        An authentication error blocks all of the caller's cached responses. A permission error blocks only the
        responses for the operation `verb`. A store that needs recovery outdates the responses of all callers.
        """
        if code == errors.NeedsRecoveryError.code:
            self._answers.clear()
            self._bytes = 0
        if code not in REFUSALS:
            return
        caller = _token_hash(token)
        unauthenticated = code == errors.UnauthenticatedError.code
        for key in [item for item in self._callers if item[0] == caller and (unauthenticated or item[1] == verb)]:
            del self._callers[key]

    def _drop(self, key: bytes) -> None:
        entry = self._answers.pop(key, None)
        if entry is not None:
            self._bytes -= len(entry.data)

    def get(self, token: str, verb: str, question: bytes, now: float) -> CachedResponse | None:
        """Return the cached response for this caller, or None if there is none."""
        caller = _token_hash(token)
        if now - self._callers.get((caller, verb), now - AGE_S) >= AGE_S:
            return None
        entry = self._answers.get(_key(caller, verb, question))
        if entry is not None and now - entry.time < AGE_S:
            return CachedResponse(entry.data, entry.version, now - entry.time)
        return self._from_local_configuration(verb, question)

    def _from_local_configuration(self, verb: str, question: bytes) -> CachedResponse | None:
        own = self._own()
        if own is None or own.version == names.NO_VERSION:
            return None
        if verb == base.Verb.STATUS:
            view = base.StatusView(own.version, own.digest, None, (), (), "away")
            return CachedResponse(msgspec.json.encode(view), own.version, own.age_s)
        if verb == base.Verb.SHOW:
            return _active_revision_response(own, msgspec.json.decode(question, type=base.Show))
        return None


def _active_revision_response(own: LocalConfig, request: base.Show) -> CachedResponse | None:
    """Answer a request for the active revision while no coordinator is reachable, using only the document that this
    server has accepted. Return None for any other revision.
    """
    if request.draft or request.revision not in {0, own.version.revision}:
        return None
    view = base.RevisionView(own.version, "active", own.digest, len(own.body), "", "", 0.0)
    files: tuple[base.File, ...] = ()
    if request.document:
        text = msgspec.json.format(own.body, indent=2).decode() + "\n"
        files = (base.File(f"revision-{own.version.revision}.json", text),)
    return CachedResponse(msgspec.json.encode(base.Shown(view, files)), own.version, own.age_s)


def request_key(request: msgspec.Struct | None) -> bytes:
    """Encode a request for use in a cache key. The long-polling fields `index` and `wait_s` are left out."""
    if request is None:
        return b"{}"
    plain = msgspec.to_builtins(request)
    return msgspec.json.encode({key: plain[key] for key in plain if key not in {"index", "wait_s"}})


def _parse_config_version(data: bytes) -> names.Version:
    try:
        return msgspec.json.decode(data, type=_Versioned).version
    except msgspec.DecodeError:
        return names.NO_VERSION


def _token_hash(token: str) -> bytes:
    return hashlib.sha256(token.encode(errors="replace")).digest()


def _key(caller: bytes, verb: str, request: bytes) -> bytes:
    return hashlib.sha256(caller + verb.encode() + b"\0" + request).digest()
