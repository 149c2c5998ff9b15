"""Defines the request and the response for the list of services. The conventions of
`tiercast.api.base` apply.
"""

import msgspec

from tiercast.api.service_messages import DOWN, READY, STANDBY, UNKNOWN, NameLookup, Service, ServiceList

__all__ = ["DOWN", "READY", "STANDBY", "UNKNOWN", "ListServices", "Service", "ServiceList", "ServicesView"]


class ListServices(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """Requests the services of one page of servers."""

    site: str = ""
    """Site names or shell patterns, separated by commas."""
    like: str = ""
    """The name of a role template."""
    after: str = ""
    limit: int = 500
    """The number of servers."""


class ServicesView(msgspec.Struct, frozen=True):
    """The services of one page of servers."""

    services: tuple[Service, ...]
    next: str = ""
    """The value of `after` for the next page, or an empty string on the last page."""
    lookup: NameLookup | None = None
    """If the request has `like`, whether the active document has that name at any site."""
