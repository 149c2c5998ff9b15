"""Every verb of MIC x every identity: who is let in, who is refused, and that the refusal says why.

The table is written twice on purpose, here and in the product: a change of who may is a change of both, and a new verb
without a row fails.
"""

import msgspec
import pytest

from coordinator.auth import accounts
from coordinator.mic import dispatch, service
from coordinator.request import context, permissions
from tests.support import people_world
from tiercast.api import base, routes
from tiercast.api import people as api_people
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio

Verb = base.Verb
Rank = accounts.Rank
MASTER, BRANCH = people_world.MASTER, people_world.BRANCH


class Who(msgspec.Struct, frozen=True):
    """Least rank, whether of the master domain alone, whether it needs a scope that writes; None: any scope will do."""

    least: accounts.Rank
    master: bool
    writes: bool | None


V, O, A = Rank.VIEWER, Rank.OPERATOR, Rank.ADMINISTRATOR  # noqa: E741 the letters of a table
EXPECTED: dict[Verb, Who] = {
    Verb.UPLOAD: Who(O, True, True),
    Verb.VALIDATE: Who(O, True, False),
    Verb.PLAN: Who(O, True, False),
    Verb.APPLY: Who(A, True, True),
    Verb.ROLLBACK: Who(A, True, True),
    Verb.PREPARE: Who(A, True, True),
    Verb.WITHDRAW: Who(A, True, True),
    Verb.PREPARED: Who(V, True, False),
    Verb.SCHEMA: Who(V, True, False),
    Verb.BASIS: Who(V, True, False),
    Verb.MIGRATION: Who(V, True, False),
    Verb.MIGRATE: Who(A, True, True),
    Verb.APPLICATIONS: Who(V, True, False),
    Verb.STAGES: Who(V, True, False),
    Verb.STEER: Who(A, True, True),
    Verb.CONFIRM: Who(A, True, True),
    Verb.HOLDS: Who(V, True, False),
    Verb.MAINTAIN: Who(O, True, True),
    Verb.END_MAINTENANCE: Who(O, True, True),
    Verb.FREEZE: Who(A, True, True),
    Verb.THAW: Who(A, True, True),
    Verb.ARTIFACTS: Who(V, True, False),
    Verb.ARTIFACT_STATUS: Who(V, True, False),
    Verb.ARTIFACT_UPLOAD: Who(O, True, True),
    Verb.ARTIFACT_PUT: Who(O, True, True),
    Verb.ARTIFACT_DOWNLOAD: Who(O, True, False),
    Verb.ARTIFACT_REMOVE: Who(A, True, True),
    Verb.NOTIFY_TEST: Who(A, True, True),
    Verb.UPGRADE: Who(A, True, True),
    Verb.UPGRADE_STATUS: Who(V, True, False),
    Verb.UPGRADE_RELEASE: Who(A, True, True),
    Verb.DOWNGRADE: Who(A, True, False),
    Verb.DRAFTS: Who(V, True, False),
    Verb.ROLLOUT: Who(V, True, False),
    Verb.TRACE: Who(V, True, False),
    Verb.STATUS: Who(V, False, False),
    Verb.DESCRIBE: Who(V, False, False),
    Verb.HISTORY: Who(V, True, False),
    Verb.SHOW: Who(V, True, False),
    Verb.SERVERS: Who(V, False, False),
    Verb.NODES: Who(V, False, False),
    Verb.ROLES: Who(V, False, False),
    Verb.ROLE: Who(V, False, False),
    Verb.LOG: Who(O, True, False),
    Verb.RESTART: Who(O, True, True),
    Verb.SERVICES: Who(V, False, False),
    Verb.JOBS: Who(V, False, False),
    Verb.JOB_HISTORY: Who(V, False, False),
    Verb.JOB_START: Who(O, True, True),
    Verb.JOB_CANCEL: Who(O, True, True),
    Verb.JOB_RESULTS: Who(O, True, False),
    Verb.BUNDLE: Who(A, True, True),
    Verb.RECEIPT: Who(O, True, True),
    Verb.SWITCHOVER: Who(O, True, True),
    Verb.DIFF: Who(O, True, False),
    Verb.EVENTS: Who(V, True, False),
    Verb.PAST_EVENTS: Who(V, True, False),
    Verb.STATE: Who(V, True, False),
    Verb.METRICS: Who(V, True, False),
    Verb.KV_GET: Who(V, False, None),
    Verb.KV_BROWSE: Who(V, False, None),
    Verb.KV_CHECK: Who(V, False, None),
    Verb.KV_SCHEMAS: Who(V, False, None),
    Verb.KV_SITES: Who(V, False, None),
    Verb.KV_STAGED: Who(V, False, None),
    Verb.KV_PLAN_STAGES: Who(V, False, None),
    Verb.KV_STAGE: Who(O, False, True),
    Verb.KV_ABORT: Who(O, False, True),
    Verb.KV_ACK: Who(V, False, None),
    Verb.KV_READERS: Who(V, False, None),
    Verb.KV_KEPT: Who(V, False, None),
    Verb.KV_SEARCH: Who(V, False, None),
    Verb.STORE: Who(V, True, False),
    Verb.KV_WATCH: Who(V, False, None),
    Verb.KV_DELIVERY: Who(V, True, False),
    Verb.KV_ENDPOINTS: Who(V, False, None),
    Verb.KV_USAGE: Who(V, False, False),
    Verb.KV_HISTORY: Who(V, False, None),
    Verb.KV_PAST: Who(V, False, None),
    Verb.KV_DROP_HISTORY: Who(A, True, True),
    Verb.KV_PURGE_HISTORY: Who(O, False, True),
    Verb.KV_PURGE: Who(O, False, True),
    Verb.KV_LEASES: Who(V, False, False),
    Verb.KV_PUT: Who(O, False, True),
    Verb.KV_DELETE: Who(O, False, True),
    Verb.KV_TXN: Who(O, False, True),
    Verb.KV_GRANT: Who(O, False, True),
    Verb.KV_KEEPALIVE: Who(O, False, True),
    Verb.KV_TAKE: Who(O, False, True),
    Verb.KV_REVOKE: Who(O, False, True),
    Verb.ENROLL: Who(A, True, True),
    Verb.LINE_CREATE: Who(A, True, True),
    Verb.LINES: Who(O, True, False),
    Verb.LINE_REVOKE: Who(A, True, True),
    Verb.ACCEPT: Who(A, True, True),
    Verb.EXPEL: Who(A, True, True),
    Verb.WHOAMI: Who(V, False, None),
    Verb.CLAIM: Who(A, True, True),
    Verb.LOGOUT: Who(V, False, None),
    Verb.PEOPLE: Who(V, False, False),
    Verb.PERSON_ADD: Who(A, False, True),
    Verb.PERSON_REMOVE: Who(A, False, True),
    Verb.PERSON_ROLE: Who(A, False, True),
    Verb.PERSON_PASSWORD: Who(V, False, True),
    Verb.TOKENS: Who(A, False, False),
    Verb.TOKEN_CREATE: Who(A, False, True),
    Verb.TOKEN_RENEW: Who(V, False, None),
    Verb.TOKEN_EXTEND: Who(A, False, True),
    Verb.TOKEN_REVOKE: Who(A, False, True),
    Verb.SSO_SHOW: Who(A, True, False),
    Verb.SSO_CONFIGURE: Who(A, True, True),
    Verb.SSO_DISABLE: Who(A, True, True),
    Verb.SSO_MAP: Who(A, True, True),
    Verb.SSO_UNMAP: Who(A, True, True),
    Verb.SSO_REVOKE: Who(A, True, True),
    Verb.POD_SHOW: Who(A, True, False),
    Verb.POD_CONFIGURE: Who(A, True, True),
    Verb.POD_DISABLE: Who(A, True, True),
    Verb.POD_ALLOW: Who(A, True, True),
    Verb.POD_REMOVE: Who(A, True, True),
    Verb.DOMAINS: Who(V, False, False),
    Verb.ATTACH: Who(A, False, True),
    Verb.DETACH: Who(A, False, True),
    Verb.DOMAIN_EXPORT: Who(A, False, True),
    Verb.DOMAIN_IMPORT: Who(A, False, True),
    Verb.SECRETS: Who(V, True, False),
    Verb.SECRET_STATUS: Who(V, True, False),
    Verb.SECRET_PUT: Who(O, True, True),
    Verb.SECRET_ROTATE: Who(O, True, True),
    Verb.SECRET_APPLY: Who(O, True, True),
    Verb.SECRET_REMOVE: Who(O, True, True),
    Verb.SECRET_REVEAL: Who(A, True, True),
    Verb.REVEAL_FOLDER: Who(A, True, False),
    Verb.ADOPT: Who(A, True, True),
    Verb.OVERWRITE: Who(A, True, True),
    Verb.BACKUP_BEGIN: Who(A, True, True),
    Verb.BACKUP_READ: Who(A, True, True),
    Verb.BACKUP_FINISH: Who(A, True, True),
    Verb.EXEC_TARGETS: Who(A, True, False),
    Verb.EXEC_START: Who(A, True, True),
    Verb.EXEC_OPEN: Who(A, True, True),
    Verb.EXEC_READ: Who(A, True, True),
    Verb.EXEC_PUT: Who(A, True, True),
    Verb.EXEC_CONNECT: Who(A, True, True),
    Verb.EXEC_SEND: Who(A, True, True),
    Verb.EXEC_INPUT: Who(A, True, True),
    Verb.AUDIT: Who(A, True, False),
}
FOR_ANYONE = {Verb.LOGIN, Verb.SSO_OFFER, Verb.SSO_START, Verb.SSO_FINISH, Verb.POD_LOGIN}
SCOPES = {
    "cfg": "cfg",
    "cfg-read": "cfg:r",
    "people": "people:administrator",
    "people-read": "people:r",
    "keys": "kv:/app/:rw",
    "secrets": "secrets:db/:rw",
    "audit": "audit:r",
    "backup": "backup",
    "backup-read": "backup:r",
    "exec": "exec",
    "exec-read": "exec:r",
}


