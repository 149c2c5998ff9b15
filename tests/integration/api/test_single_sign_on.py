"""Single sign-on between a coordinator in this process and an OpenID provider on the loopback interface."""

import contextlib
import socket
import threading
import time

import anyio
import anyio.abc
import anyio.to_thread
import msgspec
import pytest
from anyio.streams import buffered
from joserfc import jwk, jwt, util
from playwright.async_api import expect

from coordinator.accounts.sso import id_tokens
from coordinator.auth import accounts, requesters
from tests.support import browser, granted_teams, identity_provider, people_world, simulated_chain, two_teams
from tiercast.api import base, kv, people, secrets, sso
from tiercast.common import limits
from tiercast_core.propagation.protocol import messages

pytestmark = [
    pytest.mark.integration,
    pytest.mark.anyio,
    pytest.mark.filterwarnings(identity_provider.WARNINGS),
]

Verb = base.Verb
ORIGIN = "https://tiercast.example.com:8443"
ADA = "sso:ada@example.com"


class System:
    """A coordinator that maps the group `platform` to the role administrator."""

    def __init__(self, provider):
        self.provider = provider
        self.world = people_world.World(now=time.time() - 1_700_000_000.0)
        clock = self.world.clock
        clock.wall = lambda: time.time() + clock.ahead  # the provider uses the real time

    async def begin(self):
        self.mic, _ = await self.world.begun()
        await self.register(ORIGIN)
        await self.ok(Verb.SSO_MAP, sso.MapGroup(group="platform", role="administrator"))

    async def register(self, origin, method="client_secret_basic"):
        client_id, self.secret = self.provider.register(origin + sso.CALLBACK, method=method)
        await self.ok(Verb.SECRET_PUT, secrets.Put(name="sso/client", value=f"{self.secret}\r\n".encode()))
        settings = sso.Configure(
            issuer=self.provider.issuer,
            client_id=client_id,
            secret_name="" if method == "none" else "sso/client",
            ca_pem=self.provider.ca_pem,
            web_urls=(origin,),
        )
        await self.ok(Verb.SSO_CONFIGURE, settings)

    async def ask(self, verb, request=None, **how):
        return await self.world.ask(self.mic, verb, request, **how)

    async def ok(self, verb, request=None, **how):
        code, answer = await self.ask(verb, request, **how)
        assert code == "", answer
        return answer

    async def redirected(self, subject="ada", **form):
        """The request that finishes a login, after the user has logged in at the provider."""
        started = await self.ok(Verb.SSO_START, sso.Start(ORIGIN), token="")
        address = self.provider.authorize(started["url"], subject, **form)
        return sso.Finish(ticket=started["ticket"], query=address.partition("?")[2])

    async def finish(self, request):
        return await self.ask(Verb.SSO_FINISH, request, token="")

    async def login(self, subject="ada"):
        return await self.finish(await self.redirected(subject))

    async def token(self, subject="ada"):
        code, answer = await self.login(subject)
        assert code == "", answer
        return answer["token"]

    async def who(self, token):
        return await self.world.who(self.mic, token)

    async def last_audit_entry(self):
        return (await self.ok(Verb.AUDIT, people.ListAudit(limit=1)))["entries"][0]

    async def rejects(self, request, words):
        code, answer = await self.finish(request)
        assert (code, words in answer["detail"]) == ("unauthenticated", True), answer
        assert await accounts.sso_sessions(self.world.store) == ()


@pytest.fixture(scope="module")
def running_provider():
    with identity_provider.running() as provider:
        provider.add_user("ada", email="ada@example.com", groups=["everyone", "platform"])
        provider.add_user("bea", email="bea@example.com", groups=["everyone", "north", "central"])
        yield provider


@pytest.fixture
async def system(running_provider):
    running_provider.reset()
    result = System(running_provider)
    await result.begin()
    return result


