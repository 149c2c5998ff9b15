"""Figures that the pages tell: each is a bound of `limits.py`, and stands in the page as it is there."""

import pytest

from tests.tidy import tree
from tiercast.common import limits

MIB = 1024 * 1024
DAY_S = 86400.0
FIGURES = [
    (
        "reference/access.md",
        f"A password must have {limits.PASSWORD_CHARACTERS_MIN} to {limits.PASSWORD_CHARACTERS} characters",
    ),
    ("reference/access.md", f"({limits.PASSWORD_MEMORY_KIB // 1024} MiB, three passes)"),
    (
        "reference/access.md",
        f"two hashes at a time and queues up to {limits.PASSWORDS_WAITING - limits.PASSWORDS_AT_ONCE} more",
    ),
    ("reference/access.md", f"{limits.TRIES_AT_ACCOUNT} attempts, then one every {limits.TRY_AT_ACCOUNT_S:.0f} s"),
    ("reference/access.md", f"{limits.TRIES_OF_SOURCE} attempts, then one every {limits.TRY_OF_SOURCE_S:.0f} s"),
    (
        "reference/access.md",
        f"{limits.TRIES_AT_ACCOUNT_ALL} attempts, then one every {limits.TRY_AT_ACCOUNT_ALL_S:.0f} s",
    ),
    ("how-to/users.md", f"lasts {limits.LOGIN_TTL_S / 3600:.0f} h (--ttl)"),
    ("how-to/users.md", f"({limits.TOKEN_TTL_S / DAY_S:.0f} days by default"),
    ("how-to/users.md", f"at most {limits.TOKEN_TTL_MAX_S / DAY_S:.0f} days)"),
    ("reference/access.md", f"{limits.SSO_GROUPS:,} mapped groups and {limits.SSO_SESSIONS:,} sessions"),
    ("reference/pod-login.md", f"{limits.POD_SERVICE_ACCOUNTS:,} service accounts and {limits.POD_SESSIONS:,} sess"),
    ("reference/pod-login.md", f"ends {limits.POD_SESSION_S / 3600:.0f} hours after"),
    ("how-to/users.md", f"waits up to {limits.SSO_LOGIN_S / 60:.0f} minutes"),
    ("reference/access.md", f"waits {limits.SSO_PROVIDER_S:.0f} seconds for the provider"),
    ("reference/access.md", f"The last {limits.AUDIT_ENTRIES:,} entries are kept"),
    ("how-to/changes.md", f"the last {limits.REVISIONS_KEPT} revisions"),
    ("reference/servers.md", f"rotated at {limits.LOG_ROTATE_BYTES // MIB} MiB"),
    ("reference/states.md", f"heartbeat that is at most {limits.SILENT_S:.0f} seconds old"),
    ("reference/rollouts.md", f"up to {limits.ROLLOUT_STAGES} stages"),
    (
        "how-to/troubleshooting.md",
        f"A worker process that crashes three times in a row, each within {limits.CRASH_WINDOW_S:.0f} s",
    ),
    ("reference/servers.md", f"one request of at most {limits.FRAME_BYTES_UNAUTHENTICATED // 1024} KiB"),
    ("reference/servers.md", f"| {limits.PORT_SHELL} | Server agent"),
    ("reference/servers.md", f"| {limits.PORT_MIC} | Coordinator"),
    ("reference/servers.md", f"| {limits.PORT_IC} | Site relay"),
    ("reference/servers.md", f"| {limits.PORT_RAFT} | Store member"),
    ("reference/servers.md", f"| {limits.PORT_WS} | Web role"),
    ("design/protocol.md", f"the coordinator signs every {limits.FRESH_S:.0f} s"),
    ("design/protocol.md", f"receives none for {limits.STALE_S:.0f} s"),
    ("design/protocol.md", f"at most {limits.DRAIN_S:.0f} s"),
    ("reference/kv.md", f"{limits.KV_QUOTA_BYTES // MIB} MiB, {limits.KV_KEYS:,} keys"),
    ("reference/kv.md", f"| Watches per account | {limits.KV_WATCHES:,} "),
    ("reference/kv.md", f"| Leases per account | {limits.KV_LEASES:,}."),
    ("reference/kv.md", f"waiting requests per account | {limits.WAITING_REQUESTS:,}."),
    ("reference/kv.md", f"records per account | {limits.KV_REPEATABLE:,} "),
    ("reference/kv.md", f"etcd port per account | {limits.KV_ETCD_ACCOUNT_STREAMS:,}."),
    ("reference/kv.md", f"| Long polls per web role | {limits.LONG_POLLS:,},"),
    ("reference/kv.md", f"| One value | {limits.STORE_VALUE_BYTES / MIB} MiB"),
    ("reference/kv.md", f"{limits.KV_TXN_BYTES / MIB:.1f} MiB, {limits.KV_TXN_PARTS} operations"),
    ("reference/kv.md", f"{limits.KV_TXN_CONDITIONS} conditions and {limits.KV_TXN_OPERATIONS} operations on a prefix"),
    ("reference/kv.md", f"{limits.STORE_KEY_BYTES:,} bytes, including `/kv/`"),
    ("reference/kv.md", f"{limits.KV_REQUESTS_PER_S:,.0f} per second, with bursts of {limits.KV_REQUESTS_BURST:,.0f}"),
    ("reference/kv.md", f"{limits.KV_DELETE_KEYS:,} keys"),
    ("reference/settings-sites.md", f"| {limits.KV_SECTIONS_BYTES // 1024} KiB as JSON"),
    ("reference/settings-sites.md", f"| {limits.KV_SITE_TABLE_BYTES // 1024:,} KiB."),
    ("reference/settings-sites.md", f"| {limits.KV_SITE_VALUES:,}:"),
    ("reference/kv.md", f"the last {limits.STORE_HISTORY_REVISIONS:,} changes"),
    ("reference/kv.md", f"{limits.KV_LEASE_MIN_S:.0f} s to {limits.KV_LEASE_MAX_S / DAY_S:.0f} days"),
    ("reference/api.md", f"when the wait ends (at most {limits.HTTP_WAIT_S:.0f} s)"),
]


@pytest.mark.parametrize(("page", "expected_text"), FIGURES)
def test_what_a_page_says_of_a_bound_is_the_bound(page: str, expected_text: str) -> None:
    text = " ".join((tree.ROOT / "docs" / page).read_text(encoding="utf-8").split())
    assert expected_text in text, f"docs/{page} should say so"
