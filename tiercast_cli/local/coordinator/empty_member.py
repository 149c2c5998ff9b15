"""Carries out the decisions of a member with an empty volume, until the volume holds a server.

Invariant: the member says that it is empty only while its directory has nothing but the remains of an unfinished
attempt, and while it is neither joining nor creating a system.
"""

import functools
import pathlib
import secrets
import shutil
import time
from collections.abc import Callable

import anyio
import msgspec

from coordinator.runtime.cluster import decision, exchange, member_list
from coordinator.servers import enroll
from tiercast import errors
from tiercast.common import clock, limits, settings
from tiercast.connection import contexts
from tiercast_cli.local.coordinator import bootstrap
from tiercast_core.document import initial_document, model
from tiercast_core.host import disk, file_status, staging
from tiercast_core.trust import authority, tokens

ROUND_S = 0.5
RETRY_S = 3.0  # after a failed attempt, each of which uses up a join token
REMINDER_S = 60.0
ETCD_PORT = 2379
_JOINING = "joining"


class Setup(msgspec.Struct, frozen=True):
    """What `tiercast store form` was given, and its means to join and to report."""

    layout: settings.ServerDirectoryLayout
    own: member_list.MemberList
    contexts_file: pathlib.Path
    join: Callable[[str, str], None]
    """Runs `tiercast server join` with a token and an address."""
    tell: Callable[[str], None]


def form(setup: Setup) -> None:
    """Return when the directory holds a server. Raises `UsageError` for invalid settings, and `InUseError` if the port
    is in use or the directory holds something else.
    """
    setup.layout.check()
    for member in setup.own.members:
        enroll.check_name(member_list.server_name(member))
    options = _first_server(setup)
    document = bootstrap.validate_document(bootstrap.basic_document(options))
    while not file_status.exists(setup.layout.identity / "server.pem"):
        _require_empty(setup.layout)
        action, token = anyio.run(_ask_until_decided, setup)
        try:
            _act(setup, action, token, options, document)
        except errors.TiercastError as problem:
            setup.tell(f"{problem.message}; trying again")
            time.sleep(RETRY_S)
    member_list.save(setup.layout, setup.own)
    if not file_status.exists(setup.contexts_file):
        assert options.token is not None
        ca_pem = authority.Identity.load(disk.DirectoryDisk(setup.layout.root)).ca_pem
        urls = [f"https://{member}:{limits.PORT_WS}" for member in setup.own.members]
        contexts.write_context(setup.contexts_file, "cluster", urls, ca_pem, options.token.text)


def _first_server(setup: Setup) -> bootstrap.FirstServerOptions:
    """The one-time secret is derived from the shared secret, so that it is not lost with the first member's volume."""
    secret = setup.own.read_secret()
    token_id = exchange.derive_key(secret, b"token id")[: tokens.ID_BYTES].hex()
    return bootstrap.FirstServerOptions(
        name=member_list.server_name(setup.own.own),
        address=setup.own.own,
        site=initial_document.SITE,
        master_domain=initial_document.DOMAIN,
        fqdn=f"{initial_document.DOMAIN}.{initial_document.TOP_LEVEL_DOMAIN}",
        etcd_port=ETCD_PORT,
        cluster_address=setup.own.cluster_address,
        token=tokens.Token(token_id, f"tca_{token_id}_{exchange.derive_key(secret, b'token').hex()}"),
    )


def _require_empty(layout: settings.ServerDirectoryLayout) -> None:
    """Delete the remains of an unfinished join, whose key the next join revokes. Raises `InUseError` if the directory
    has anything else, such as a server that has lost its certificate.
    """
    if file_status.exists(layout.root / _JOINING) and not file_status.exists(layout.ledger):
        for path in (layout.identity, layout.root / _JOINING):
            if file_status.exists(path):
                shutil.rmtree(path)
    staging.require_empty_directory(layout.root)


def _act(
    setup: Setup,
    action: decision.Create | decision.Join,
    token: str,
    options: bootstrap.FirstServerOptions,
    document: model.Document,
) -> None:
    if isinstance(action, decision.Join):
        setup.join(token, f"{action.member}:{limits.PORT_MIC}")
    else:
        created = bootstrap.initialise(setup.layout, options, document, clock.SystemClock(), clock.SystemRandom())
        setup.tell(f"created cluster {created.cluster} in {setup.layout.root}")


async def _ask_until_decided(setup: Setup) -> tuple[decision.Create | decision.Join, str]:
    """Be an empty member for one period, and return the decision with the join token, if there is one."""
    own, empty = setup.own, decision.Response(period=secrets.token_hex(16))
    machine, reason, reported_at = decision.EmptyMember(own.own, own.members), "", 0.0

    async def respond(_question: exchange.Question) -> decision.Response:
        return empty

    async with await exchange.listen() as listener, anyio.create_task_group() as tasks:
        tasks.start_soon(exchange.serve, listener, own, respond)
        while True:
            question = functools.partial(
                exchange.Question, own.own, members=own.members, has_lost_majority=reason == decision.LOST_MAJORITY
            )
            responses = await _ask_all(own.read_secret(), [question(other) for other in machine.others])
            action = machine.decide(responses)
            if not isinstance(action, decision.Wait):
                tasks.cancel_scope.cancel()
                break
            if action.reason != reason or anyio.current_time() > reported_at + REMINDER_S:
                reason, reported_at = action.reason, anyio.current_time()
                setup.tell(f"waiting with an empty volume: {reason}")
            await anyio.sleep(ROUND_S)
    assert not isinstance(action, decision.Wait)
    return action, responses[action.member].token if isinstance(action, decision.Join) else ""


async def _ask_all(secret: bytes, questions: list[exchange.Question]) -> dict[str, decision.Response]:
    responses = {}

    async def ask(question: exchange.Question) -> None:
        responses[question.receiver] = await exchange.ask(secret, question)

    async with anyio.create_task_group() as tasks:
        for question in questions:
            tasks.start_soon(ask, question)
    return responses