async def test_a_member_of_a_mapped_group_logs_in_and_the_audit_log_names_them(system):
    request = await system.redirected()
    code, issued = await system.finish(request)
    assert (code, issued["name"], issued["role"]) == ("", ADA, "administrator")
    entry = await system.last_audit_entry()
    assert (entry["who"], entry["verb"], entry["digest"]) == (ADA, "people.sso-login", "")
    await system.ok(Verb.PERSON_ADD, people.AddPerson(name="ci"), token=issued["token"])
    assert (await system.last_audit_entry())["who"] == ADA
    assert (await system.finish(request))[0] == "unauthenticated", "a code works only once"

    settings = msgspec.json.encode(await system.ok(Verb.SSO_SHOW))
    stored = b"".join(item.value for item in (await system.world.store.scan(b"/")).items)
    for secret in (system.secret, issued["token"]):
        assert secret.encode() not in stored + settings
    assert (await system.ask(Verb.SECRET_REMOVE, secrets.Remove(name="sso/client")))[0] == "refused"


async def test_a_member_of_a_group_with_the_scope_deploy_applies_only_that_application(running_provider):
    running_provider.reset()
    system, teams = System(running_provider), granted_teams.Teams()
    await teams.open(granted_teams.source())
    teams.world.clock.wall = time.time  # the provider uses the real time
    system.world, system.mic = teams.world, teams.mic
    await system.register(ORIGIN)
    await system.ok(Verb.SSO_MAP, sso.MapGroup(group="north", role="viewer", scopes=("deploy:signs",)))
    teams.token = await system.token("bea")

    def apply(name, version):
        return base.Apply(source=two_teams.files(granted_teams.section(version, name=name)), application=name)

    await teams.succeed(Verb.APPLY, apply("signs", "2"))
    await teams.refuse(Verb.APPLY, apply("shop", "2"))
    assert (teams.versions("shop"), teams.versions("signs")) == ("1 1", "2 2")
    assert teams.ctx.state.records[teams.ctx.state.version.revision].author == "sso:bea@example.com"
    await system.ok(Verb.SSO_MAP, sso.MapGroup(group="north", role="viewer"))
    assert (await teams.send(Verb.APPLY, apply("signs", "3")))[0] in {"unauthenticated", "not_allowed"}


async def test_an_id_token_with_a_wrong_claim_is_rejected(system):
    now = int(system.world.clock.wall())
    for claims, words in (
        ({"iss": "https://login.example.net"}, "another issuer"),
        ({"aud": "another-client"}, "another client"),
        ({"azp": "another-client"}, "another client"),
        ({"nonce": "another-nonce"}, "another login"),
        ({"nonce": None}, "nonce"),
        ({"exp": now - id_tokens.CLOCK_SKEW_S}, "expired"),
        ({"exp": None}, "exp"),
        ({"nbf": now + 3600}, "not valid yet"),
        ({"email_verified": False}, "not verified"),
        ({"email": "ada@example.com\nroot"}, "single line"),
        ({"sub": "bea", "groups": None}, "different users"),
    ):
        system.provider.claims = claims
        await system.rejects(await system.redirected(), words)


async def test_an_address_that_only_the_user_information_marks_as_unverified_is_rejected(system):
    system.provider.add_user("new", email="new@example.com", email_verified=False, groups=["platform"])
    system.provider.claims = {"email_verified": None}
    await system.rejects(await system.redirected("new"), "not verified")


async def test_the_error_for_too_many_groups_does_not_suggest_joining_another(system):
    system.provider.add_user("many", email="many@example.com")
    system.provider.claims = {"_claim_names": {"groups": "src1"}}
    code, answer = await system.login("many")
    assert (code, "assigned to the application" in answer["hint"]) == ("not_allowed", True)


async def test_a_queued_run_ends_with_a_revoked_session_or_an_unmapped_group_but_not_by_expiry(system):
    store, wall = system.world.store, system.world.clock.wall()
    person = await accounts.authenticate(store, await system.token(), wall)
    requester = await requesters.from_person(store, person, wall)
    assert (await requesters.current_rights(store, requester, person.expires)).rank == person.rank
    await system.ok(Verb.SSO_REVOKE, sso.Revoke(everyone=True))
    assert await requesters.current_rights(store, requester, wall) is None
    for group in requester.groups:
        await system.ok(Verb.SSO_UNMAP, sso.UnmapGroup(group=group))
    assert await requesters.current_rights(store, requester, person.expires) is None


