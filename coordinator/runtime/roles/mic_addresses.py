"""Tracks the addresses of all coordinators. A standby gives these addresses to connecting servers, so that the
servers can find the active coordinator.

The addresses normally come from the local server's configuration document. That document can be outdated: the
server may have missed the revision that added the active coordinator, and this standby may be its only known
parent. In that case, the addresses are read from the store.
"""

import msgspec

from coordinator.state import bootstrap, keys, state
from coordinator.store import port
from tiercast import errors
from tiercast_core.document import core_params, topology
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.protocol import objects
from tiercast_core.trust import signing


class MicAddresses:
    """The addresses of all coordinators that this instance knows."""

    def __init__(self) -> None:
        self._known: tuple[objects.ParentAddress, ...] = ()
        self.hosts: tuple[str, ...] = ()
        """The addresses at which the coordinators reach each other."""
        self._read: int | None = None
        """The store revision of the configuration from which the coordinator addresses were last read."""

    def known(self) -> tuple[objects.ParentAddress, ...]:
        return self._known

    def update_from_document(self, body: bytes) -> None:
        """Take the coordinator addresses from the configuration document `body`. A document that this version
        cannot read is ignored.
        """
        try:
            expanded = site_reader.read(body, site_reader.NO_SERVER) if body else None
        except msgspec.MsgspecError, ValueError:
            return
        if expanded is not None:
            self._known, self._read = bootstrap.coordinator_addresses(expanded), None
            self.hosts = tuple(one.address for one in topology.roles_of_type(expanded, core_params.MIC))

    async def ensure_known(self, active: str, store: port.Store) -> None:
        """Make sure that the known coordinator addresses include the server named `active`, by rereading them from
        the store if necessary. Raises `NoQuorumError` if the store has no quorum.
        """
        if any(one.server == active for one in self._known):
            return
        item = await store.get(keys.TARGET)
        if item is None or item.mod_revision == self._read:
            return
        try:
            digest = objects.decode_target(signing.decode_envelope(item.value).payload).active.digest
            self.update_from_document(await state.body(store, digest) or b"")
        except errors.DamagedError, errors.SignatureError, msgspec.DecodeError:
            pass  # the coordinator that becomes the leader reports the damage
        self._read = item.mod_revision
