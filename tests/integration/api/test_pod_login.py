"""The login of pods, between a coordinator in this process and a stand-in for the Kubernetes API."""

import msgspec
import pytest
from joserfc import jwk, jwt

from coordinator.accounts.pods import upkeep
from coordinator.auth import pods as stored
from coordinator.runtime.cluster import member_list
from coordinator.state import audit_log, keys, records
from tests.support import kubernetes_api, people_world
from tiercast import errors
from tiercast.api import base, kv, people, pods
from tiercast.common import limits

pytestmark = [pytest.mark.integration, pytest.mark.anyio]

Verb = base.Verb
WEB = "pod:shop/web"


class System(people_world.World):
    def __init__(self, api, access=None):
        super().__init__()
        self.api, self.access, api.wall = api, access, self.clock.wall

    @property
    def means(self):
        return msgspec.structs.replace(super().means, chart_access=self.access)

    async def ok(self, verb, request=None, **how):
        code, answer = await self.ask(self.mic, verb, request, **how)
        assert code == "", answer
        return answer

    async def code(self, verb, request=None, **how):
        return (await self.ask(self.mic, verb, request, **how))[0]

    async def log_in(self, proof=None, **claims):
        return await self.ask(self.mic, Verb.POD_LOGIN, pods.Login(proof or self.api.token(**claims)), token="")

    async def session(self, **claims):
        code, answer = await self.log_in(**claims)
        assert code == "", answer
        return answer["token"]

    async def rights(self, token):
        code, answer = await self.ask(self.mic, Verb.WHOAMI, token=token)
        return code or (answer["role"], answer["scopes"])

    async def last_audit_entry(self):
        return (await self.ok(Verb.AUDIT, people.ListAudit(limit=1)))["entries"][0]

    async def follow(self):
        await upkeep.reconcile(self.mic.ctx)
        return (await self.ok(Verb.POD_SHOW))["warnings"]

    async def fail_over(self):
        self.clock.now += 60
        self.mic, _ = await self.open()


@pytest.fixture
def api():
    with kubernetes_api.running() as running:
        yield running


@pytest.fixture
async def system(api):
    """A system outside Kubernetes, which an administrator has configured."""
    result = System(api)
    result.mic, _ = await result.begun()
    await result.ok(Verb.POD_CONFIGURE, pods.Configure(issuer=api.issuer, ca_pem=api.ca_pem))
    await result.ok(Verb.POD_ALLOW, pods.Allow("shop/web", ("kv:shop/:r",)))
    return result


@pytest.fixture
async def charted(api, tmp_path):
    """A system that the chart has installed, before its first pass."""
    result = System(api, api.chart_access(tmp_path))
    result.mic, _ = await result.begun()
    api.set_values({"shop/web": ["kv:shop/:r"]})
    return result


async def test_a_pod_gets_only_the_scopes_of_its_service_account(system):
    token = await system.session()
    entry = await system.last_audit_entry()
    assert (entry["who"], entry["verb"], entry["digest"]) == (WEB, Verb.POD_LOGIN, "")
    assert "pod web-1" in entry["detail"]
    record = records.AUDIT_ENTRY.decode((await system.store.scan(keys.AUDIT)).items[-1].value)
    assert audit_log.kind_of(record) is audit_log.Kind.COMMAND, "pods do not displace the record of changes"
    assert await system.rights(token) == ("viewer", ["kv:/kv/shop/:r"])
    assert await system.code(Verb.KV_GET, kv.Range(key="shop/", prefix=True), token=token) == ""
    assert await system.code(Verb.KV_GET, kv.Range(key="bank/", prefix=True), token=token) == "not_allowed"
    assert await system.code(Verb.KV_PUT, kv.Put(key="shop/colour", value="red"), token=token) == "not_allowed"
    everything = b"".join(item.value for item in (await system.store.scan(b"/")).items)
    assert token.split("_")[2].encode() not in everything


