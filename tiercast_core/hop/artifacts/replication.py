"""Copies artifacts between coordinator servers."""

from collections.abc import Callable, Iterable, Mapping

import anyio

from tiercast import errors
from tiercast_core.artifacts import messages
from tiercast_core.hop.artifacts import artifact_cache, download, service

STALLED_S = 8.0  # a peer that has not made progress for this long is given up for now
RETRY_S = 0.5


async def replicate_to_peers(
    uplink: download.DownloadEnv,
    peers: Mapping[str, download.Address],
    keep: messages.StoreRequest,
    needed: int,
) -> tuple[int, dict[str, str]]:
    """Ask the other coordinator servers (`peers`) to fetch an artifact. Wait until `needed` of them have the
    artifact, or until every peer has either succeeded or failed.

    Return the number of peers that have the artifact, and an error message for each peer that has failed.
    """
    done: set[str] = set()
    problems: dict[str, str] = {}

    async def ask(name: str) -> None:
        if problem := await _request_copy(uplink, peers[name], keep):
            problems[name] = problem
        else:
            done.add(name)
        if len(done) >= needed:
            tasks.cancel_scope.cancel()

    async with anyio.create_task_group() as tasks:
        for name in peers:
            tasks.start_soon(ask, name)
    return len(done), problems


async def _request_copy(uplink: download.DownloadEnv, address: download.Address, keep: messages.StoreRequest) -> str:
    """Ask another coordinator server to fetch an artifact, and wait for the result. Return an empty string once
    that server has the artifact. If the server makes no progress for `STALLED_S`, for example because it is
    unreachable, return the reason.
    """
    problem = "the server does not respond"
    with anyio.move_on_after(STALLED_S) as patience:
        while True:
            try:
                stream = await download.connect(uplink, address)
                try:
                    await download.send(stream, keep)
                    while isinstance(response := await download.receive(stream), messages.Waiting):
                        problem = response.progress.problem or problem
                        if not response.progress.problem:
                            patience.deadline = anyio.current_time() + STALLED_S
                finally:
                    stream.close()
                if isinstance(response, messages.Stored):
                    return ""
                problem = response.reason if isinstance(response, messages.Refused) else problem
            except errors.TiercastError as error:
                problem = error.message
            await anyio.sleep(RETRY_S)
    return problem


async def fetch_missing(
    artifacts: artifact_cache.ArtifactCache,
    wanted: Iterable[tuple[str, str]],
    report: Callable[[str, messages.Progress], None] = lambda _name, _progress: None,
) -> None:
    """Fetch every artifact in `wanted` that is not stored yet. `wanted` consists of (digest, name) pairs. The
    artifacts are fetched in order, so that each can be downloaded as a patch against the previous artifact.

    If a download stalls, this function moves on to the next artifact. The stalled download continues in the
    background for `service.DEMAND_S`, and the next call of this function extends that time.
    """
    for digest, name in wanted:
        moved_at = anyio.current_time()
        while not artifacts.store.has(digest) and anyio.current_time() - moved_at < STALLED_S:
            job = artifacts.fetch(digest, name, service.DEMAND_S)
            if await job.wait(RETRY_S) and job.error is not None:
                report(name, messages.Progress(problem=job.error.message[:400]))
                break
            report(name, job.progress)
            if not job.progress.problem:
                moved_at = anyio.current_time()
