"""The requests and responses about bundles. The rules of `coordinator.apitypes.base` apply."""

import msgspec

from coordinator import names


class CreateBundle(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    site: str


class BundleView(msgspec.Struct, frozen=True):
    """The signed part of a bundle, and what else the bundle's file must contain."""

    site: str
    version: names.Version
    servers: tuple[str, ...]
    signed: bytes
    artifacts: tuple[str, ...] = ()
    """The names of the artifacts that the site's roles use."""
    warnings: tuple[str, ...] = ()


class SubmitReceipt(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    receipt: bytes


class Acknowledged(msgspec.Struct, frozen=True):
    """What a receipt says about one server."""

    server: str
    revision: int
    state: str
    """`ready`, `failed`, `refused`, or the level that the server had reached."""
    detail: str = ""
    outdated: bool = False
    """Whether the coordinator already had a newer ack, which it keeps."""


class ReceiptView(msgspec.Struct, frozen=True):
    site: str
    servers: tuple[Acknowledged, ...]
    missing: tuple[str, ...] = ()
    """The servers of the site for which the receipt has no ack."""
