"""Suggests what the user meant when a request names a server or role that does not exist.

Users often paste an address, a fully qualified name or a worker process name from a table or log instead. The
functions are pure, and mention only sites that the caller may see.
"""

from collections.abc import Collection

from tiercast_core import names
from tiercast_core.document import model, topology


def lookup_command_hint(document: model.Document, word: str, seen: Collection[names.SiteName] | None) -> str:
    """Return a hint with the command that shows what `word` refers to, or an empty string if nothing matches.

    `seen` holds the sites that the caller may see, or None for all sites.
    """
    places = {
        server: site for server, site in topology.site_by_server(document).items() if seen is None or site in seen
    }
    sites = document.sites if seen is None else seen
    same = (site for site in sites if site.casefold() == word.casefold())
    if (site := word if word in sites else next(same, "")) in document.sites:
        return f"{site} is a site; run `tiercast status --site {site}`"
    if word in places:
        return f"{word} is a server; run `tiercast roles --on {word}`"
    roles = {
        role: server
        for site, servers in document.structure.items()
        if seen is None or site in seen
        for server, placed in servers.items()
        for role in placed
    }
    if word in roles:
        server = roles[names.RoleName(word)]
        return f"{word} is a role on {server}; run `tiercast describe {server}`"
    node, _, address = word.partition("@")
    owner = next((server for server in places if (address or word) in _addresses(document.servers[server])), None)
    if owner is not None:
        first = node.partition("+")[0]
        if address and first in roles:
            return f"{word[:64]} is a worker process on {owner}; run `tiercast describe {first}`"
        return f"the address belongs to the server {owner}; run `tiercast describe {owner}`"
    short = word.partition(".")[0]
    return f"did you mean {short!r}?" if short != word and (short in places or short in roles) else ""


def _addresses(server: model.Server) -> Collection[str]:
    return server.interfaces.values()
