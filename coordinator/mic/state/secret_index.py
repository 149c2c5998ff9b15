"""The index entries of secrets in the store. They contain no values."""

import msgspec

PREFIX = b"/private/secrets/index/"


class Version(msgspec.Struct, frozen=True, array_like=True):
    """One value of a secret."""

    number: int
    pin: str
    key_id: str
    """Names the key with which the value is encrypted."""
    stored_bytes: int
    fits_environment: bool
    author: str
    created: float


class Secret(msgspec.Struct, frozen=True, array_like=True):
    """The index entry of a secret."""

    name: str
    current: int
    """The version that a role gets if the active revision does not use the secret. While it does, its pin decides, and
    this number may be that of an aborted rotation. `upkeep.on_activation` corrects it when the last use ends.
    """
    versions: tuple[Version, ...]
    """Oldest first."""

    def version(self, number: int) -> Version | None:
        return next((version for version in self.versions if version.number == number), None)

    def pinned(self, pin: str) -> Version | None:
        return next((version for version in self.versions if version.pin == pin), None)


SECRET = msgspec.msgpack.Decoder(Secret)
