"""Decides whether clients may be sent to this member, and whether another member may be stopped."""

import ssl

import anyio

from coordinator.runtime.cluster import member_list
from coordinator.state import keys
from coordinator.store import port
from coordinator.store.backends.raft import catching_up
from tiercast import errors
from tiercast.common import settings
from tiercast_core import role
from tiercast_core.document import admin_access
from tiercast_core.propagation import site_reader
from tiercast_core.support import dns_names

TIMEOUT_S = 3.0


async def find_obstacle(store: port.Store, report: role.Report, context: role.Context) -> str:
    """Return why this member is not ready, or an empty string. `report` is the health of its coordinator."""
    status, listed = await store.status(), member_list.load(settings.ServerDirectoryLayout(context.server_directory))
    if catching_up.ALARM in status.alarms:
        return catching_up.ALARM
    if listed is not None and len(status.members) < len(listed.members):
        return f"the store has {len(status.members)} of its {len(listed.members)} members"
    if report.health is not role.Health.HEALTHY:
        return report.detail or report.code
    obstacle = "the store has no quorum"
    with anyio.move_on_after(TIMEOUT_S):
        try:
            await store.get(keys.TARGET)  # returns when this member has every committed entry
        except errors.TiercastError as problem:
            return problem.message
        obstacle = "the web role is not connected to the active coordinator"
        endpoints = admin_access.endpoints(site_reader.read(context.view().body, context.server))
        if all([await _is_web_role_ready(one) for one in endpoints if one.server == context.server]):
            return ""
    return obstacle


async def _is_web_role_ready(endpoint: admin_access.AdminEndpoint) -> bool:
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE  # a port of this machine, and nothing secret is sent
    host = "127.0.0.1" if dns_names.listening_address(endpoint.address) == dns_names.WILDCARD else endpoint.address
    try:
        async with await anyio.connect_tcp(
            host, endpoint.port, ssl_context=tls, tls_standard_compatible=False
        ) as stream:
            await stream.send(b"GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            return (await stream.receive()).startswith(b"HTTP/1.1 200")
    except OSError, anyio.BrokenResourceError, anyio.EndOfStream:
        return False