@pytest.mark.parametrize(
    ("claims", "code", "who", "words"),
    [
        ({"aud": ["https://kubernetes.default.svc"]}, "unauthenticated", WEB, "audience"),
        ({"aud": "tiercast-2"}, "unauthenticated", WEB, "audience"),
        ({"aud": None}, "unauthenticated", WEB, "audience"),
        ({"iss": "https://other.example"}, "unauthenticated", WEB, "issuer"),
        ({"exp": None}, "unauthenticated", WEB, "expired"),
        ({"exp": "never"}, "unauthenticated", WEB, "expired"),
        ({"nbf": 4e9}, "unauthenticated", WEB, "not valid yet"),
        ({"service_account": "bank/web"}, "not_allowed", "pod:bank/web", "no scopes"),
        ({"service_account": "shop/default"}, "not_allowed", "pod:shop/default", "no scopes"),
        ({"sub": "shop:web"}, "unauthenticated", "", "no service account"),
    ],
)
async def test_a_wrong_token_is_denied_and_audited(system, claims, code, who, words):
    assert (await system.log_in(**claims))[0] == code
    entry = await system.last_audit_entry()
    assert (entry["who"], entry["verb"], entry["outcome"]) == (who, Verb.POD_LOGIN, code)
    assert words in entry["detail"]
    assert await stored.sessions(system.store) == ()


async def test_a_token_is_denied_and_audited_from_the_second_of_its_end(system):
    proof = system.api.token()
    system.clock.ahead = 599
    assert (await system.log_in(proof))[0] == ""
    system.clock.ahead = 600
    assert (await system.log_in(proof))[0] == "unauthenticated"
    assert (await system.last_audit_entry())["detail"] == "the service account token has expired"


async def test_a_token_without_the_signature_of_the_cluster_is_denied(system):
    claims, kid = jwt.decode(system.api.token(), system.api.key).claims, system.api.key.kid
    for proof in (
        jwt.encode({"alg": "ES256", "kid": kid}, claims, jwk.ECKey.generate_key()),
        jwt.encode({"alg": "HS256", "kid": kid}, claims, jwk.OctKey.generate_key()),
        system.api.token().rpartition(".")[0] + ".",
        "no token",
    ):
        system.clock.now += 1
        assert (await system.log_in(proof))[0] == "unauthenticated"
        entry = await system.last_audit_entry()
        assert (entry["who"], entry["verb"]) == ("", Verb.POD_LOGIN)
    assert await system.rights(system.api.token()) == "unauthenticated", "the token itself opens nothing"


async def test_each_pod_has_one_session_which_a_login_extends_and_nothing_else_does(system):
    first, other = await system.session(), await system.session(pod="web-2")
    system.clock.ahead = limits.POD_SESSION_S - 1
    assert await system.session() == first != other
    assert await system.rights(other) != "unauthenticated"
    system.clock.ahead += 1
    assert await system.rights(other) == "unauthenticated"
    assert await system.rights(first) != "unauthenticated"
    await system.session(pod="web-3")
    assert {one.note for one in await stored.sessions(system.store)} == {"pod web-1", "pod web-3"}


async def test_a_revoked_session_stays_revoked_after_the_next_login(system):
    revoked = await system.session()
    await system.ok(Verb.TOKEN_REVOKE, people.RevokeToken(revoked.split("_")[1]))
    system.clock.ahead = 1
    assert await system.session() != revoked
    assert await system.rights(revoked) == "unauthenticated"


async def test_many_short_pods_displace_only_their_own_sessions(system, monkeypatch):
    monkeypatch.setattr(limits, "POD_SESSIONS", 3)
    await system.ok(Verb.POD_ALLOW, pods.Allow("shop/job", ("kv:shop/:r",)))
    await system.session()
    for number in range(4):
        system.clock.ahead += 1
        await system.session(service_account="shop/job", pod=f"job-{number}")
    assert {one.note for one in await stored.sessions(system.store)} == {"pod web-1", "pod job-2", "pod job-3"}


async def test_a_change_of_the_scopes_or_of_the_audience_applies_to_running_pods(system):
    token = await system.session()
    await system.ok(Verb.POD_ALLOW, pods.Allow("shop/web", ("kv:shop/:rw",)))
    assert await system.rights(token) == ("operator", ["kv:/kv/shop/:rw"])
    await system.ok(
        Verb.POD_CONFIGURE, pods.Configure(issuer=system.api.issuer, ca_pem=system.api.ca_pem, audience="b")
    )
    assert await system.rights(token) == "unauthenticated"
    token = await system.session(aud=["b"])
    await system.ok(Verb.POD_REMOVE, pods.Remove("shop/web"))
    assert await system.rights(token) == "unauthenticated"
    await system.ok(Verb.POD_DISABLE, pods.Disable())
    assert (await system.log_in())[0] == "not_found"


