"""Defines the configuration document of a development server. The module is pure."""

import msgspec

from tiercast import errors
from tiercast.common import key_names, limits
from tiercast_core import names
from tiercast_core.document import core_params, expansion, initial_document, model

SERVER, ADDRESS = names.ServerName("dev"), "127.0.0.1"
SITE, DOMAIN = names.SiteName(initial_document.SITE), initial_document.DOMAIN
FQDN = f"{DOMAIN}.{initial_document.TOP_LEVEL_DOMAIN}"


class Ports(msgspec.Struct, frozen=True):
    """The ports of a development server. 0 stands for none."""

    mic: int = 0
    ws: int = 0
    etcd: int = 0
    etcd_plain: int = 0


def initial(ports: Ports) -> model.Document:
    """Return the first revision of a new development server, which keeps the history of all keys."""
    basic = initial_document.basic_document(server=SERVER, address=ADDRESS, site=SITE, master_domain=DOMAIN, fqdn=FQDN)
    keys = model.Keys(history=(key_names.ROOT,))
    return with_ports(msgspec.structs.replace(basic, schema=model.SOURCE_SCHEMA, keys=keys), ports)


def ports_of(document: model.Document) -> Ports:
    """Return the ports that a document gives the development server."""
    mic, ws = (_own_role(document, kind).params for kind in (core_params.MIC, core_params.WS))
    etcd = (mic.get(name) or 0 for name in ("etcd_port", "etcd_plain_port"))
    return Ports(mic.get("port", limits.PORT_MIC), ws.get("port", limits.PORT_WS), *etcd)


def with_ports(document: model.Document, ports: Ports) -> model.Document:
    """Return a document in which the development server has other ports."""
    changes: dict[names.RoleTypeName, dict[str, int | None]] = {
        core_params.MIC: {
            "port": ports.mic,
            "etcd_port": ports.etcd or None,
            "etcd_plain_port": ports.etcd_plain or None,
        },
        core_params.WS: {"port": ports.ws},
    }
    roles = dict(document.roles)
    for kind, params in changes.items():
        name = _own_role(document, kind).name
        roles[name] = msgspec.structs.replace(roles[name], params=expansion.merge_params(roles[name].params, params))
    return msgspec.structs.replace(document, roles=roles)


def _own_role(document: model.Document, kind: names.RoleTypeName) -> expansion.PlacedRole:
    for role in expansion.expand(document).by_type.get(kind, ()):
        if role.enabled and (role.server, role.address) == (SERVER, ADDRESS):
            return role
    raise errors.UsageError(
        f"the stored document has no role of type {kind} on the server {SERVER} at {ADDRESS}",
        hint="start the server with `tiercast server run --dir DIR/server`, or choose another directory",
    )
