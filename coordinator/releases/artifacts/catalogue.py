"""Maps the names of artifacts to their digests. The names are in the replicated store, and the content is in
files outside the store.

Invariant: a name keeps its digest permanently. A removed artifact leaves a record, so that its name can never be
given to other content.
"""

import msgspec

from coordinator.request import context
from coordinator.store import commands, port
from tiercast import errors
from tiercast.api import artifacts, findings
from tiercast_core.artifacts import release
from tiercast_core.hop.artifacts import artifact_cache

PREFIX = b"/private/artifacts/"


class Record(msgspec.Struct, frozen=True):
    """The stored record of one artifact name."""

    name: str
    digest: str
    files: int
    size_bytes: int
    author: str
    created: float
    removed: bool = False
    is_release: bool | None = None
    """Whether the content is a release of Tiercast that was stored with the right to upgrade. Only the records of
    0.4.0 and earlier have None, which `read` replaces.
    """


class Catalogue:
    """Holds the active coordinator's copy of the artifact records, and gives access to the artifacts' content."""

    def __init__(self) -> None:
        self.records: dict[str, Record] = {}
        self.attached: artifact_cache.ArtifactCache | None = None

    @property
    def artifact_cache(self) -> artifact_cache.ArtifactCache:
        """Return the local storage for the content of artifacts. Raises `NoCoordinatorError` if it is not open
        yet.
        """
        if self.attached is None:
            raise errors.NoCoordinatorError("the coordinator has not opened its artifact storage yet", hint="try again")
        return self.attached

    @property
    def stored_records(self) -> list[Record]:
        """Return the artifacts that have not been removed, oldest first."""
        return sorted((one for one in self.records.values() if not one.removed), key=lambda one: one.created)

    def find(self, name: str) -> Record:
        """Return the record of an artifact. Raises `NotFoundError` if the artifact does not exist or was removed."""
        record = self.records.get(name)
        if record is None or record.removed:
            raise self.not_found(name)
        return record

    def not_found(self, name: str, user: str = "") -> errors.NotFoundError:
        """Return the error for an artifact that does not exist or was removed. `user` is the name of the role that
        refers to the artifact, if any.
        """
        subject = f"the artifact {name[:140]!r}" + (f", which the role {user} uses," if user else "")
        upload = f"upload it with `tiercast artifact put PATH --name {name[:140] or 'NAME'}`"
        if name in self.records:
            return errors.NotFoundError(f"{subject} has been removed", hint=upload)
        similar = findings.nearest(name[:140], [record.name for record in self.stored_records])
        hint = f"did you mean {similar}? Otherwise, {upload}" if similar else upload
        return errors.NotFoundError(f"{subject} does not exist", hint=hint)

    def view(self, record: Record, roles: int = 0) -> artifacts.Artifact:
        available = self.attached is not None and self.attached.store.has(record.digest)
        return artifacts.Artifact(
            record.name,
            record.digest,
            record.files,
            record.size_bytes,
            record.author,
            record.created,
            roles,
            available,
        )


def from_context(ctx: context.RequestContext) -> Catalogue:
    return ctx.component(Catalogue)


async def read(store: port.Store) -> dict[str, Record]:
    """Read all artifact records from the store, keyed by name. This works on the leader and on a standby. Errors of
    the store are passed on to the caller.
    """
    records = (msgspec.json.decode(item.value, type=Record) for item in (await store.scan(PREFIX)).items)
    return {record.name: _migrate_record(record) for record in records}


def _migrate_record(record: Record) -> Record:
    """Complete a record of 0.4.0, which let only administrators store an artifact under the name of a release."""
    if record.is_release is not None:
        return record
    return msgspec.structs.replace(record, is_release=release.is_name(record.name))


async def load_records(ctx: context.RequestContext, content: artifact_cache.ArtifactCache) -> None:
    """Load the artifact records into a coordinator that is about to serve requests."""
    from_context(ctx).records, from_context(ctx).attached = await read(ctx.store), content


async def commit(ctx: context.RequestContext, caller: context.Caller, record: Record) -> None:
    """Store an artifact's record together with an audit entry. The caller must hold the write lock."""
    record = msgspec.structs.replace(record, is_release=bool(record.is_release))
    operation = commands.put(PREFIX + record.name.encode(), msgspec.json.encode(record))
    detail = f"{'removed' if record.removed else 'stored'} artifact {record.name} (sha256:{record.digest})"
    await ctx.commit(context.Change((operation,), ctx.state, caller=caller, detail=detail))
    from_context(ctx).records[record.name] = record
