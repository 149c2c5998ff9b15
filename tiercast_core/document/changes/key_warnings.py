"""Warns about roles that lose access to published keys, about keys that lose their history or their schema, and about
etcd ports without TLS. The module is pure.
"""

import functools
import ipaddress
from collections.abc import Iterable, Iterator

from tiercast.common import wording
from tiercast_core.document import core_params, expansion, model, published_keys, references, upward_keys


def warnings(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[str]:
    """Yield the warnings about published keys for a change from the document `old` to the document `new`."""
    if expansion.has_parameter(new, "keys") and (unpublished := list(dict.fromkeys(_unpublished_prefixes(old, new)))):
        yield (
            f"roles list prefixes in `keys` that `keys.publish` no longer covers: {wording.listing(unpublished)}; "
            "the servers keep no copy of unpublished keys, so reads and watches of those keys fail"
        )
    if removed := sorted(
        set(upward_keys.of_document(old.document).outbox) - set(upward_keys.of_document(new.document).outbox)
    ):
        yield (
            f"`keys.outbox` no longer lists {wording.listing([upward_keys.format_key(one) for one in removed])}; "
            "servers accept entries until they run this revision, and deliver them under the old prefix, so keep "
            "taking entries from it"
        )
    yield from _lost_safeguards(old.document, new.document)
    coordinators = new.by_type.get(core_params.MIC, ())
    if exposed := [one.name for one in coordinators if one.params.get("etcd_plain_port") and not _is_loopback(one)]:
        yield (
            f"the `etcd_plain_port` of {wording.listing(exposed)} has no TLS and does not listen on loopback, so "
            "anyone on the network can read and alter its clients' keys, and can copy their tokens"
        )


def _is_loopback(placed: expansion.PlacedRole) -> bool:
    try:
        return ipaddress.ip_address(placed.address).is_loopback
    except ValueError:
        return False


def _lost_safeguards(old: model.Document, new: model.Document) -> Iterator[str]:
    def lost(before: Iterable[bytes], after: Iterable[bytes]) -> str:
        kept = tuple(after)
        names = (upward_keys.format_key(prefix) or "/kv/" for prefix in before if not prefix.startswith(kept))
        return wording.listing(names)

    remaining = published_keys.history_prefixes(new)
    if prefixes := lost(had := published_keys.history_prefixes(old), remaining):
        inside = [one for one in remaining if one.startswith(had) and one not in had]
        exceptions = f" (except for {wording.listing(map(upward_keys.format_key, inside))})" if inside else ""
        yield (
            f"this change turns off the history of {prefixes}{exceptions}: except in a folder with a schema of its "
            "own, later changes of those keys cannot be reverted, and their history is deleted after 30 days; to keep "
            "it, list the prefix in `keys.history`"
        )
    if prefixes := lost(published_keys.schemas(old), published_keys.schemas(new)):
        yield (
            f"this change removes the schema of {prefixes}: writes of those keys are no longer checked against it; to "
            "keep it, copy `keys.schemas` from `tiercast show active --document`"
        )


def _unpublished_prefixes(old: expansion.Expanded, new: expansion.Expanded) -> Iterator[str]:
    """Yield each prefix of a role's `keys` under which less is published than before."""
    before, after = (
        functools.cache(functools.partial(published_keys.prefixes_for_site, one.document)) for one in (old, new)
    )
    programs = (placed for kind in references.PROGRAMS for placed in new.by_type.get(kind, ()))
    for placed in (*programs, *new.seconds):
        for prefix in placed.params.get("keys") or ():
            wanted = (published_keys.absolute_key(prefix),)
            had, has = (published_keys.intersection(wanted, sites(placed.site)) for sites in (before, after))
            if not all(part.startswith(has) for part in had):
                yield f"{placed.name} ({prefix})"
