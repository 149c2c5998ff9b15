"""The built-in store backend: Raft, with a journal and snapshots (see docs/design/store.md).

Read the modules in this order:

1. The pure algorithm: `log`, `messages` (its contract), `leadership` and `core`.
2. The disk: `records`, `journal`, `snapshot`, `transfer`, `recovery` and `compaction`.
3. The other members: `peer_connection`, `transport`, `forwarding`, `liveness`, `feature_levels` and `comparison`.
4. The running member: `proposal_queue` (before the log), `machine` (after it) and `member` (which drives all parts).
5. The interface: `client_calls` and `store`.
"""

from coordinator.store.backends.raft.disk.journal import Identity
from coordinator.store.backends.raft.store import RaftStore, create_member, open_store
from coordinator.store.backends.raft.transport import GroupSettings

__all__ = ["GroupSettings", "Identity", "RaftStore", "create_member", "open_store"]
