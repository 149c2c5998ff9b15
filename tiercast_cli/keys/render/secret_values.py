"""Reads the secrets that the folders of a template declare, and notices their rotation."""

import math
import time
from collections.abc import Callable, Collection

import msgspec

from tiercast import errors
from tiercast.api import readers, secrets
from tiercast.common import key_secrets, wording
from tiercast.connection import api_client
from tiercast_cli.keys.render import snapshot

CHECK_S = 20.0  # between the checks for a rotation, as in the Python client
_READ = f"{api_client.ADMIN}/secrets/read"


class SecretValues:
    """The secrets of one command. Each rendering asks the coordinator once for each folder, so that a new user name
    never arrives before its password.
    """

    def __init__(self, call: Callable[[api_client.Ask], api_client.Answer]) -> None:
        self._call = call
        self._folders: dict[str, secrets.Folder] = {}
        self._used: dict[str, dict[str, secrets.Value]] = {}
        """The secrets that the last rendering has got, by the prefix with which it has read them, and by name."""
        self._checked_at = -math.inf

    @property
    def wait_s(self) -> float:
        """The time until the next call of `have_changed`. It may be infinite."""
        return max(0.0, self._checked_at + CHECK_S - time.monotonic()) if self._used else math.inf

    def begin_rendering(self) -> None:
        self._used = {}

    def read(self, folder: str, entries: Collection[str]) -> snapshot.Values:
        """Return the values of those entries of an absolute folder whose secrets exist."""
        wanted, own = {key_secrets.to_secret_name(one): one for one in entries}, key_secrets.to_secret_name(folder)
        prefix = next(filter(own.startswith, self._used), own)
        if prefix not in self._used:
            try:
                self._folders[prefix] = self._fetch(prefix)
            except errors.TiercastError as error:
                if api_client.code_of(error) != errors.NotAllowedError.code:
                    raise
                message = f"cannot get the folder's secrets ({wording.listing(wanted)}): {error.message}"
                hint = f"use a token that also has the scope reveal:{prefix}"
                raise errors.NotAllowedError(message, hint=hint) from None
        found = {one.name: one for one in self._folders[prefix].values or () if one.name in wanted}
        self._used.setdefault(prefix, {}).update(found)
        return {wanted[name]: one.value for name, one in found.items()}

    def have_changed(self) -> bool:
        """Return whether the template must be rendered again. That rendering also reports a denial."""
        try:
            return any(self._fetch(prefix).state != self._folders[prefix].state for prefix in self._used)
        except errors.TiercastError as error:
            return api_client.code_of(error) == errors.NotAllowedError.code

    def describe(self, folder: str) -> readers.SecretsInUse | None:
        """Return the secrets that the last rendering has used, for the report about a folder of keys."""
        own = key_secrets.to_secret_name(folder)
        for prefix, used in sorted(self._used.items()):
            if prefix.startswith(own) or own.startswith(prefix):
                versions = {name.removeprefix(prefix): one.version for name, one in used.items()}
                return readers.SecretsInUse(prefix=prefix, state=self._folders[prefix].state, versions=versions)
        return None

    def _fetch(self, prefix: str) -> secrets.Folder:
        known, self._checked_at = self._folders.get(prefix), time.monotonic()
        body = msgspec.json.encode(secrets.ReadFolder(prefix=prefix, known=known.state if known else ""))
        try:
            found = self._call(api_client.post(_READ, body, "")).as_(secrets.Folder)
        except errors.UnknownOutcomeError:  # the request changes nothing
            raise errors.UnreachableError("the coordinator has not answered the request for secrets") from None
        return known if known and found.values is None else found
