"""Declares the role type `greeter`, a small example of a role that runs inside its worker process."""

from collections.abc import Callable

from nodeagent.roles import greeter_params
from tiercast_core import names, role


def _load() -> Callable[[], role.Role]:
    from nodeagent.roles import greeter  # noqa: PLC0415 only the node that runs one imports it

    return greeter.GreeterRole


TYPE = role.RoleType(
    name=names.RoleTypeName("greeter"),
    params=greeter_params.GreeterParams,
    load=_load,
    reads_document=False,
    ports=greeter_params.ports,
    hot=greeter_params.can_reload,
)
