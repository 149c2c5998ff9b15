"""Stores the start document and the goal document of the migration in progress.

The documents of the intermediate steps are never stored, because `document.migration` derives each one from the
active document.
"""

from collections.abc import Mapping

import anyio.to_thread
import msgspec

from coordinator.state import chunks, keys, records, rollout_record
from coordinator.store import commands, port
from tiercast import errors
from tiercast_core import names
from tiercast_core.document import model

_BODY, _TEXT = "body", "text"


class Documents(msgspec.Struct, frozen=True):
    """The two documents that define a migration: its goal, and the start document that an abort restores."""

    goal: model.Document
    base: model.Document
    texts: tuple[records.Text, ...] = ()
    """The uploaded files of the goal, with their comments."""
    base_texts: tuple[records.Text, ...] = ()
    """The source files of `base`, set after another change has been merged into `base`. Until then, the source is
    stored with the revision of `base`.
    """

    def texts_of(self, document: model.Document) -> tuple[records.Text, ...]:
        """Return the uploaded files of a document if it is the migration's starting document or its goal. The
        document of an intermediate step has no files.
        """
        if document == self.goal:
            return self.texts
        return self.base_texts if document == self.base else ()

    def ends(self, migration: rollout_record.Migration) -> tuple[model.Document, model.Document]:
        """Return the migration's origin and destination documents."""
        return (self.goal, self.base) if migration.back else (self.base, self.goal)

    def update_record(self, record: rollout_record.Record) -> rollout_record.Record:
        """Return a copy of a migration's rollout record, updated with the digests of the start and goal documents."""
        goal, before = (model.digest(model.canonical(document)) for document in (self.goal, self.base))
        return rollout_record.with_migration(record, goal=goal, before=before)


async def load(store: port.Reader, migration: rollout_record.Migration) -> Documents:
    """Read the documents of a migration in progress. Raises `DamagedError` if one of them is missing from the
    store.
    """
    return Documents(
        await _document(store, migration.goal),
        await _document(store, migration.before),
        await _texts(store, migration.goal),
        await _texts(store, migration.before),
    )


async def _texts(store: port.Reader, wanted: names.Digest) -> tuple[records.Text, ...]:
    data = await chunks.read(store, keys.migration_document(_TEXT, wanted))
    return () if data is None else records.TEXTS.decode(data)


async def _document(store: port.Reader, wanted: names.Digest) -> model.Document:
    body = await chunks.read(store, keys.migration_document(_BODY, wanted))
    if body is None:
        raise errors.DamagedError(f"document {wanted[:12]} of the migration is missing from the store")
    return await anyio.to_thread.run_sync(model.from_canonical, body)


def writes(before: Documents | None, after: Documents | None) -> tuple[commands.Operation, ...]:
    """Return the operations that replace a migration's stored documents (`before`) with new ones (`after`). None
    stands for no documents.
    """
    if before is after:
        return ()
    old, new = _by_prefix(before), _by_prefix(after)
    operations: list[commands.Operation] = [
        commands.delete_prefix(prefix) for prefix in sorted(old.keys() - new.keys())
    ]
    for prefix in sorted(new.keys() - old.keys()):
        operations += chunks.chunk_write_operations(prefix, new[prefix])
    return tuple(operations)


def _by_prefix(documents: Documents | None) -> Mapping[bytes, bytes]:
    if documents is None:
        return {}
    goal, base = model.canonical(documents.goal), model.canonical(documents.base)
    values = {keys.migration_document(_BODY, model.digest(body)): body for body in (goal, base)}
    for body, texts in ((base, documents.base_texts), (goal, documents.texts)):
        if texts:
            values[keys.migration_document(_TEXT, model.digest(body))] = msgspec.msgpack.encode(texts)
    return values
