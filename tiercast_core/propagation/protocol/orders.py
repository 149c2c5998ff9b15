"""Defines the commands (orders) that the coordinator sends to a single server, such as the command to restart a
role. The coordinator signs each command, so a relay cannot forge commands.

Invariants:

- A command is valid only for the servers that it names, and becomes invalid for a server whose agent restarts.
- A command cannot be replayed, because its number must be higher than that of every earlier command of its kind.
"""

from typing import Protocol

import msgspec

from tiercast import errors
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.trust import signing

KIND = "order"
"""The object kind under which an `Order` is signed. It differs from every `objects.Kind`."""


class CommandSequenceNumber(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The sequence number of a coordinator's command to a server. The numbers keep increasing across leader
    changes.
    """

    generation: int = 0
    term: int = 0
    count: int = 0


class Order(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's command to a server to restart a role."""

    server_id: names.ServerId
    boot: int
    """The boot counter of the server agent, as known to the coordinator."""
    number: CommandSequenceNumber
    role: names.RoleName
    is_retry: bool = False
    """Whether the role only tries its failed parameters again. It then keeps running if it rejects them."""


STORE_KIND = "store-order"
"""The object kind under which a `StoreOrder` is signed."""


class StoreOrder(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's command to a server to copy the coordinator's store, or to delete its local coordinator
    data.
    """

    server_id: names.ServerId
    boot: int
    number: CommandSequenceNumber
    address: str = ""
    """The address at which the server takes part in the store's next Raft group. An empty address tells the server
    to delete its coordinator data instead.
    """
    parents: tuple[tuple[str, int], ...] = ()
    """The address and port of each coordinator, starting with the active one."""


JOB_KIND = "job-order"
"""The object kind under which a `JobOrder` is signed."""


class JobOrder(msgspec.Struct, frozen=True, array_like=True):
    """The coordinator's command to a server to run a job once."""

    server_id: names.ServerId
    boot: int
    number: CommandSequenceNumber
    role: names.RoleName
    run: str
    """The id of the job run. If several commands have the same id, the job runs only once."""
    parameters: dict[str, str] = {}


class _Signed(Protocol):
    """The first three fields of every signed request."""

    @property
    def server_id(self) -> names.ServerId: ...
    @property
    def boot(self) -> int: ...
    @property
    def number(self) -> CommandSequenceNumber: ...


class OrderVerifier:
    """Verifies the coordinator's signed commands on a server. To prevent replays, it remembers the number of the
    last command of each kind that was accepted since the server agent started.
    """

    def __init__(self, server_id: names.ServerId) -> None:
        self._server_id = server_id
        self._last: dict[str, CommandSequenceNumber] = {}

    def accept[Kind: _Signed](
        self, raw: bytes, kind: str, fields: type[Kind], keyring: signing.Keyring, boot: int
    ) -> Kind:
        """Verify and return a command that was signed as `kind`. Raises `SignatureError` if the command is invalid,
        and `ConflictError` if it is out of date or meant for another server.
        """
        try:
            order = msgspec.msgpack.decode(keyring.verify(raw, kind), type=fields)
        except msgspec.DecodeError as error:
            raise errors.SignatureError(
                f"the coordinator's command cannot be read: {redaction.reason(error)}"
            ) from error
        recipients = ((order.server_id, order.boot), *getattr(order, "others", ()))
        is_for_this_agent = (self._server_id, boot) in recipients
        if not is_for_this_agent or order.number <= self._last.get(kind, CommandSequenceNumber()):
            raise errors.ConflictError("the coordinator's command is out of date or was meant for another server")
        self._last[kind] = order.number
        return order
