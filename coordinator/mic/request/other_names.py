"""Suggests what the user meant if a name is not the server or role that the request needs.

Users often copy addresses, full names and worker process names from tables and logs. The functions are pure, and
mention only sites that the caller may see.
"""

from collections.abc import Collection

from coordinator import names
from coordinator.config import model, topology


def hint(document: model.Document, word: str, seen: Collection[names.SiteName] | None) -> str:
    """Return a hint with the command that shows what `word` refers to, or an empty string if nothing matches.

    `seen` holds the sites that the caller may see, or None for all sites.
    """
    places = {
        server: site for server, site in topology.places(document).items() if seen is None or site in seen
    }
    sites = document.sites if seen is None else seen
    same = (site for site in sites if site.casefold() == word.casefold())
    if (site := word if word in sites else next(same, "")) in document.sites:
        return f"{site} is a site: tiercast status --site {site}"
    if word in places:
        return f"{word} is a server: tiercast roles --on {word}"
    roles = {
        role: server
        for site, servers in document.structure.items()
        if seen is None or site in seen
        for server, placed in servers.items()
        for role in placed
    }
    if word in roles:
        server = roles[names.RoleName(word)]
        return f"{word} is a role on {server}: tiercast describe {server}"
    node, _, address = word.partition("@")
    held = next(
        (server for server in places if (address or word) in _addresses(document.servers[server])), None
    )
    if held is not None:
        first = node.partition("+")[0]
        if address and first in roles:
            return f"{word[:64]} is a worker process on {held}: tiercast describe {first}"
        return f"that is an address of {held}: tiercast describe {held}"
    short = word.partition(".")[0]
    return f"did you mean {short!r}?" if short != word and (short in places or short in roles) else ""


def _addresses(server: model.Server) -> Collection[str]:
    return server.interfaces.values()
