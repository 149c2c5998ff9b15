"""Reads whether a site allows `tiercast exec` and `tiercast cp`, and as which user commands run.

The compiler stores the `exec` setting in a site label, because older servers accept any label but reject unknown
keys.
"""

import re

from coordinator import names
from coordinator.config import model

LABEL = "tiercast.exec"
USER = r"^[A-Za-z0-9_][A-Za-z0-9_.@-]{0,63}$(?!\n)"


def user(document: model.Document, site: names.SiteName) -> str:
    """Return the user that commands run as at a site, or an empty string if the site does not allow them."""
    entry = document.sites.get(site)
    name = "" if entry is None else entry.labels.get(LABEL, "")
    return name if re.match(USER, name) else ""