async def test_a_rotated_key_works_at_once_and_other_signatures_are_rejected(system):
    withdrawn = system.provider.signer()
    system.provider.rotate_key()
    shared_secret = jwk.OctKey.import_key(system.secret)

    def unsigned(claims):
        return f"{util.json_b64encode({'alg': 'none'}).decode()}.{util.json_b64encode(claims).decode()}."

    for sign, words in (
        (withdrawn, "not signed with a key"),
        (unsigned, "not signed with a"),
        (lambda claims: jwt.encode({"alg": "HS256"}, claims, shared_secret), "not signed with a"),
        (lambda _claims: "nonsense", "malformed"),
    ):
        system.provider.sign = sign
        await system.rejects(await system.redirected(), words)
    system.provider.sign = None
    assert (await system.login())[0] == ""


async def test_only_the_client_that_started_a_login_can_finish_it_and_only_in_time(system):
    mine, theirs = await system.redirected(), await system.redirected()
    changed = msgspec.structs.replace
    await system.rejects(changed(mine, query=theirs.query), "another login")
    state, code = (identity_provider.parameters(f"?{one.query}") for one in (mine, theirs))
    await system.rejects(changed(mine, query=f"state={state['state']}&code={code['code']}"), "authorization code")
    await system.rejects(changed(mine, query=f"{mine.query}&iss=https://login.example.net"), "another identity")
    for ticket in ("", "é", mine.ticket[::-1]):
        await system.rejects(changed(mine, ticket=ticket), "unknown")
    assert (await system.ask(Verb.SSO_START, sso.Start("https://other.example.com"), token=""))[0] == "refused"
    await system.rejects(changed(mine, query=f"state={state['state']}&error=access_denied"), "access_denied")
    system.world.clock.ahead += limits.SSO_LOGIN_S
    await system.rejects(mine, "minutes ago")


async def test_a_user_without_a_mapped_group_is_denied_by_name(system):
    code, problem = await system.login("bea")
    assert (code, "'north'" in problem["detail"], "platform" in problem["detail"]) == (
        "not_allowed",
        True,
        False,
    )
    entry = await system.last_audit_entry()
    assert (entry["who"], entry["outcome"]) == ("sso:bea@example.com", "not_allowed")


async def test_claims_may_be_nested_or_come_from_the_userinfo_endpoint(system):
    system.provider.claims = {"email": None, "groups": None}
    assert (await system.who(await system.token()))["name"] == ADA
    await system.ok(Verb.SSO_CONFIGURE, sso.Configure(groups_claim="realm_access.roles"))
    system.provider.claims = {"realm_access": {"roles": "platform"}}
    assert (await system.who(await system.token("bea")))["role"] == "administrator"


async def test_each_client_authentication_method_works_and_a_wrong_secret_is_not_shown(system):
    await system.ok(Verb.SECRET_PUT, secrets.Put(name="sso/client", value=b"mistyped-value"))
    code, problem = await system.login()
    assert (code, "client secret" in problem["detail"]) == ("unauthenticated", True)
    assert "mistyped-value" not in str(problem)
    for method in ("client_secret_post", "none"):
        system.provider.metadata = {"token_endpoint_auth_methods_supported": [method]}
        await system.register(ORIGIN, method)
        assert (await system.login())[0] == ""


async def test_a_provider_identity_never_becomes_the_local_account_of_the_same_name(system):
    await system.world.add(system.mic, "bea", "administrator")
    local = await system.world.new_token(system.mic, "bea")
    await system.ok(Verb.SSO_CONFIGURE, sso.Configure(username_claim="sub"))
    await system.ok(Verb.SSO_MAP, sso.MapGroup(group="everyone", role="viewer"))
    token = await system.token("bea")
    for name, expected in (("", "not_found"), ("bea", "not_allowed")):
        request = people.SetPassword(name=name, password=people_world.OTHER_WORDS)
        assert (await system.ask(Verb.PERSON_PASSWORD, request, token=token))[0] == expected
    await system.ok(Verb.PERSON_ROLE, people.SetRole(name="bea", role="operator"))
    assert [(await system.who(token))[field] for field in ("name", "role")] == ["sso:bea", "viewer"]
    await system.ok(Verb.SSO_REVOKE, sso.Revoke(name="bea"))
    assert (await system.who(token), (await system.who(local))["name"]) == ("unauthenticated", "bea")


