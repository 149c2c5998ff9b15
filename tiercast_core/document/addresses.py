"""Keeps the existing notation of an address if a new document only spells the address differently.

For example, `fd00::2` and `FD00:0::2` are the same address. Worker processes are named after the text of the
address, so a new notation would restart them. `preserve_spelling(old, new)` differs from `new` only in the notation of
addresses. The module is pure.
"""

import ipaddress

import msgspec

from tiercast_core import names
from tiercast_core.document import expansion, model


def preserve_spelling(old: model.Document, new: model.Document) -> model.Document:
    """Return `new`, with each unchanged server address written as it is in `old`."""
    changed = {}
    for name, server in new.servers.items():
        before = old.servers.get(name)
        if before is None or before.interfaces == server.interfaces:
            continue
        written = {_normalize_address(text): text for text in before.interfaces.values()}
        interfaces = {alias: written.get(_normalize_address(text), text) for alias, text in server.interfaces.items()}
        if interfaces != server.interfaces:
            changed[name] = msgspec.structs.replace(server, interfaces=interfaces)
    return msgspec.structs.replace(new, servers={**new.servers, **changed}) if changed else new


def with_control_address(document: model.Document, server: names.ServerName, address: str) -> model.Document:
    """Return the document in which a server has another address on its control interface, without a migration."""
    definition = document.servers.get(server)
    if definition is None or expansion.control_address(definition) == address:
        return document
    interfaces = {**definition.interfaces, expansion.control_interface(definition): address}
    moved = msgspec.structs.replace(definition, interfaces=interfaces, former={})
    return msgspec.structs.replace(document, servers={**document.servers, server: moved})


def _normalize_address(text: str) -> str:
    try:
        return str(ipaddress.ip_address(text))
    except ValueError:  # a DNS name, or found by rule S14
        return text.lower()
