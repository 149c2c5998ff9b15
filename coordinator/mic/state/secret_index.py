"""The index entries of secrets in the store. They contain no values."""

import msgspec

PREFIX = b"/private/secrets/index/"


class Version(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of one version of a secret."""

    number: int
    pin: str
    key_id: str
    """The id of the key with which the value is encrypted."""
    stored_bytes: int
    fits_environment: bool
    author: str
    created: float


class Secret(msgspec.Struct, frozen=True, array_like=True):
    """The index entry of a secret."""

    name: str
    current: int
    """The version that a role gets when it starts to use a secret that the active revision does not use yet.

    While the active revision uses the secret, the version in that revision applies instead, and this field may
    refer to an aborted rotation. `upkeep.on_activation` corrects the field when the last use of the secret ends.
    """
    versions: tuple[Version, ...]
    """The versions of the secret, oldest first."""

    def version(self, number: int) -> Version | None:
        return next((version for version in self.versions if version.number == number), None)

    def pinned(self, pin: str) -> Version | None:
        return next((version for version in self.versions if version.pin == pin), None)


SECRET = msgspec.msgpack.Decoder(Secret)
