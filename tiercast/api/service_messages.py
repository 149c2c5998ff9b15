"""Defines the list of services: the programs of a site, each with its address and whether it is ready.

Server agents, the coordinator and the clients all exchange these structs.
"""

from collections.abc import Iterable
from typing import Annotated

import msgspec

from tiercast.common import decoding, endpoints

READY, STANDBY, DOWN, UNKNOWN = "ready", "standby", "down", "unknown"


class Service(msgspec.Struct, frozen=True, gc=False):
    """One instance of a role of the type `process`."""

    role: str
    like: str
    """The role's template, or an empty string."""
    server: str
    address: str
    """The address of the role's interface. It can be empty if the document gives the server no fixed address."""
    port: int | None
    state: Annotated[str, decoding.open_enum(READY, STANDBY, DOWN, UNKNOWN)]
    site: str = ""

    @property
    def endpoint(self) -> str | None:
        """The address and the port, as in `10.1.1.11:8000` or `[fd00::11]:8000`, or None if either is missing."""
        return str(endpoints.Endpoint(self.address, self.port)) if self.address and self.port else None


class ServiceList(msgspec.Struct, frozen=True):
    """Services, sorted by site, role and server."""

    services: tuple[Service, ...] = ()

    @property
    def ready(self) -> tuple[Service, ...]:
        """The services that can take requests."""
        return tuple(service for service in self.services if service.state == READY)

    def like(self, template: str) -> "ServiceList":
        """Return the services of one role template, or all services if `template` is empty."""
        if not template:
            return self
        return ServiceList(tuple(service for service in self.services if service.like == template))


class NameLookup(msgspec.Struct, frozen=True):
    """What the whole document knows about a name for which services were requested."""

    is_defined: bool = False
    """Whether a template or a role has the name, even if it has no instance."""
    similar_template: str = ""


class LocalNames(msgspec.Struct, frozen=True):
    """A server's own name and site, and the lookup of the name in a local program's request."""

    server: str
    site: str
    lookup: NameLookup = NameLookup()


def build_list(services: Iterable[Service]) -> ServiceList:
    return ServiceList(tuple(sorted(services, key=lambda one: (one.site, one.role, one.server))))
