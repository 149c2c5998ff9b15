"""Runs a future store member in its own process: `python -m tests.support.store_copier BASE NAME [early]`.

The process copies the store from members of the current group until that group is sealed, creates the directory
`NAME.next` from the copy, and exits with code 0. It may be killed at any time, and then starts from scratch. With
`early`, it does not wait for the seal, which is a deliberate defect that tests the checkers.
"""

import asyncio  # noqa: TID251 the bench's links are asyncio's
import pathlib
import random
import shutil
import struct
import sys
import time

import msgspec

from bench.store import ours
from coordinator.runtime.store import files, member_setup
from coordinator.store import mvcc
from coordinator.store.backends import raft
from coordinator.store.backends.raft import copying
from coordinator.store.backends.raft.disk import journal, recovery
from tiercast import errors

HEAD = struct.Struct("<I")
PLAN = "copies"
PAUSE_S = 0.02
FRAME_S = 2.0
"""The longest time to wait for a frame from the sender of a copy."""
_FRAME = msgspec.msgpack.Decoder(copying.BeginState | copying.StateChunk | copying.Entries)


class Copies(msgspec.Struct, frozen=True):
    """The addresses that serve copies, and the members of the next group."""

    addresses: dict[str, tuple[str, int]]
    following: tuple[str, ...]


def plan(base: pathlib.Path) -> Copies:
    return msgspec.msgpack.decode((base / PLAN).read_bytes(), type=Copies)


async def give(store: raft.RaftStore, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Serve a copy to one receiver, as the coordinator does on its port."""
    try:
        (size,) = HEAD.unpack(await reader.readexactly(HEAD.size))
        giver = copying.CopySender(msgspec.msgpack.decode(await reader.readexactly(size), type=copying.CopyPosition))
        while True:
            frame = giver.next_frame(store.source())
            if frame is None:
                await asyncio.sleep(PAUSE_S)
                frame = copying.Entries((), store.source().applied)
            data = msgspec.msgpack.encode(frame)
            writer.write(HEAD.pack(len(data)) + data)
            await writer.drain()
    except OSError, asyncio.IncompleteReadError:
        writer.close()


async def _taken(base: pathlib.Path, *, early: bool) -> mvcc.State:
    """Return the final state of the sealed group."""
    taker, copies, source = copying.CopyReceiver(), plan(base), random.Random()
    while True:
        host, port = copies.addresses[source.choice(sorted(copies.addresses))]
        try:
            async with asyncio.timeout(FRAME_S):
                reader, writer = await asyncio.open_connection(host, port)
            try:
                have = msgspec.msgpack.encode(taker.position)
                writer.write(HEAD.pack(len(have)) + have)
                while not taker.next_members:
                    async with asyncio.timeout(FRAME_S):
                        (size,) = HEAD.unpack(await reader.readexactly(HEAD.size))
                        taker.apply_frame(_FRAME.decode(await reader.readexactly(size)))
                    if early and taker.state is not None:
                        return msgspec.structs.replace(taker.state, sealed=copies.following)
                assert taker.state is not None
                return taker.state
            finally:
                writer.transport.abort()
        except OSError, TimeoutError, asyncio.IncompleteReadError, errors.TiercastError:
            await asyncio.sleep(PAUSE_S)


def main(base: pathlib.Path, name: str, *, early: bool) -> None:
    ended = asyncio.run(_taken(base, early=early))
    part, made = base / f"{name}.part", base / f"{name}.next"
    if made.exists():
        return
    shutil.rmtree(part, ignore_errors=True)
    part.mkdir()
    with files.lock_directory(part) as held:
        identity = journal.Identity(ours.CLUSTER, name, ended.sealed)
        recovery.create_from_snapshot(held, identity, ours.Random(), copying.initial_snapshot(ours.CLUSTER, ended))
    member_setup.rename_durably(part, made)


if __name__ == "__main__":
    begun = time.monotonic()
    main(pathlib.Path(sys.argv[1]), sys.argv[2], early="early" in sys.argv[3:])
    print(f"copied in {time.monotonic() - begun:.1f} s")
