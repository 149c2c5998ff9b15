"""Chooses the folder to which a change of keys belongs, which holds its record and the rows of its early stages."""

from collections.abc import Sequence

from coordinator.keyspace import owned_folders
from coordinator.state import keys
from tiercast_core.support import prefixes

Selected = Sequence[tuple[bytes, bool]]
"""Keys, each with whether it stands for a prefix."""


def choose(owned: owned_folders.OwnedFolders, selected: Selected, guarded: bytes) -> bytes:
    """Return the owned folder that has all keys, the folder that the request names, the innermost one that has been
    applied or staged before, or else the keys' own. The root comes last, since its change would hold up all others.
    """
    common = prefixes.common([key if is_prefix else key[:-1] for key, is_prefix in selected])
    common = common.decode(errors="replace").partition("\ufffd")[0].encode()  # the name of a folder is text
    if schema := owned.covering(common):
        return schema.prefix
    parents = [common[: index + 1] for index in range(len(keys.KV), len(common)) if common[index] == ord("/")][::-1]
    known = (one for one in parents if one in owned.applied or one in owned.staged)
    return guarded if guarded in parents else next(known, parents[0] if parents else keys.KV)
