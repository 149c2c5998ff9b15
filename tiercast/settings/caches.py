"""Saves and loads the snapshots of one folder of settings, with their secrets if the program has asked for that."""

import os
import pathlib
from typing import NamedTuple

from tiercast import errors
from tiercast.connection.portable import runtimes
from tiercast.settings import cache_file, sources


class Contents(NamedTuple):
    """What a cache has. `cache_file.Cached` describes the fields."""

    good: sources.Snapshot
    is_provisional: bool = False
    previous: cache_file.Previous | None = None
    recent: tuple[sources.Snapshot, ...] = ()
    is_service: bool = False
    last_read: sources.Snapshot | None = None
    longest_start: cache_file.LongestStart | None = None


class Caches:
    """The cache for the keys and the cache for secrets, each of which is optional."""

    def __init__(self, source: sources.Source, path: str | os.PathLike[str] | None) -> None:
        self._source, self._secrets = source, source.secret_cache
        self._path = None if path is None else pathlib.Path(path).absolute()
        if self._secrets is not None and self._secrets.path == self._path:
            raise errors.UsageError("the two caches cannot be one file", hint="name only the cache for secrets")
        self._written: cache_file.Cached | None = None
        self.loaded_from = self._path

    async def load(self, runtime: runtimes.Runtime) -> Contents | None:
        """Unless a cache has the secrets, this raises the error of a failed attempt to read them."""
        cached: cache_file.Cached | None
        if self._secrets is not None and (whole := self._secrets.load()) is not None:
            cached, self.loaded_from = whole, self._secrets.path
            is_named = self._source.has_secrets
            prefix = whole.secrets_prefix if is_named or whole.versions else ""
            secrets = sources.Secrets(whole.secrets, prefix=prefix, versions=whole.versions, is_named=is_named)
        elif self._path is not None and (cached := cache_file.load(self._path, self._source.prefix)) is not None:
            self._written, secrets = cached, await self._source.read_secrets(runtime, cached.keys)
        else:
            return None

        def to_snapshot(one: cache_file.Unproven) -> sources.Snapshot:
            own = sources.Secrets(one.secrets, prefix=secrets.prefix, versions=one.versions, is_named=secrets.is_named)
            return sources.Snapshot(one.keys, one.revision, secrets if cached is self._written else own)

        return Contents(
            sources.Snapshot(cached.keys, cached.revision, secrets),
            cached.is_provisional,
            cached.previous,
            tuple(map(to_snapshot, cached.recent)),
            cached.is_service,
            to_snapshot(cached.last_read) if cached.last_read else None,
            cached.longest_start,
        )

    def save(self, contents: Contents, *, is_untried: bool = False) -> None:
        """Values that no program has tried never replace good ones, and are saved separately."""
        good, secrets = contents.good, contents.good.secrets
        fields = (self._source.prefix, good.revision, good.keys, contents.is_provisional, contents.previous)
        recent = tuple(cache_file.Unproven(one.keys, one.revision) for one in contents.recent)
        cached = cache_file.Cached(*fields, recent, contents.is_service, is_untried, None, contents.longest_start)
        if self._path is not None:
            if is_untried:
                cached = cache_file.keep_good_values(self._path, cached, cache_file.Unproven(good.keys, good.revision))
            if not cached.has_same_content(self._written):
                cache_file.save(self._path, cached)
            self._written = cached
        if self._secrets is not None:
            whole = cache_file.CachedWithSecrets(
                *fields, tuple(map(_with_secrets, contents.recent)), contents.is_service, is_untried,
                longest_start=contents.longest_start,
                secrets_prefix=self._secrets.secrets_prefix, secrets=good.secret_texts, versions=secrets.versions,
            )  # fmt: skip
            if is_untried:
                whole = cache_file.keep_good_values(self._secrets.path, whole, _with_secrets(good))
            self._secrets.save(whole)

    def note_read(self, error: errors.TiercastError | None) -> None:
        """Keep no secrets from the coordinator's rejection of the token until the next successful read."""
        if self._secrets is not None and error is None:
            self._secrets.is_revoked = False
        elif self._secrets is not None and isinstance(error, errors.UnauthenticatedError | errors.NotAllowedError):
            self._secrets.revoke()


def _with_secrets(snapshot: sources.Snapshot) -> cache_file.Unproven:
    return cache_file.Unproven(snapshot.keys, snapshot.revision, snapshot.secret_texts, snapshot.secrets.versions)