async def test_site_limits_and_scopes_apply_and_follow_the_mapping(system):
    for site in ("north", "central"):
        await system.ok(Verb.SSO_MAP, sso.MapGroup(group=site, role="operator", sites=people.SiteLimit(site)))
    token = await system.token("bea")

    async def visible_sites():
        return {server["site"] for server in (await system.ok(Verb.SERVERS, token=token))["servers"]}

    assert await visible_sites() == {"north", "central"}
    assert (await system.ask(Verb.HISTORY, token=token))[0] == "not_allowed"
    released = await system.world.store.scan(accounts.TOKENS)
    assert not any(b"sso:" in item.value for item in released.items), "released coordinators ignore site limits"
    await system.ok(Verb.SSO_UNMAP, sso.UnmapGroup("central"))
    assert await visible_sites() == {"north"}
    await system.ok(Verb.SSO_MAP, sso.MapGroup(group="north", role="viewer", scopes=("kv:/kv/app/:r",)))
    assert (await system.who(token))["scopes"] == ["kv:/kv/app/:r"]
    assert (await system.ask(Verb.SERVERS, token=token))[0] == "not_allowed"
    await system.ok(Verb.SSO_UNMAP, sso.UnmapGroup("north"))
    assert await system.who(token) == "unauthenticated"


async def test_sessions_expire_and_every_method_of_ending_them_works(system):
    await system.ok(Verb.SSO_CONFIGURE, sso.Configure(session_ttl_s=60.0))
    for end in (
        lambda token: system.ok(Verb.LOGOUT, token=token),
        lambda token: system.ok(Verb.TOKEN_REVOKE, people.RevokeToken(token.split("_")[1])),
        lambda _token: system.ok(Verb.SSO_REVOKE, sso.Revoke(everyone=True)),
        lambda _token: system.ok(Verb.SSO_CONFIGURE, sso.Configure(username_claim="sub")),
    ):
        token = await system.token()
        await end(token)
        assert await system.who(token) == "unauthenticated"
    expiring = await system.token()
    system.world.clock.ahead += 60.0
    assert await system.who(expiring) == "unauthenticated"
    token = await system.token()
    await system.ok(Verb.SSO_DISABLE)
    assert await system.who(token) == "unauthenticated"
    assert not (await system.ok(Verb.SSO_OFFER, token=""))["enabled"]


async def test_sessions_leave_space_for_the_tokens_of_local_accounts(system, monkeypatch):
    monkeypatch.setattr(limits, "TOKENS_PER_PERSON", 1)
    first, _second = await system.token(), await system.token()
    assert await system.who(first) == "unauthenticated"
    monkeypatch.setattr(limits, "SSO_SESSIONS", 1)
    system.provider.claims = {"groups": ["platform"]}
    assert (await system.login("bea"))[0] == "no_space"
    await system.world.add(system.mic, "cy")
    assert (await system.world.login(system.mic, "cy"))[0] == ""


async def test_a_session_and_an_unfinished_login_survive_a_failover(system):
    token, unfinished = await system.token(), await system.redirected()
    system.mic.ctx.mark_store_moved()
    assert (await system.finish(unfinished))[0] == "no_coordinator"
    system.mic, _ = await system.world.open()
    assert (await system.who(token))["name"] == ADA
    assert (await system.finish(unfinished))[0] == ""


