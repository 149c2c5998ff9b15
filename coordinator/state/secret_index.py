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
    """The version that roles get when a revision starts to use the secret. The field is ignored while the active
    revision uses the secret, because that revision specifies the version. During that time the field may refer to
    an aborted rotation, so `upkeep.last_used_version_writes` corrects it when the secret is no longer used.
    """
    versions: tuple[Version, ...]
    """The versions of the secret, oldest first."""

    def version(self, number: int) -> Version | None:
        return next((version for version in self.versions if version.number == number), None)

    def version_by_pin(self, pin: str) -> Version | None:
        return next((version for version in self.versions if version.pin == pin), None)


SECRET = msgspec.msgpack.Decoder(Secret)
