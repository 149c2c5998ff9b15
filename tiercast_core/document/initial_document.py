"""Builds the document of a new system, which `server init` signs as generation 1, revision 1.

It has one master site with one server, which runs the coordinator, the domain centre and the web role.
"""

from tiercast_core import names
from tiercast_core.document import core_params, model

SITE = "central"
DOMAIN = "main"
TOP_LEVEL_DOMAIN = "example"
"""The default master site and master domain, and the parent of that domain's default `fqdn`."""


def basic_document(
    *,
    server: names.ServerName,
    address: str,
    site: names.SiteName,
    master_domain: str,
    fqdn: str,
    etcd_port: int | None = None,
) -> model.Document:
    """Return the document for a system that consists of a single server. The system has no site relay, so the
    server agent connects directly to the coordinator.
    """
    params = {} if etcd_port is None else {core_params.MIC: {"etcd_port": etcd_port}}
    roles = {
        names.RoleName(f"{kind}1"): model.Role(type=kind, order=1, params=params.get(kind, {}))
        for kind in (core_params.MIC, core_params.DC, core_params.WS)
    }
    return model.Document(
        schema=model.SCHEMA,
        general=model.General(master_domain=master_domain),
        domains={master_domain: model.Domain(fqdn=fqdn)},
        sites={site: model.Site(type="master", domains=(master_domain,))},
        servers={server: model.Server(interfaces={"lan": address})},
        roles=roles,
        structure={site: {server: tuple(roles)}},
    )
