"""Gives a server agent, a site relay or another core role the excerpt of a document that concerns its site.

The indexes and excerpts of the latest documents are cached for the whole process, because all its roles read the same
documents. The cache is thread-safe without a lock. At worst, a document is indexed twice.
"""

import msgspec

from tiercast.api import service_messages
from tiercast.common import redaction
from tiercast_core import names
from tiercast_core.document import document_index, excerpts, expansion, planned_services
from tiercast_core.propagation.protocol import events

_KEPT = 2  # the documents that the process holds anyway: its current one, and the next or the previous one
UNREADABLE = "invalid_document"
"""The code with which a server rejects a document that its version cannot read."""
NO_SERVER = names.ServerName("")
"""The server for a reader that needs only the coordinators."""


class _Entry(msgspec.Struct, frozen=True):
    body: bytes
    index: document_index.Index
    sites: dict[names.ServerName, frozenset[names.SiteName]]
    excerpts: dict[frozenset[names.SiteName], expansion.Expanded]


_recent: list[_Entry] = []
"""The cached documents, most recently used first."""


def _cached_entry_for(body: bytes) -> _Entry:
    """Look the document up by its bytes, because comparing them is much faster than hashing them."""
    recent = list(_recent)
    entry = next((one for one in recent if one.body == body), None)
    if entry is None:
        similar = min(recent, key=lambda one: abs(len(one.body) - len(body)), default=None)
        entry = _Entry(body, document_index.build(body, None if similar is None else similar.index), {}, {})
    _recent[:] = [entry, *(one for one in recent if one is not entry)][:_KEPT]
    return entry


def read(body: bytes, server: names.ServerName, site: names.SiteName | None = None) -> expansion.Expanded:
    """Return the expanded excerpt for the site on which the document places `server`. If `site` is given, the excerpt
    covers that site too. Raises the same exceptions as `document.model.decode`.
    """
    entry = _cached_entry_for(body)
    if server not in entry.sites:
        entry.sites[server] = excerpts.site_of_server(entry.index, server)
    sites = entry.sites[server] | {site} if site else entry.sites[server]
    if sites not in entry.excerpts:
        entry.excerpts[sites] = excerpts.excerpt_for_sites(entry.index, sites)
    return entry.excerpts[sites]


def server_names(body: bytes) -> list[names.ServerName]:
    """Return the names of all servers in the document."""
    return list(_cached_entry_for(body).index.servers.names())


def look_up_service(body: bytes, name: str) -> service_messages.NameLookup:
    """Look up a name among the templates and the roles of the whole document."""
    index = _cached_entry_for(body).index
    return planned_services.look_up_name(
        name, list(index.templates.names()), index.roles.by_names([names.RoleName(name)])
    )


def check_readable(body: bytes) -> events.Refusal | None:
    """Return why this version of Tiercast cannot read the document, or None if it can."""
    try:
        _cached_entry_for(body)
    except (msgspec.MsgspecError, ValueError) as problem:
        return events.Refusal(UNREADABLE, redaction.reason(problem))
    return None