def test_every_verb_has_a_row() -> None:
    assert EXPECTED.keys() | FOR_ANYONE == set(Verb)
    assert {verb for verb, row in routes.BY_VERB.items() if permissions.minimum_rank(row) is None} == FOR_ANYONE


async def world_with(rank: accounts.Rank, domain: str) -> tuple[people_world.World, service.Mic, str]:
    """And the token of such a person."""
    world = people_world.World()
    served, _ = await world.begun()
    await world.add(served, "eve", rank.label, domain=domain)
    return world, served, await world.new_token(served, "eve", domain)


async def _let_in(_at: context.RequestContext, _caller: context.Caller, _body: bytes) -> msgspec.Struct:
    return api_people.Done("let in")


async def refused(world: people_world.World, served: service.Mic, token: str) -> dict[Verb, str]:
    """Verbs whose hand is never reached, with the code."""
    found: dict[Verb, str] = {}
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(dispatch, "VERBS", dict.fromkeys(Verb, _let_in))
        for verb in EXPECTED:
            code, answer = await world.ask(served, verb, token=token)
            if code:
                found[verb] = code
                assert answer["detail"]
    return found


@pytest.mark.parametrize("domain", [MASTER, BRANCH])
@pytest.mark.parametrize("rank", list(Rank))
async def test_rank_and_domain_decide(rank: accounts.Rank, domain: str) -> None:
    world, served, token = await world_with(rank, domain)
    expected = {
        verb: "not_allowed" for verb, row in EXPECTED.items() if rank < row.least or (row.master and domain != MASTER)
    }
    assert await refused(world, served, token) == expected


