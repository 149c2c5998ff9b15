"""Runs the programs' `check` commands on the new files of a prepared revision, before the revision is activated.

The current programs keep running during the checks. Every check has exited before the results are reported.
"""

import functools

import anyio
import msgspec

from nodeagent.servershell.checks import prepare_check
from nodeagent.supervision import role_errors, secret_cache
from tiercast.common import clock, settings
from tiercast_core import effects, names, role
from tiercast_core.document import expansion, secret_references
from tiercast_core.host import logs
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.child import prepared_body

AT_ONCE = 4
SECRETS_POLL_S = 0.05
SECRETS_S = 3.0  # the server fetches them as soon as it has the revision
_LOG = logs.Log("servershell")


class CheckEnv(msgspec.Struct, frozen=True):
    """The server name, directories, role types and launcher that are needed to run the `check` commands of a
    prepared revision.
    """

    server: names.ServerName
    layout: settings.ServerDirectoryLayout
    catalogue: role.Catalogue
    launcher: effects.Launcher
    second_schema: bool = False
    """Whether the prepared revision was written in `tiercast/2`."""


async def find_problems(
    check_env: CheckEnv, body: bytes, now: expansion.Expanded | None, known: frozenset[str]
) -> tuple[prepared_body.Problem, ...]:
    """Run the `check` command of each new or changed role in a prepared revision, and return the failures.

    `body` is the prepared document, and `now` is the currently accepted document. The roles in `known` are skipped,
    because they are already known to have a problem.
    """
    new = site_reader.read(body, check_env.server)
    before = {} if now is None else {item.name: item for item in now.by_server.get(check_env.server, ())}
    result: list[prepared_body.Problem] = []
    semaphore = anyio.Semaphore(AT_ONCE)

    async def rehearse(item: expansion.PlacedRole) -> None:
        async with semaphore:
            text = await run_check(check_env, item)
        if text:
            result.append(prepared_body.Problem(item.name, "check", text[: prepare_check.SENTENCE]))

    async with anyio.create_task_group() as tasks:
        for placed in new.by_server.get(check_env.server, ()):
            if placed.running and placed.name not in known and placed != before.get(placed.name):
                tasks.start_soon(rehearse, placed)
    return tuple(sorted(result, key=lambda problem: problem.role))


async def run_check(check_env: CheckEnv, placed: expansion.PlacedRole) -> str:
    """Run the check of one role, and return the problem or an empty string."""
    kind = check_env.catalogue.get(placed.type)
    if kind is None or kind.rehearse is None:
        return ""
    try:
        await _wait_for_secrets(check_env, placed)
        return await kind.rehearse(kind.read(placed.running_params), detached_context(check_env, placed))
    except role.RoleRefusedError as refusal:
        return refusal.detail
    except Exception as error:  # noqa: BLE001 code of a role type, whose faults must not end the root process of a server
        _LOG.crashed("the check of a role raised an exception", role=placed.name)
        return f"the check of the role type {placed.type!r} {role_errors.describe_unexpected(error)}"


async def _wait_for_secrets(check_env: CheckEnv, placed: expansion.PlacedRole) -> None:
    """Give the server time to fetch the role's secrets. If the secrets are still missing after that time, the
    check reports them as missing.
    """
    cache, references = secret_cache.Cache(check_env.layout.root), secret_references.of_params(placed.params)
    with anyio.move_on_after(SECRETS_S):
        while not cache.has(references):  # noqa: ASYNC110 the copies are files
            await anyio.sleep(SECRETS_POLL_S)


def detached_context(check_env: CheckEnv, placed: expansion.PlacedRole) -> role.Context:
    """Return the context for the code of a role type that runs in the server agent, without a role host."""
    layout = check_env.layout
    log_path = str(layout.logs / f"{placed.name}.log")
    return role.Context(
        role=placed.name,
        server=check_env.server,
        site=placed.site or names.SiteName(""),
        address=placed.address,
        node_directory=str(layout.run / "prepared"),
        state_directory=str(layout.state / placed.identity),
        server_directory=str(layout.root),
        log_path=log_path,
        socket="",
        clock=clock.SystemClock(),
        random=clock.SystemRandom(),
        launcher=check_env.launcher,
        view=lambda: role.View(names.NO_VERSION, names.Digest(""), b"", check_env.second_schema),
        changed=lambda: None,
        background=lambda _function: None,
        secret=functools.partial(secret_cache.Cache(layout.root).reveal, log_path),
    )
