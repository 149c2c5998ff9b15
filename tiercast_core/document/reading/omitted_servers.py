"""Writes out the servers of the master site that a source document leaves to the defaults. The module is pure.

The source compiles to the same document afterwards, and has a line in which a user can change such a server's address.
"""

from collections.abc import Mapping
from typing import Any

import msgspec

from tiercast_core import names
from tiercast_core.document import model
from tiercast_core.document.compiler import defaults, layout
from tiercast_core.document.reading import key_settings, section_index


def write_out(
    files: section_index.Files, document: model.Document, site: names.SiteName, server: names.ServerName
) -> section_index.Files:
    """Return the files with an entry for a server, if they omit it. The files compile to `document`."""
    source = section_index.content(files)
    sites = source.get("sites") or {}
    if server not in document.structure.get(site, ()) or _may_define(source, sites.get(site) or {}, site, server):
        return files
    for key, value in () if site in sites else _carried_over(document.sites[site]).items():
        files = key_settings.with_entry(files, ("sites", site, key), value)
    return key_settings.with_entry(files, ("sites", site, "servers", server), _entry(document.servers[server]))


def _may_define(source: Mapping[str, Any], written_site: Mapping[str, Any], site: str, server: str) -> bool:
    """Return whether the source lists the server, or has a template or a pattern that may generate its name."""
    listed = {*(source.get("servers") or ()), *(written_site.get("servers") or ())}
    return bool(listed & {server, server.removeprefix(f"{site}-")} or written_site.keys() & {"like", "names"})


def _carried_over(site: model.Site) -> dict[str, Any]:
    """Return what the defaults give the master site only for as long as the source omits the whole site."""
    settings = {"description": site.description, "labels": defaults.carried_over_labels(site)}
    return {key: value for key, value in settings.items() if value}


def _entry(server: model.Server) -> dict[str, Any]:
    entry: dict[str, Any] = {key: value for key, value in msgspec.to_builtins(server).items() if value}
    if server.interfaces.keys() == {layout.INTERFACE}:
        return {"address": entry.pop("interfaces")[layout.INTERFACE], **entry}
    return entry