async def test_an_administrator_cannot_give_a_pod_invalid_scopes_or_wider_ones_than_their_own(system):
    for name, scopes in (("web", ("kv",)), ("shop/web", ()), ("shop/web", ("kv:ro",)), ("shop/*", ("kv",))):
        assert await system.code(Verb.POD_ALLOW, pods.Allow(name, scopes)) == "usage"
    await system.add(system.mic, "eve", "administrator")
    limited = await system.new_token(system.mic, "eve", scopes=("people:administrator",))
    assert await system.code(Verb.POD_ALLOW, pods.Allow("shop/web", ("backup",)), token=limited) == "not_allowed"
    request = pods.Configure(issuer=system.api.issuer, ca_pem=system.api.ca_pem)
    assert await system.code(Verb.POD_CONFIGURE, request, token=limited) == "not_allowed"
    assert await system.code(Verb.POD_CONFIGURE, pods.Configure(issuer=system.api.issuer)) == "protocol", "untrusted"


async def test_a_new_signing_key_is_read_after_its_first_token_and_a_withdrawn_one_is_dropped(system):
    await system.follow()
    old = system.api.token()
    system.api.rotate_key()
    assert (await system.log_in())[0] == "unauthenticated"
    assert await system.follow() == []
    assert [(await system.log_in(proof))[0] for proof in (system.api.token(), old)] == ["", "unauthenticated"]


async def test_the_values_of_the_chart_give_and_take_scopes_and_its_clients_get_the_ca(charted):
    assert (await charted.log_in())[0] == "busy"
    assert await charted.follow() == []
    assert charted.api.config_maps[kubernetes_api.CLIENT]["TIERCAST_CA"] == charted.authority.ca_pem.decode()
    web = await charted.session()
    await charted.ok(Verb.POD_ALLOW, pods.Allow("shop/web", ("reveal:shop/",)))
    assert await charted.rights(web) == ("viewer", ["kv:/kv/shop/:r", "reveal:shop/"])
    await charted.ok(Verb.POD_REMOVE, pods.Remove("shop/web"))
    assert await charted.code(Verb.POD_REMOVE, pods.Remove("shop/web")) == "refused"
    assert await charted.code(Verb.POD_DISABLE, pods.Disable()) == "refused"

    charted.api.set_values(
        {"bank/web": ["kv:bank/:r", "kv:ro"], "bank/idle": []}, ["bank/missing", kubernetes_api.CLIENT]
    )
    ignored, unpublished = await charted.follow()
    assert ("'kv:ro'" in ignored, "bank/configmaps/missing" in unpublished) == (True, True)
    assert (await charted.last_audit_entry())["who"] == upkeep.CHART
    assert await charted.rights(web) == "unauthenticated"
    assert await charted.rights(await charted.session(service_account="bank/web")) == ("viewer", ["kv:/kv/bank/:r"])
    assert (await charted.log_in(service_account="bank/idle"))[0] == "not_allowed"


async def test_pods_keep_working_while_the_kubernetes_api_is_away_even_after_a_failover(charted):
    await charted.follow()
    running, unused = await charted.session(), charted.api.token(pod="web-2")
    charted.api.is_away = True
    await charted.fail_over()
    assert len(await charted.follow()) == 1
    assert (await charted.log_in(unused))[0] == ""
    assert await charted.session() == running
    charted.clock.ahead = limits.POD_SESSION_S - 3600
    assert await charted.rights(running) == ("viewer", ["kv:/kv/shop/:r"])
    charted.api.is_away = False
    assert await charted.follow() == []


def test_a_member_finds_the_kubernetes_api_only_in_a_pod(tmp_path):
    members = member_list.parse("a,b,c", "a", tmp_path)
    for host, url in (("10.0.0.1", "https://10.0.0.1:443"), ("fd00::1", "https://[fd00::1]:443")):
        environment = {"KUBERNETES_SERVICE_HOST": host, "KUBERNETES_SERVICE_PORT": "443"}
        assert member_list.with_chart(members, "shop/settings", environment).chart_access.url == url
    with pytest.raises(errors.UsageError):
        member_list.with_chart(members, "shop/settings", {})