@pytest.mark.parametrize("scope", SCOPES.values(), ids=SCOPES)
async def test_a_narrower_token_of_an_administrator_reaches_what_its_scope_names(scope: str) -> None:
    world = people_world.World()
    served, _ = await world.begun()
    await world.add(served, "eve", "administrator")
    token = await world.new_token(served, "eve", scopes=(scope,))
    area, reads = scope.partition(":")[0], scope.endswith(":r")
    expected = {
        verb: "not_allowed"
        for verb, row in EXPECTED.items()
        if row.writes is not None and (permissions.area(verb) != area or (row.writes and reads))
    }
    assert await refused(world, served, token) == expected


@pytest.mark.parametrize("rank", list(Rank))
async def test_a_token_of_a_lesser_rank_than_its_person_has_that_rank(rank: accounts.Rank) -> None:
    world = people_world.World()
    served, _ = await world.begun()
    await world.add(served, "eve", "administrator")
    token = await world.new_token(served, "eve", role=rank.label)
    expected = {verb: "not_allowed" for verb, row in EXPECTED.items() if rank < row.least}
    assert await refused(world, served, token) == expected


@pytest.mark.parametrize("rank", [O, A])
async def test_the_backup_scope_allows_backups_until_the_account_is_demoted(rank: accounts.Rank) -> None:
    world, served, _ = await world_with(rank, MASTER)
    token = await world.new_token(served, "eve", scopes=("backup",))
    verbs = {Verb.BACKUP_BEGIN, Verb.BACKUP_READ, Verb.BACKUP_FINISH}
    assert verbs.isdisjoint(await refused(world, served, token))
    code, _ = await world.ask(served, Verb.PERSON_ROLE, api_people.SetRole(name="eve", role="viewer"))
    assert code == ""
    assert verbs <= (await refused(world, served, token)).keys()