async def test_wrong_settings_are_rejected_and_change_nothing(system):
    before, issuer = await system.ok(Verb.SSO_SHOW), system.provider.issuer
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        for changes, expected in (
            ({"issuer": f"https://127.0.0.1:{closed.getsockname()[1]}"}, "unreachable"),
            ({"issuer": f"{issuer}/"}, "protocol"),
            ({"issuer": f"{issuer}/realms/missing"}, "protocol"),
            ({"issuer": f"{issuer}/.well-known/openid-configuration"}, "usage"),
            ({"issuer": issuer.replace("//", "//user:pasted-value@")}, "usage"),
            ({"ca_pem": system.world.authority.ca_pem.decode()}, "protocol"),
            ({"ca_pem": "nonsense"}, "usage"),
            ({"proxy": f"http://127.0.0.1:{closed.getsockname()[1]}"}, "unreachable"),
            ({"proxy": "http://user:pasted-value@127.0.0.1:1"}, "usage"),
            ({"secret_name": "pasted-value"}, "not_found"),
            ({"secret_name": "pasted-value =="}, "not_found"),
            ({"web_urls": (f"{ORIGIN}/ui",)}, "usage"),
            ({"oidc_scopes": ("email groups",)}, "usage"),
            ({"session_ttl_s": 0.0}, "usage"),
        ):
            code, problem = await system.ask(Verb.SSO_CONFIGURE, sso.Configure(**changes))
            assert (code, "pasted-value" in str(problem)) == (expected, False), problem
    system.provider.metadata = {"token_endpoint": issuer.replace("https:", "http:")}
    assert (await system.ask(Verb.SSO_CONFIGURE, sso.Configure()))[0] == "protocol"
    limited = sso.MapGroup(group="north", role="administrator", sites=people.SiteLimit("north"))
    assert (await system.ask(Verb.SSO_MAP, limited))[0] == "usage"
    assert await system.ok(Verb.SSO_SHOW) == before


async def test_the_coordinator_reaches_the_provider_through_a_proxy(system):
    port, requests = int(system.provider.issuer.rpartition(":")[2]), []

    async def copy(source, target):
        with contextlib.suppress(anyio.BrokenResourceError, OSError):
            async for data in source:
                await target.send(data)
            await target.send_eof()

    async def tunnel(client):
        async with (
            client,
            await anyio.connect_tcp("127.0.0.1", port) as provider,
            anyio.create_task_group() as tasks,
        ):
            requests.append(await buffered.BufferedByteReceiveStream(client).receive_until(b"\r\n\r\n", 4096))
            await client.send(b"HTTP/1.1 200 OK\r\n\r\n")
            tasks.start_soon(copy, client, provider)
            tasks.start_soon(copy, provider, client)

    async with (
        await anyio.create_tcp_listener(local_host="127.0.0.1") as proxy,
        anyio.create_task_group() as tasks,
    ):
        tasks.start_soon(proxy.serve, tunnel)
        address = f"http://127.0.0.1:{proxy.extra(anyio.abc.SocketAttribute.local_port)}"
        await system.ok(Verb.SSO_CONFIGURE, sso.Configure(proxy=address))
        tasks.cancel_scope.cancel()
    assert {tuple(request.split()[:2]) for request in requests} == {(b"CONNECT", b"127.0.0.1:%d" % port)}


async def test_a_limited_token_gains_neither_a_role_nor_a_secret_through_the_settings(system):
    await system.world.add(system.mic, "eve", "administrator")
    token = await system.world.new_token(system.mic, "eve", scopes=("people:operator",))
    mapping = sso.MapGroup(group="everyone", role="viewer")
    assert (await system.ask(Verb.SSO_MAP, mapping, token=token))[0] == "not_allowed"
    token = await system.world.new_token(system.mic, "eve", scopes=("people:administrator",))
    assert (await system.ask(Verb.SSO_CONFIGURE, sso.Configure(client_id="x"), token=token))[0] == "not_allowed"


