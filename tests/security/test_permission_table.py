"""The authorization matrix: whatever is reachable has a row that says who may, and there is no way around the table."""

import pytest

from coordinator.api.http import server
from tests.support import fake_mic
from tiercast.api import base, routes
from tiercast.common import clock
from tiercast_core.host import metrics

Permission = routes.Permission

API_MATRIX: dict[tuple[str, str], routes.Permission] = {
    ("GET", "/pages/{name}"): Permission.ANYONE,
    ("GET", "/docs"): Permission.ANYONE,
    ("GET", "/docs/{page}"): Permission.ANYONE,
    ("GET", "/metrics/servers"): Permission.VIEWER,
    ("GET", "/session"): Permission.VIEWER,
    ("POST", "/session"): Permission.ANYONE,
    ("DELETE", "/session"): Permission.VIEWER,
    ("POST", "/session/link"): Permission.VIEWER,
    ("POST", "/api/admin/v1/cfg/revisions"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/validate"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/plan"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/apply"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/rollback"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/servers"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/servers/{server}/accept"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/servers/{server}/expel"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/tokens"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/tokens"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/tokens/{token}/revoke"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/cfg/rollouts/{rollout}"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/rollouts/{rollout}/trace"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/status"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/servers/{server}"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/revisions"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/revisions/{revision}"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/revisions/{revision}/document"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/schema"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/basis"): Permission.VIEWER,
    ("GET", "/api/admin/v1/whoami"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/drafts"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/servers"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/nodes"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/roles"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/roles/{role}"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/roles/{role}/logs"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/roles/{role}/restart"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/groups/{group}/switchover"): Permission.OPERATOR,
    ("GET", "/api/admin/v1/cfg/services"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/jobs"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/roles/{role}/runs"): Permission.VIEWER,
    ("POST", "/api/admin/v1/cfg/jobs/runs"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/jobs/results"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/jobs/cancel"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/bundles"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/bundles/receipts"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/diff"): Permission.OPERATOR,
    ("GET", "/api/admin/v1/cfg/events"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/past-events"): Permission.VIEWER,
    ("GET", "/api/monitor/v1/system/state"): Permission.VIEWER,
    ("GET", "/api/monitor/v1/system/metrics"): Permission.VIEWER,
    ("POST", "/api/admin/v1/cfg/prepare"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/withdraw"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/cfg/prepared"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/applications"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/stages"): Permission.VIEWER,
    ("POST", "/api/admin/v1/cfg/stages/{action}"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/confirm"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/cfg/holds"): Permission.VIEWER,
    ("POST", "/api/admin/v1/cfg/maintenance"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/maintenance/end"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/cfg/freeze"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/thaw"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/artifacts"): Permission.VIEWER,
    ("GET", "/api/admin/v1/artifacts/status"): Permission.VIEWER,
    ("POST", "/api/admin/v1/artifacts/uploads"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/artifacts"): Permission.OPERATOR,
    ("GET", "/api/admin/v1/artifacts/content"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/artifacts/remove"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/upgrade"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/cfg/upgrade"): Permission.VIEWER,
    ("POST", "/api/admin/v1/cfg/upgrade/release"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/cfg/downgrade"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/cfg/migration"): Permission.VIEWER,
    ("POST", "/api/admin/v1/cfg/migration/{act}"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/kv/keys"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/watch"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/browse"): Permission.VIEWER,
    ("POST", "/api/admin/v1/kv/check"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/schemas"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/sites"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/staged"): Permission.VIEWER,
    ("POST", "/api/admin/v1/kv/staged/plan"): Permission.VIEWER,
    ("POST", "/api/admin/v1/kv/staged"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/abort"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/ack"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/readers"): Permission.VIEWER,
    ("POST", "/api/admin/v1/kv/kept"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/search"): Permission.VIEWER,
    ("GET", "/api/admin/v1/cfg/store"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/delivery"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/endpoints"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/usage"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/history"): Permission.VIEWER,
    ("GET", "/api/admin/v1/kv/past"): Permission.VIEWER,
    ("POST", "/api/admin/v1/kv/drop-history"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/kv/purge"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/purge-history"): Permission.OPERATOR,
    ("GET", "/api/admin/v1/kv/leases"): Permission.VIEWER,
    ("POST", "/api/admin/v1/kv/put"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/delete"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/txn"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/leases"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/leases/{lease}/keepalive"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/take"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/kv/leases/{lease}/revoke"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/login"): Permission.ANYONE,
    ("POST", "/api/admin/v1/login/first"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/logout"): Permission.VIEWER,
    ("GET", "/sso/callback"): Permission.ANYONE,
    ("GET", "/api/admin/v1/login/sso"): Permission.ANYONE,
    ("POST", "/api/admin/v1/login/sso/start"): Permission.ANYONE,
    ("POST", "/api/admin/v1/login/sso/finish"): Permission.ANYONE,
    ("POST", "/api/admin/v1/login/pod"): Permission.ANYONE,
    ("GET", "/api/admin/v1/pods"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/pods"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/pods/disable"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/pods/service-accounts"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/pods/service-accounts/remove"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/sso"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/sso"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/sso/disable"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/sso/groups"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/sso/groups/remove"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/sso/sessions/revoke"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/people"): Permission.VIEWER,
    ("POST", "/api/admin/v1/people"): Permission.ADMINISTRATOR,
    ("DELETE", "/api/admin/v1/people/{domain}/{name}"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/people/{domain}/{name}/role"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/people/{domain}/{name}/password"): Permission.VIEWER,
    ("GET", "/api/admin/v1/access/tokens"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/access/tokens"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/access/tokens/renew"): Permission.VIEWER,
    ("POST", "/api/admin/v1/access/tokens/{token}/renew"): Permission.ADMINISTRATOR,
    ("DELETE", "/api/admin/v1/access/tokens/{token}"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/domains"): Permission.VIEWER,
    ("POST", "/api/admin/v1/domains/{domain}/entities"): Permission.ADMINISTRATOR,
    ("DELETE", "/api/admin/v1/domains/{domain}/entities/{entity}"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/domains/{domain}/export"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/domains/{domain}/import"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/secrets"): Permission.VIEWER,
    ("GET", "/api/admin/v1/secrets/status"): Permission.VIEWER,
    ("POST", "/api/admin/v1/secrets"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/secrets/rotate"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/secrets/apply"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/secrets/remove"): Permission.OPERATOR,
    ("POST", "/api/admin/v1/secrets/reveal"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/secrets/read"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/recovery/adopt"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/recovery/overwrite"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/cfg/notify/test"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/backups"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/backups/read"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/backups/finish"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/exec/targets"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/exec/start"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/exec/open"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/exec/read"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/exec/put"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/exec/connect"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/exec/send"): Permission.ADMINISTRATOR,
    ("POST", "/api/admin/v1/exec/input"): Permission.ADMINISTRATOR,
    ("GET", "/api/admin/v1/audit"): Permission.ADMINISTRATOR,
    ("GET", "/"): Permission.ANYONE,
    ("GET", "/livez"): Permission.ANYONE,
    ("GET", "/readyz"): Permission.ANYONE,
    ("GET", "/metrics"): Permission.ANYONE,
    ("GET", "/api/openapi.json"): Permission.ANYONE,
}
"""Written twice on purpose, here and in the product: a change of who may is a change of both."""


@pytest.mark.anyio
async def test_whatever_the_router_serves_has_a_row_and_nothing_else_is_served() -> None:
    app = server.application(fake_mic.FakeUpstream(), clock.SystemClock(), clock.SystemRandom(), metrics.Metrics())
    served = {
        (route.method, route.resource.canonical)
        for route in app.router.routes()
        if route.resource is not None and route.method != "HEAD"
    }
    assert served == set(API_MATRIX)


def test_the_table_of_routes_agrees_with_the_matrix() -> None:
    table = {(route.method, route.path): route.permission for route in routes.ROUTES}
    table |= {("GET", path): Permission.ANYONE for path in routes.OPEN}
    table |= {place: page.permission for place, page in routes.PAGES.items()}
    assert table == API_MATRIX


def test_an_operation_needs_the_same_permission_on_every_route() -> None:
    needed: dict[base.Verb, set[routes.Permission]] = {}
    for route in routes.ROUTES:
        needed.setdefault(route.verb, set()).add(route.permission)
    assert {verb: some for verb, some in needed.items() if len(some) != 1} == {}


OF_ONESELF = {
    base.Verb.LOGIN,
    base.Verb.SSO_FINISH,
    base.Verb.POD_LOGIN,
    base.Verb.LOGOUT,
    base.Verb.PERSON_PASSWORD,
    base.Verb.TOKEN_RENEW,
}
"""Change what is the caller's own, and nothing of the system."""


def test_viewers_can_call_no_operation_that_changes_the_system() -> None:
    weak = {Permission.ANYONE, Permission.VIEWER}
    open_to_all = {route.verb for route in routes.ROUTES if route.mutates and route.permission in weak}
    assert open_to_all == OF_ONESELF