async def test_an_expired_a_revoked_a_foreign_and_a_removed_ones_token_open_nothing() -> None:
    world, served, token = await world_with(A, MASTER)
    other, other_served, foreign = await world_with(A, MASTER)
    assert await refused(world, served, foreign + "0") == dict.fromkeys(EXPECTED, "unauthenticated")
    short = await world.new_token(served, "eve", ttl_s=60.0)
    revoked = await world.new_token(served, "eve")
    await world.ask(served, Verb.TOKEN_REVOKE, api_people.RevokeToken(revoked.split("_")[1]))
    world.clock.now += 61.0
    await other.add(other_served, "ada", "administrator")
    await other.ask(other_served, Verb.PERSON_REMOVE, api_people.RemovePerson("eve"))
    for where, what, opens in (
        (world, served, short),
        (world, served, revoked),
        (other, other_served, foreign),
    ):
        assert await refused(where, what, opens) == dict.fromkeys(EXPECTED, "unauthenticated")
    assert (await world.who(served, token))["name"] == "eve"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "nonsense",
        "tca_",
        "tca_" + "0" * 12 + "_" + "0" * 64,
        "tca_\u0660" * 3,
        "x" * 10_000,
        "\ud800",
        "\x00",
    ],
)
async def test_an_unauthenticated_client_can_open_no_stream(text: str) -> None:
    world = people_world.World()
    served, _ = await world.begun()
    if text == "\ud800":
        call = msgspec.msgpack.encode(base.Call("", "10.9.9.9", "q", b"{}")).replace(b"\xa0", b"\xa3\xed\xa0\x80", 1)
        assert (await served.handle_request(Verb.STATUS, messages.ChildKind.WS, call))[0] == "protocol"
        return
    assert await refused(world, served, text) == dict.fromkeys(EXPECTED, "unauthenticated")


async def test_people_of_a_domain_that_left_the_document_are_nobody_until_it_is_back() -> None:
    world, served, token = await world_with(A, BRANCH)
    document = people_world.without_branch()
    overridden = msgspec.structs.replace(document, overrides={"D11": people_world.override()})
    code, answer = await world.apply(served, overridden)
    assert code == "", answer
    assert await refused(world, served, token) == dict.fromkeys(EXPECTED, "unauthenticated")
    assert (await world.login(served, "eve", BRANCH))[0] == "unauthenticated"
