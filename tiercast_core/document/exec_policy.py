"""Reads what a site allows `tiercast exec`, `cp` and `port-forward` to do.

The compiler stores the `exec` setting in site labels.
"""

import re
from typing import NamedTuple

from tiercast_core import names
from tiercast_core.document import model

LABEL = "tiercast.exec"
ROLES_LABEL, UPLOAD_LABEL, PORTS_LABEL = f"{LABEL}.roles", f"{LABEL}.upload", f"{LABEL}.ports"
LABELS = (LABEL, ROLES_LABEL, UPLOAD_LABEL, PORTS_LABEL)
USER = r"^[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}$(?!\n)"


class SessionNeeds(NamedTuple):
    """What a session needs beyond the consent to commands and downloads."""

    role: str = ""
    """The role that the command runs as."""
    upload: bool = False
    port: int = 0


class SiteExecPermissions(NamedTuple):
    """The `exec` setting of one site. Without a user, the site allows nothing."""

    user: str = ""
    roles: frozenset[str] = frozenset()
    upload: bool = False
    ports: frozenset[int] = frozenset()

    def denial_reason(self, need: SessionNeeds) -> str:
        """Return why a session is not allowed, or an empty string if it is."""
        if not self.user:
            return "the document has no `exec` for the server's site"
        if need.role and need.role not in self.roles:
            return f"`exec.roles` of the server's site does not list {need.role}"
        if need.upload and not self.upload:
            return "`exec` of the server's site does not have `upload: true`"
        if need.port and need.port not in self.ports:
            return f"`exec.ports` of the server's site does not list {need.port}"
        return ""

    @property
    def labels(self) -> dict[str, str]:
        labels = {
            LABEL: self.user,
            ROLES_LABEL: ",".join(sorted(self.roles)),
            UPLOAD_LABEL: "true" if self.upload else "",
            PORTS_LABEL: ",".join(map(str, sorted(self.ports))),
        }
        return {key: value for key, value in labels.items() if value}


def user(document: model.Document, site: names.SiteName) -> str:
    """Return the user that commands run as at a site, or an empty string if the site does not allow them."""
    entry = document.sites.get(site)
    name = "" if entry is None else entry.labels.get(LABEL, "")
    return name if re.match(USER, name) else ""


def site_permissions(document: model.Document, site: names.SiteName) -> SiteExecPermissions:
    if not (name := user(document, site)):
        return SiteExecPermissions()
    labels = document.sites[site].labels
    roles, ports = (labels.get(key, "").split(",") for key in (ROLES_LABEL, PORTS_LABEL))
    return SiteExecPermissions(
        name,
        frozenset(filter(None, roles)),
        labels.get(UPLOAD_LABEL) == "true",
        frozenset(int(port) for port in ports if re.fullmatch(r"[0-9]{1,5}", port)),
    )
