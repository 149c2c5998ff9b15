"""Makes comparisons of values independent of the form in which etcd stores them.

etcd compares the stored bytes, which for a large value are a reference to a chunk (see `large_values`). Such a value is
read and compared here, and so is any value whose operand does not fit into a request. The transaction then carries
*assumptions*, and etcd rejects it without any effect if one of them is no longer true.

Invariant: while the assumptions hold, each translated comparison has the same result as the original one.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from coordinator.store import commands, mvcc
from coordinator.store.backends.etcd import keys, large_values, messages, reads, transactions

OPERAND_BYTES: Final = large_values.INLINE_BYTES // 4  # that one request carries, in equal shares
_Target, _Relation = commands.Target, commands.Relation


class Translation(NamedTuple):
    compares: tuple[commands.Compare, ...]
    assumptions: list[messages.Message]


def without_large_operands(compares: Sequence[commands.Compare]) -> tuple[commands.Compare, ...]:
    """Return comparisons of the size that `translate` produces at most."""
    share_bytes = _share_bytes(compares)
    return tuple(_constant(one.key, is_true=True) if _size(one) > share_bytes else one for one in compares)


async def translate(
    compares: Sequence[commands.Compare], reader: reads.Reader, root: keys.KeyLayout, *, is_retry: bool
) -> Translation:
    """Translate a transaction's comparisons. Raises the errors of a read.

    The first attempt assumes ordinary values and reads nothing for them. As long as a value stays ordinary, etcd
    compares it, so a key that changes often causes no further attempts.
    """
    share_bytes = _share_bytes(compares)
    translated: list[commands.Compare] = []
    assumptions: list[messages.Message] = []
    for compare in compares:
        fits = _size(compare) <= share_bytes
        if fits and _is_right_for_references(compare):
            translated.append(compare)
            continue
        key = root.to_etcd_key(compare.key)
        stored, item = await reader.get_stored(compare.key) if is_retry or not fits else (None, None)
        if fits and (not is_retry or (stored is not None and stored.value > large_values.ABOVE_REFERENCES)):
            assumption = key, _Target.VALUE, _Relation.GREATER, large_values.ABOVE_REFERENCES
            assumptions.append(transactions.compare_clause(*assumption))
            translated.append(compare)
        elif fits and stored is not None and stored.value < large_values.BELOW_REFERENCES:
            assumption = key, _Target.VALUE, _Relation.LESS, large_values.BELOW_REFERENCES
            assumptions.append(transactions.compare_clause(*assumption))
            translated.append(compare)
        else:
            revision = 0 if stored is None else stored.mod_revision
            assumptions.append(transactions.unchanged(key, revision))
            translated.append(_constant(compare.key, is_true=mvcc.evaluate_compare(item, compare)))
    return Translation(tuple(translated), assumptions)


def _is_right_for_references(compare: commands.Compare) -> bool:
    """A small operand equals neither a large value nor its reference."""
    if compare.target is not _Target.VALUE or not isinstance(compare.operand, bytes):
        return True
    is_equality = compare.relation in {_Relation.EQUAL, _Relation.NOT_EQUAL}
    return is_equality and len(compare.operand) <= large_values.SMALL_BYTES


def _size(compare: commands.Compare) -> int:
    return len(compare.operand) if isinstance(compare.operand, bytes) else 0


def _share_bytes(compares: Sequence[commands.Compare]) -> int:
    return OPERAND_BYTES // max(1, sum(1 for compare in compares if _size(compare)))


def _constant(key: bytes, *, is_true: bool) -> commands.Compare:
    return commands.Compare(key, _Target.VERSION, _Relation.GREATER if is_true else _Relation.LESS, -1)
