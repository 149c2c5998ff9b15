"""Declares the types of the four core roles. The module is cheap to import.

Each type's `load` function imports the implementation, so only the worker process that runs a role loads its
code.
"""

from collections.abc import Callable
from typing import Any

from tiercast.common import limits
from tiercast_core import role
from tiercast_core.document import core_params
from tiercast_core.host import lazy_imports


def _load_mic() -> Callable[[], role.Role]:
    from coordinator.runtime.roles import mic  # noqa: PLC0415 only the node that runs one pays for it

    return mic.MicRole


def _load_ic() -> Callable[[], role.Role]:
    from coordinator.ic import ic  # noqa: PLC0415 as above

    return ic.IcRole


def _load_dc() -> Callable[[], role.Role]:
    from coordinator.runtime.roles import dc  # noqa: PLC0415 as above

    return dc.DcRole


def _load_ws() -> Callable[[], role.Role]:
    lazy_imports.defer_reexports("aiohttp")  # the role needs only its server, and its client costs 4 MiB
    from coordinator.runtime.roles import ws  # noqa: PLC0415 as above

    return ws.WsRole


def _port(params: Any) -> tuple[int, ...]:  # noqa: ANN401 the type's own params
    return (params.port,)


def _mic_ports(params: Any) -> tuple[int, ...]:  # noqa: ANN401 as above
    return (params.port, limits.PORT_RAFT, *filter(None, (params.etcd_port, params.etcd_plain_port)))


def _ic_ports(params: Any) -> tuple[int, ...]:  # noqa: ANN401 as above
    return (params.port,) if params.etcd_port is None else (params.port, params.etcd_port)


def _is_stateful(_params: role.Params) -> bool:
    return True


MIC = role.RoleType(
    core_params.MIC,
    core_params.MicParams,
    _load_mic,
    ports=_mic_ports,
    hot=core_params.keeps_port,
)
IC = role.RoleType(
    core_params.IC,
    core_params.IcParams,
    _load_ic,
    stateful=_is_stateful,
    ports=_ic_ports,
    hot=core_params.keeps_port,
    reads_document=False,
)
DC = role.RoleType(core_params.DC, core_params.DcParams, _load_dc, stateful=_is_stateful, reads_document=False)
WS = role.RoleType(
    core_params.WS,
    core_params.WsParams,
    _load_ws,
    ports=_port,
)
