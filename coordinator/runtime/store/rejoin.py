"""`tiercast store rejoin`: the member of this server begins with nothing, and the others give it everything again.

For a disk that is damaged, lost or older than it was. Law: the member keeps its place in the group and has no vote until it
has caught up, so what it had acknowledged before counts as long as the others hold it; the old files are put aside.
"""

import pathlib
import shutil
from collections.abc import Iterator

from coordinator import errors, names
from coordinator.runtime import server_state
from coordinator.runtime.store import files, handover, member_setup
from coordinator.store import membership
from coordinator.store.backends.raft import catching_up
from coordinator.store.backends.raft.disk import journal

_WHICH = "the file that `tiercast store members -o` wrote says which members there are"


def rejoin(at: handover.StoreEnv, file: pathlib.Path | None) -> Iterator[str]:
    """Lines. Raises `NotFoundError`, `InUseError` while MIC runs, `RefusedError`, `IdentityError`, `DamagedError`."""
    here = server_state.load(at.layout, at.clock)
    member_setup.finish(at.layout.store)
    found = _identity(at) if file is None else _named(here, file)
    if len(found.members) == 1:
        raise errors.RefusedError(
            "this store has one member: there are no others that could give it anything",
            hint="`tiercast store recover` takes what the field holds",
        )
    shutil.rmtree(at.next, ignore_errors=True)
    at.next.mkdir(mode=0o700, parents=True)
    with files.held(at.next) as held:
        catching_up.begin_anew(held, found, at.random)
    if at.layout.store.exists():
        aside = at.layout.root / f"store.before-{at.random.token(membership.TOKEN_BYTES)}"
        with files.held(at.layout.store):
            member_setup.rename(at.layout.store, aside)
        yield f"kept      the old files in {aside}"
    member_setup.rename(at.next, at.layout.store)
    yield f"member    {found.member} of {len(found.members)}, without a vote until it has caught up"


def _identity(at: handover.StoreEnv) -> journal.Identity:
    """By the files that are here."""
    try:
        with files.held(at.layout.store) as held:
            found = journal.identity(held)
    except errors.DamagedError as problem:
        raise errors.DamagedError(problem.message, hint=f"name a FILE: {_WHICH}") from problem
    if found is None:
        raise errors.NotFoundError("nothing here says who the members are", hint=f"name a FILE: {_WHICH}")
    return found


def _named(here: server_state.Home, file: pathlib.Path) -> journal.Identity:
    """By a file of `store members`."""
    content = handover.decode(file.read_bytes())
    seats = () if content.etcd is not None else membership.seats(content.members)
    own = next((one for one in seats if one.server == here.identity.server_id), None)
    if content.cluster != here.identity.cluster or own is None:
        raise errors.IdentityError("this server is none of the members that the file names")
    return journal.Identity(names.ClusterId(content.cluster), own.member, content.members)