async def test_local_accounts_and_sessions_work_while_the_provider_is_down_or_hangs(system, monkeypatch):
    await system.world.add(system.mic, "cy")
    token, unfinished = await system.token(), await system.redirected()
    system.provider.intercept = lambda: ("down", 503)
    assert (await system.finish(unfinished))[0] == "unreachable"

    arrived, release = threading.Event(), threading.Event()

    def hang():
        arrived.set()
        release.wait()

    system.provider.intercept = hang
    monkeypatch.setattr(limits, "SSO_CALLS_IN_FLIGHT", 1)
    monkeypatch.setattr(limits, "SSO_PROVIDER_S", 3600.0)
    try:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(system.finish, unfinished)
            assert await anyio.to_thread.run_sync(arrived.wait, 60)
            assert (await system.ask(Verb.SSO_START, sso.Start(ORIGIN), token=""))[0] == "busy"
            assert (await system.world.login(system.mic, "cy"))[0] == ""
            assert (await system.who(token))["name"] == ADA
            assert (await system.ok(Verb.SSO_OFFER, token=""))["enabled"]
            tasks.cancel_scope.cancel()
        monkeypatch.setattr(limits, "SSO_PROVIDER_S", 0.0)
        assert (await system.ask(Verb.SSO_START, sso.Start(ORIGIN), token=""))[0] == "unreachable"
    finally:
        release.set()


class Upstream:
    """Connects a web server to the coordinator."""

    may_wait = 8

    def __init__(self, system):
        self._system = system

    async def ask(self, verb, data):
        return await self._system.mic.handle_request(verb, messages.ChildKind.WS, data)


@pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium")
async def test_a_user_logs_in_with_chromium_and_returns_to_the_requested_page(system):
    async with browser.opened(Upstream(system), ignore_https_errors=True) as user:
        page = user.page
        await system.register(user.place)

        async def log_in_as(subject):
            await page.get_by_role("button", name="Continue with single sign-on").click()
            await page.get_by_placeholder("sub").fill(subject)
            await page.get_by_role("button", name="Authorize", exact=True).click()

        await page.goto(f"{user.place}/sso/callback?code=c&state=s")
        await expect(page.get_by_text("not started in this browser tab")).to_be_visible()
        await page.goto(f"{user.place}/#/audit")
        await log_in_as("bea")
        await expect(page.get_by_text("sso:bea@example.com has no role")).to_be_visible()
        await log_in_as("ada")
        await expect(page.get_by_role("heading", level=1)).to_have_text("Audit log")
        await expect(page.get_by_role("banner")).to_contain_text(ADA)
        assert page.url == f"{user.place}/#/audit"
        assert not [text for text in user.wrong if "Content Security Policy" in text]
        assert all(text.startswith(system.provider.issuer) for text in user.wrong if text.startswith("http"))
        await page.get_by_role("button", name="Log out").click()
        await expect(page.get_by_role("heading", level=1)).to_have_text("Log in")
        assert await accounts.sso_sessions(system.world.store) == ()


@pytest.mark.skipif(not browser.CHROMIUM, reason="needs chromium")
@pytest.mark.timeout(240)  # on a busy machine, Chromium alone takes half a minute to start
async def test_a_member_of_a_group_with_a_scope_for_keys_lands_on_its_folder(running_provider):
    running_provider.reset()
    async with simulated_chain.running(1) as chain, browser.opened(chain, ignore_https_errors=True) as user:
        system, page = System(running_provider), user.page
        chain.world.clock.wall = time.time  # the provider uses the real time
        system.world, system.mic = chain.world, chain.mic
        await system.register(user.place)
        await system.ok(Verb.SSO_MAP, sso.MapGroup(group="north", role="operator", scopes=("kv:till/:rw",)))
        await system.ok(Verb.KV_PUT, kv.Put(key="till/price", value="250"))
        await page.goto(user.place)
        await page.get_by_role("button", name="Continue with single sign-on").click()
        await page.get_by_placeholder("sub").fill("bea")
        await page.get_by_role("button", name="Authorize", exact=True).click()
        await expect(page.get_by_role("link", name="Edit /kv/till/price")).to_be_visible()
        await expect(page.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(["Keys"])
        assert (await system.last_audit_entry())["verb"] == Verb.SSO_FINISH, "no request has been denied since"
