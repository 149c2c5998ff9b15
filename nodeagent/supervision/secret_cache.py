"""A server's encrypted copies of its secrets, in `secrets/`. The server agent writes them, and workers read them.

The copies are encrypted with a key in `identity/` that is independent of the certificate, so a renewal with a new key
does not affect them.
"""

import contextlib
import os
import pathlib
import re

from tiercast import errors
from tiercast_core import role
from tiercast_core.document import secret_references
from tiercast_core.host import disk
from tiercast_core.support import masking
from tiercast_core.trust import secret_values

DIRECTORY = "secrets/"
KEY_FILE = "identity/secrets.key"
_PIN = re.compile(role.SECRET_PIN)


class Cache:
    """Reads and writes the encrypted copies of secrets in one server's directory."""

    def __init__(self, server_directory: str | pathlib.Path) -> None:
        self._root = pathlib.Path(server_directory)
        self._disk = disk.DirectoryDisk(self._root)

    def pins(self) -> frozenset[str]:
        """Return the version and digest of every stored secret, whether or not its copy is readable."""
        try:
            return frozenset(path.name for path in (self._root / DIRECTORY).iterdir() if _PIN.fullmatch(path.name))
        except FileNotFoundError:
            return frozenset()

    def read(self, pin: str) -> bytes | None:
        """Return the decrypted value of the secret version `pin`, or None if the server's copy is missing or
        damaged.
        """
        with contextlib.suppress(OSError, errors.DamagedError):
            data = self._disk.read(DIRECTORY + pin) if _PIN.fullmatch(pin) else None
            if data is not None:
                return secret_values.value_of(secret_values.decrypt(self._disk.read(KEY_FILE) or b"", data, pin))
        return None

    def write(self, pin: str, payload: bytes) -> None:
        """Encrypt the `payload` of the secret version `pin` and store it durably. The caller must have verified the
        payload. Raises `OSError` or `NoSpaceError` if the file cannot be written.
        """
        key = self._disk.read(KEY_FILE)
        if key is None or len(key) != secret_values.KEY_BYTES:
            key = os.urandom(secret_values.KEY_BYTES)
            self._disk.write(KEY_FILE, key)
        self._disk.write(DIRECTORY + pin, secret_values.encrypt(key, payload, pin))

    def remove(self, pin: str) -> None:
        self._disk.remove(DIRECTORY + pin)

    def has(self, references: frozenset[secret_references.Reference]) -> bool:
        """Return whether the server has a readable copy of each of these secrets."""
        return all(self.read(reference.pin) is not None for reference in references)

    def reveal(self, log_path: str, secret: role.Secret) -> bytes:
        """Return the value of a secret, and from now on mask that value in the output that is written to the log at
        `log_path`. Raises `RoleRefusedError` if the server has no copy of the secret.
        """
        value = self.read(secret.pin)
        if value is None:
            raise role.RoleRefusedError(
                role.SECRET_MISSING, f"the secret {secret.name} has not reached this server yet"
            )
        masking.masker_for_log(log_path).add(value)
        return value
