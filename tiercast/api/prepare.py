"""Requests and responses for prepared revisions, which servers download and check but do not run yet. A prepare
request has the same fields as an apply request.
"""

from collections.abc import Mapping
from typing import Final

import msgspec

from tiercast.common import names

STATES: Final = ("refused", "blocked", "silent", "coming", "absent", "held")
"""The states of a server while a revision is prepared, worst first.

- `refused`: the server cannot run the revision.
- `blocked`: the server's site relay cannot store the revision.
- `silent`: the server does not respond.
- `coming`: the server is downloading the revision.
- `absent`: the server is offline.
- `held`: the server has stored and checked the revision.
"""


class Prepared(msgspec.Struct, frozen=True):
    """The result of preparing a revision. `unchanged` means that the document was already prepared or active. After
    a dry run, `version` is the active version.
    """

    version: names.Version
    digest: str
    base: names.Version
    """The version of the active configuration."""
    unchanged: bool
    plan_text: str = ""
    left_out: int = 0
    """The number of lines and items that `plan_text` omits."""


class Withdraw(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    revision: int = 0
    """Withdraw only this revision. 0 withdraws any revision."""


class Withdrawn(msgspec.Struct, frozen=True):
    revision: int


class Look(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A request for the servers' progress in checking the prepared revision."""

    application: str = ""
    """Count only the roles and the downloads of this application's release."""


class Trouble(msgspec.Struct, frozen=True):
    """A problem that prevents a role from running on the server."""

    role: str
    code: str
    message: str


class Checked(msgspec.Struct, frozen=True):
    """The result of checking the prepared revision on one server. `state` is one of `STATES`."""

    server: str
    site: str
    state: str
    troubles: tuple[Trouble, ...] = ()
    reason: str = ""


class Relayed(msgspec.Struct, frozen=True):
    """A site relay that lacks the prepared revision. The servers of the relay's site therefore cannot download the
    revision. `state` is one of these values:

    - `refused`: the relay has rejected the revision.
    - `silent`: the relay does not respond.
    - `coming`: the relay is downloading the revision.
    """

    role: str
    server: str
    site: str
    state: str
    reason: str = ""


class PreparedView(msgspec.Struct, frozen=True):
    """The progress of the prepared revision. Servers with problems come first."""

    version: names.Version
    digest: str
    base: names.Version
    counts: Mapping[str, int]
    servers: tuple[Checked, ...]
    left_out: int = 0
    relays: tuple[Relayed, ...] = ()
    """The site relays that do not have the revision, worst first."""
