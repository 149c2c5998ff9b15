"""Saves and loads the snapshots of one folder of settings, with their secrets if the program has asked for that."""

import os
import pathlib

from tiercast import errors
from tiercast.connection.portable import runtimes
from tiercast.settings import cache_file, sources


class Caches:
    """The cache for the keys and the cache for secrets, each of which is optional."""

    def __init__(self, source: sources.Source, path: str | os.PathLike[str] | None) -> None:
        self._source, self._secrets = source, source.secret_cache
        self._path = None if path is None else pathlib.Path(path).absolute()
        if self._secrets is not None and self._secrets.path == self._path:
            raise errors.UsageError("the two caches cannot be one file", hint="name only the cache for secrets")
        self._written: cache_file.Cached | None = None
        self.loaded_from = self._path
        self.is_provisional = False
        """The flag of the snapshot that was last loaded or saved."""
        self.previous: cache_file.Previous | None = None
        """The previous keys that `load` has found."""

    async def load(self, runtime: runtimes.Runtime) -> sources.Snapshot | None:
        """Unless a cache has the secrets, this raises the error of a failed attempt to read them."""
        if self._secrets is not None and (whole := self._secrets.load()) is not None:
            self.loaded_from, self.is_provisional, self.previous = (
                self._secrets.path,
                whole.is_provisional,
                whole.previous,
            )
            secrets = sources.Secrets(whole.secrets, prefix=whole.secrets_prefix, versions=whole.versions)
            return sources.Snapshot(whole.keys, whole.revision, secrets)
        if self._path is not None and (cached := cache_file.load(self._path, self._source.prefix)) is not None:
            self._written, self.is_provisional, self.previous = cached, cached.is_provisional, cached.previous
            return sources.Snapshot(cached.keys, cached.revision, await self._source.read_secrets(runtime))
        return None

    def save(
        self, snapshot: sources.Snapshot, *, is_provisional: bool, previous: cache_file.Previous | None = None
    ) -> None:
        fields = (self._source.prefix, snapshot.revision, snapshot.keys, is_provisional, previous)
        cached, secrets = cache_file.Cached(*fields), snapshot.secrets
        if self._path is not None and not cached.has_same_content(self._written):
            cache_file.save(self._path, cached)
        if self._secrets is not None:
            self._secrets.save(
                cache_file.CachedWithSecrets(
                    *fields, secrets_prefix=secrets.prefix, secrets=secrets.texts, versions=secrets.versions
                )
            )
        self._written, self.is_provisional = cached, is_provisional

    def note_read(self, error: errors.TiercastError | None) -> None:
        """Keep no secrets from the coordinator's rejection of the token until the next successful read."""
        if self._secrets is not None and error is None:
            self._secrets.is_revoked = False
        elif self._secrets is not None and isinstance(error, errors.UnauthenticatedError | errors.NotAllowedError):
            self._secrets.revoke()
