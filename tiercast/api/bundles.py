"""Defines the requests and responses for bundles. A bundle is a file that carries a revision to a site that has no
network connection. The conventions of `tiercast.api.base` apply.
"""

import msgspec

from tiercast.common import names


class CreateBundle(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    site: str


class BundleView(msgspec.Struct, frozen=True):
    """The content for a new bundle. `signed` is the part that the coordinator has signed. `artifacts` names the
    artifacts that must be added to the bundle file.
    """

    site: str
    version: names.Version
    servers: tuple[str, ...]
    signed: bytes
    artifacts: tuple[str, ...] = ()
    """The names of the artifacts that the site's roles use."""
    warnings: tuple[str, ...] = ()
    """The reasons why the bundle lacks secrets, if it does."""
    owes: str = ""
    """When the site's servers will restart after the import, if the revision has a maintenance window or `keep`."""
    has_window: bool = False


class SubmitReceipt(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    receipt: bytes


class Acknowledged(msgspec.Struct, frozen=True):
    """The acknowledgement of one server, as recorded in the receipt of a bundle."""

    server: str
    revision: int
    state: str
    """The server's result: `ready`, `failed` or `refused`. If the server was waiting to start the revision, the value
    is `held`. If the server had not finished, the value is its last acknowledgement level.
    """
    detail: str = ""
    outdated: bool = False
    """Whether the coordinator already had a newer acknowledgement from this server, and kept that one."""


class ReceiptView(msgspec.Struct, frozen=True):
    site: str
    servers: tuple[Acknowledged, ...]
    missing: tuple[str, ...] = ()
    """The servers of the site for which the receipt has no acknowledgement."""
    failed_jobs: tuple[str, ...] = ()
    """The jobs in the receipt whose last run did not succeed."""
