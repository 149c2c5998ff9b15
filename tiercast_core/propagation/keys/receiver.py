"""Implements the child's end of a connection for published keys. The receiver applies updates to a draft copy of
the keys, and verifies the draft against the digests that the coordinator signed.

Invariants:

- A snapshot is returned only if the coordinator signed exactly those keys for this site, and only if the snapshot
  is newer than the current snapshot.
- The draft is kept when the connection closes, so an interrupted transfer resumes where it stopped.
"""

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.propagation.keys import batch_signature, messages, snapshot
from tiercast_core.trust import signing

DRAFT_BYTES = 2 * limits.KV_QUOTA_BYTES  # old and new keys together
DRAFT_PREFIXES = 4 * limits.PUBLISHED_PREFIXES


class Receiver:
    """Receives and verifies the published keys for one relay or server."""

    def __init__(self, current: snapshot.Snapshot | None) -> None:
        self.current = current
        """The newest verified snapshot. The caller sets it to the result of `apply_update`."""
        self._draft: snapshot.Trees = {} if current is None else current.trees

    def hello(self, admission: bytes, *, is_relay: bool) -> messages.Hello:
        return messages.Hello(admission, is_relay, self.position, snapshot.summary(self._draft))

    @property
    def position(self) -> messages.Position:
        return messages.NOWHERE if self.current is None else self.current.head.position

    def apply_update(
        self, update: messages.Update, keyring: signing.Keyring, site: names.SiteName, now: float
    ) -> snapshot.Snapshot | None:
        """Apply an update from the parent. Return the verified snapshot of the published keys if the update
        completes it, and otherwise None.

        Raises `SignatureError` or `ProtocolError` if the update is invalid. The caller must then close the
        connection.
        """
        self._draft = snapshot.apply_patches(self._draft, update.patches)
        if len(self._draft) > DRAFT_PREFIXES or snapshot.size_bytes(self._draft) > DRAFT_BYTES:
            self._draft = {}
            raise errors.ProtocolError(
                "the published keys from the parent exceed the size limit of the coordinator's store"
            )
        if not update.head:
            return None
        head = batch_signature.verify(update.head, keyring)
        if head.site != site:
            raise errors.ProtocolError(f"the parent sent the published keys of site {head.site} (expected {site})")
        if head.position <= self.position:
            raise errors.ProtocolError("the parent sent published keys that are not newer than the local copy")
        trees = snapshot.matching_trees(self._draft, head)
        self._draft = trees or {}
        if trees is None:
            raise errors.SignatureError(
                "the published keys from the parent do not match the digests that the coordinator signed"
            )
        return snapshot.Snapshot(head, update.head, trees, now - update.age_s)
