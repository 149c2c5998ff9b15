"""Answers about accounts, tokens, domains and the audit for `fake_mic`."""

from typing import Any

from tiercast.api import base, people, pods, sso
from tiercast_core import names

MADE = 1_700_000_000.0
ISSUED = people.Issued(
    token="tca_000000000001_" + "5e" * 32,
    id="000000000001",
    name="ada",
    domain="acme",
    role="administrator",
    expires=MADE + 43_200.0,
)
ADA = people.PersonView("ada", "acme", "administrator", True, 2, "", MADE, "admin")
CI = people.PersonView("ci", "branch", "viewer", False, 1, "nightly report", MADE, "bea@branch")
TOKEN = people.TokenView(
    "000000000002", "ci", "branch", "viewer", "api", ("cfg:r",), "nightly report", MADE, "bea@branch",
    MADE + 7_776_000.0, False,
)  # fmt: skip
USERS = people.EntityView("users", "ldap1", "n1", "of the directory", MADE, "ada")
DOMAINS = people.DomainsView(
    (
        people.DomainView("acme", "acme.example", True, ("central",), 1, 1, ()),
        people.DomainView("branch", "branch.acme.example", False, ("north",), 2, 1, (USERS,)),
        people.DomainView("old", "", False, (), 1, 0, (), configured=False),
    )
)
CARRIED = people.Carried(
    format="tiercast-domain/1",
    domain="branch",
    cluster="cluster",
    exported=MADE,
    people=(people.CarriedPerson("ci", "viewer", "", "nightly report"),),
    entities=(people.CarriedEntity("users", "ldap1", "of the directory"),),
    digest="d" * 64,
)


def audited(number: int, **changes: Any) -> people.AuditView:
    plain = {
        "number": number,
        "at": MADE + number,
        "who": "ada",
        "source": "10.9.9.9",
        "verb": "cfg.apply",
        "outcome": "ok",
        "detail": "revision 42: more web servers",
        "request": f"q{number}",
        "digest": "e" * 64,
        "version": names.Version(1, 42),
    }
    return people.AuditView(**{**plain, **changes})


REFUSED = audited(
    8,
    who="bea@branch",
    outcome="not_allowed",
    detail="cfg.apply is for the master domain alone (got branch, have need of acme)",
)
FAILED_LOGIN = audited(
    7, who="", verb="people.login", outcome="unauthenticated", detail="wrong name or password (for 'x@acme')"
)
PAGE = people.AuditPage((audited(9), REFUSED, FAILED_LOGIN), 3, 9, 7, True)
SSO = sso.SettingsView(
    issuer="https://login.example.com",
    client_id="tiercast",
    secret_name="sso/client",
    ca_pem="",
    proxy="",
    web_urls=("https://tiercast.example.com:8443",),
    oidc_scopes=("email", "profile"),
    username_claim="email",
    groups_claim="groups",
    display_name="",
    session_ttl_s=43200.0,
    groups=(
        sso.GroupView("platform", "administrator"),
        sso.GroupView("support", "operator", people.SiteLimitView("north")),
    ),
    sessions=3,
)
Verb = base.Verb
GOOD: dict[str, Any] = {
    Verb.LOGIN: ISSUED,
    Verb.CLAIM: ISSUED,
    Verb.LOGOUT: people.Done("ada is logged out"),
    Verb.SSO_OFFER: sso.Offer(enabled=False),
    Verb.SSO_START: sso.Started("https://login.example.com/authorize?state=5e", "5e", "ticket", 600.0),
    Verb.SSO_FINISH: ISSUED,
    Verb.POD_LOGIN: ISSUED,
    Verb.POD_SHOW: pods.SettingsView(
        issuer="https://kubernetes.example",
        audience="tiercast",
        from_chart=True,
        signing_keys=1,
        service_accounts=(pods.ServiceAccountView("shop/web", "viewer", ("kv:/kv/shop/:r",), ("reveal:shop/",), 3),),
        warnings=("the coordinator cannot reach the Kubernetes API",),
    ),
    Verb.POD_CONFIGURE: people.Done("pods log in with tokens from https://kubernetes.example"),
    Verb.POD_DISABLE: people.Done("turned the login of pods off; ended 3 sessions"),
    Verb.POD_ALLOW: people.Done("the pods of shop/web have the scopes kv:/kv/shop/:r"),
    Verb.POD_REMOVE: people.Done("removed the scopes of shop/web"),
    Verb.SSO_SHOW: SSO,
    Verb.SSO_CONFIGURE: people.Done("single sign-on uses https://login.example.com with the client ID tiercast"),
    Verb.SSO_DISABLE: people.Done("turned single sign-on off; ended 3 sessions"),
    Verb.SSO_MAP: people.Done("members of platform have the role administrator"),
    Verb.SSO_UNMAP: people.Done("removed the mapping of platform"),
    Verb.SSO_REVOKE: people.Done("logged out sso:ada@example.com; ended 1 session"),
    Verb.PEOPLE: people.PeopleView((ADA, CI)),
    Verb.PERSON_ADD: people.Done("ci of acme was added, viewer"),
    Verb.PERSON_REMOVE: people.Done("ci of acme was removed, and 1 token with them"),
    Verb.PERSON_ROLE: people.Done("ci of acme is operator"),
    Verb.PERSON_PASSWORD: people.Done("the password of ada of acme was set; 0 other logins ended"),
    Verb.TOKENS: people.TokensView((TOKEN,)),
    Verb.TOKEN_CREATE: ISSUED,
    Verb.TOKEN_RENEW: people.Renewed("000000000002", MADE + 90 * 86400.0, "second\n", "ca\n"),
    Verb.TOKEN_EXTEND: people.TokenView(
        "000000000002", "ci", "branch", "viewer", "api", (), "", MADE, "ada", MADE + 90 * 86400.0, False
    ),
    Verb.TOKEN_REVOKE: people.Done("token 000000000002 of ci of branch revoked"),
    Verb.DOMAINS: DOMAINS,
    Verb.ATTACH: people.Done("users of branch is attached to ldap1"),
    Verb.DETACH: people.Done("users of branch is detached from ldap1"),
    Verb.DOMAIN_EXPORT: CARRIED,
    Verb.DOMAIN_IMPORT: people.Imported("branch", ("ci",), (), 0),
    Verb.AUDIT: PAGE,
}
