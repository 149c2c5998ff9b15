"""Lets the revert of one key bring back a null as a null, although the key has since become a text."""

from typing import Any

from tiercast import errors
from tiercast.api import kv
from tiercast.common import key_names, key_secrets, key_types
from tiercast.connection import api_client, key_requests
from tiercast_cli.console import session


def plan_retyping(console: session.Session, key: bytes, target: kv.HistoryEntry) -> list[dict[str, Any]]:
    """Return the writes of markers that must accompany the earlier value `target`."""
    name, text = key.decode(errors="replace"), target.data.decode(errors="replace")
    if key_types.classify(text) != key_types.NULL:
        return []
    folder = name[: name.rfind("/") + 1]
    wanted = {"key": folder + key_names.TYPE_MARKER, "prefix": True}
    try:
        found = key_requests.read_all_blocking(console.client(), wanted).types or ()
    except errors.TiercastError as error:
        if api_client.code_of(error) != errors.NotAllowedError.code:
            raise
        console.message("warning: the token cannot read the types of the key's folder, so the key keeps its type")
        return []
    stored = {item.key: item.mod_revision for item in found if not key_secrets.is_marker(item.key)}
    if key_types.Types(stored).type_of(name, text) == key_types.NULL:
        return []
    past = console.client().call(key_requests.get("past", wanted | {"revision": target.revision})).as_(kv.Past)
    earlier = key_types.Types(
        stored.keys() - {one.key for one in past.entries} | {one.key for one in past.entries if one.type == "put"}
    )
    if not (codes := earlier.codes(name, text)) or earlier.type_of(name, text) != key_types.NULL:
        return []
    entries = key_types.by_folder(stored)[folder] | {name.removeprefix(folder): codes}
    return [
        {"key": marker.encode(), "value": None if marker in stored else b"", "revision": stored.get(marker, 0)}
        for marker in sorted(stored.keys() ^ set(key_types.to_markers(folder, entries)))
    ]
