"""The addresses that a standby MIC names to the servers that dial it.

They are those of its server's document. That server may itself have missed the revision that placed the active MIC, and
know no parent but this standby: then they are read from the store.
"""

import msgspec

from coordinator import errors, names
from coordinator.mic.state import bootstrap, keys, state
from coordinator.propagation.parent import authorization
from coordinator.propagation.protocol import objects
from coordinator.store import port
from coordinator.trust import signing


class MicAddresses:
    """The addresses of all MICs, as far as they are known here."""

    def __init__(self) -> None:
        self._known: tuple[objects.ParentAddress, ...] = ()
        self._read: int | None = None
        """The store's revision of the target that was read last."""

    def known(self) -> tuple[objects.ParentAddress, ...]:
        return self._known

    def configured(self, digest: names.Digest, body: bytes) -> None:
        """Take them from a document; one that this program cannot read changes nothing."""
        try:
            expanded = authorization.Reader().read(digest, body or None)
        except (msgspec.MsgspecError, ValueError):
            return
        if expanded is not None:
            self._known, self._read = bootstrap.coordinator_addresses(expanded), None

    async def include(self, active: str, store: port.Store) -> None:
        """Read them from the store where the server `active` is not among them. Raises `NoQuorumError`."""
        if any(one.server == active for one in self._known):
            return
        item = await store.get(keys.TARGET)
        if item is None or item.mod_revision == self._read:
            return
        try:
            digest = objects.decode_target(signing.opened(item.value).payload).active.digest
            self.configured(digest, await state.body(store, digest) or b"")
        except (errors.DamagedError, errors.SignatureError, msgspec.DecodeError, UnicodeDecodeError):
            pass  # the MIC that takes office reports the damage
        self._read = item.mod_revision
