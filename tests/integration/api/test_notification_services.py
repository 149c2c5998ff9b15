"""Notifications to real services on the loopback interface: a mail server, Alertmanager, and a webhook with TLS."""

import asyncio
import contextlib
import email
import email.policy
import json
import re
import ssl
import subprocess
import time
import urllib.request

import pytest
import trustme
from aiohttp import test_utils, web
from aiosmtpd import smtp

from coordinator.external import connections
from coordinator.status.problems import deferrals, mailing, notifying, outbox
from tests.support import conditions
from tests.support.chain_notifications import crash, fail_over, notified_chain, recover, replace_receivers, watch
from tests.support.chain_problems import back_up, listed, not_ready
from tiercast.api import base, problems, secrets
from tiercast_core.document import receivers
from tiercast_core.propagation.protocol import messages

pytestmark = pytest.mark.anyio
MAIL = {"format": "email", "from": "tiercast@acme.example", "to": ["ops@acme.example"], "after": "0s"}


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


def server_context(authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    return context


async def delivery_test_failure(chain, name):
    """Return why `tiercast notify test` has failed."""
    return (await chain.ask(base.Verb.NOTIFY_TEST, problems.TestReceiver(name)))[1].get("cause", "")


# --- e-mail ---------------------------------------------------------------------------------------------------------


class Inbox:
    """Accepts mail for `ops@`, after it has given the responses in `errors`."""

    def __init__(self):
        self.mails, self.errors, self.logins = [], [], []
        self.refusals, self.attempts, self.recipients, self.message_ids = {}, [], [], []
        self.hangs_at = ""

    async def handle_RCPT(self, _server, _session, envelope, address, _options):  # noqa: N802 named by aiosmtpd
        self.attempts.append(address)
        if self.hangs_at == "RCPT":
            await asyncio.Future()
        if address in self.refusals:
            return self.refusals[address]
        if not address.startswith("ops@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):  # noqa: N802 named by aiosmtpd
        self.message_ids.append(email.message_from_bytes(envelope.content)["Message-ID"])
        if self.hangs_at == "DATA":
            await asyncio.Future()
        if self.errors:
            return self.errors.pop(0)
        self.recipients.append(envelope.rcpt_tos)
        self.mails.append(email.message_from_bytes(envelope.content, policy=email.policy.default))
        return "250 OK"

    def authenticate(self, _server, _session, _envelope, _mechanism, login):
        self.logins.append(login)
        return smtp.AuthResult(success=tuple(login) == (b"ops", b"p@ss"), handled=False)


@contextlib.asynccontextmanager
async def mail_server(implicit_tls=None, **options):
    inbox = Inbox()
    server = await asyncio.get_running_loop().create_server(
        lambda: smtp.SMTP(inbox, hostname="mail", authenticator=inbox.authenticate, **options),
        "127.0.0.1",
        0,
        ssl=implicit_tls,
    )
    async with server:
        inbox.address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        yield inbox


async def test_a_crash_and_its_end_arrive_as_e_mails_despite_a_temporary_error_and_a_rejection():
    async with mail_server() as inbox:
        chain = await notified_chain(mail={**MAIL, "url": f"smtp://{inbox.address}"})
        inbox.errors = ["451 try again later", "554 this looks like spam"]
        crash(chain, "a1")
        await watch(chain, 10)
        assert "receiver/mail" in await listed(chain)
        await watch(chain, 20)
        recover(chain, "a1")
        await watch(chain, 20)
    assert [(mail["To"], mail["Subject"]) for mail in inbox.mails] == [
        ("ops@acme.example", f"[Tiercast] {state}: a: shopa1 on a1 has failed") for state in ("critical", "resolved")
    ]
    assert [inbox.message_ids.count(mail["Message-ID"]) for mail in inbox.mails] == [3, 1]
    assert "/#/role/shopa1" in inbox.mails[0].get_content()
    assert await listed(chain) == {}


async def test_a_rejected_recipient_is_a_problem_and_the_others_get_the_e_mail_once():
    async with mail_server() as inbox:
        recipients = ["gone@acme.example", "ops@acme.example"]
        chain = await notified_chain(mail={**MAIL, "url": f"smtp://{inbox.address}", "to": recipients})
        crash(chain, "a1")
        await watch(chain, 60)
        assert (len(inbox.mails), (await listed(chain))["receiver/mail"]) == (1, "warning")
        assert "gone@acme.example (SMTP status 550)" in await delivery_test_failure(chain, "mail")


OPS, LATE, GONE = "ops@acme.example", "ops@late.example", "gone@acme.example"


@pytest.mark.parametrize("status", [450, 452, 552])
async def test_a_deferred_address_gets_the_same_e_mails_in_order_after_a_failover_and_delays_nobody(status):
    async with mail_server() as inbox:
        chain = await notified_chain(mail={**MAIL, "url": f"smtp://{inbox.address}", "to": [OPS, LATE]})
        inbox.refusals[LATE] = f"{status} try again later"
        crash(chain, "a1")
        await watch(chain, 20)
        recover(chain, "a1")
        await watch(chain, 20)
        assert (inbox.recipients, (await listed(chain))["receiver/mail"]) == ([[OPS], [OPS]], "warning")
        await fail_over(chain)
        inbox.refusals.clear()
        await watch(chain, 40)
    assert inbox.recipients == [[OPS], [OPS], [LATE], [LATE]]
    assert [mail.as_bytes() for mail in inbox.mails[2:]] == [mail.as_bytes() for mail in inbox.mails[:2]]
    assert "receiver/mail" not in await listed(chain)
    assert (await chain.world.store.scan(notifying.DEFERRED_PREFIX)).items == ()


@pytest.mark.parametrize("end", ["rejection", "a day"])
async def test_a_rejected_address_is_not_retried_and_a_deferred_one_not_for_ever(end):
    async with mail_server() as inbox:
        chain = await notified_chain(mail={**MAIL, "url": f"smtp://{inbox.address}", "to": [GONE, LATE]})
        inbox.refusals[LATE] = "450 try again later"
        crash(chain, "a1")
        await watch(chain, 30)
        assert (inbox.attempts.count(GONE), inbox.attempts.count(LATE) > 1) == (1, True)
    queue = chain.ctx.component(deferrals.Queues)["mail"]
    if end == "rejection":
        attempt = queue.next_mail(float("inf"))
        loss = queue.record(attempt, outbox.Result("rejected", is_partial=True, refusals={LATE: 550}), 0.0)
    else:
        loss = queue.prune([GONE, LATE], chain.ctx.clock.wall() + outbox.GIVE_UP_S)
    assert (LATE in loss, queue.mails) == (True, {})


async def test_nobody_counts_as_served_if_the_server_closes_the_session_between_two_recipients():
    async with mail_server() as inbox:
        chain = await notified_chain(mail={**MAIL, "url": f"smtp://{inbox.address}", "to": [OPS, LATE]})
        inbox.refusals[LATE] = "421 shutting down"
        crash(chain, "a1")
        await watch(chain, 15)
        inbox.refusals.clear()
        await watch(chain, 40)
    assert inbox.recipients == [[OPS, LATE]]


@pytest.mark.parametrize(
    ("hangs_at", "limit", "step"),
    [("RCPT", "COMMAND_S", "RCPT"), ("DATA", "ACCEPTANCE_S", "the end of the message")],
)
async def test_each_smtp_command_has_its_own_timeout(monkeypatch, hangs_at, limit, step):
    async def run_step(name, timeout_s, function):
        timeouts_s[name] = timeout_s
        return await real_step(name, 0.05 if name == step else timeout_s, function)

    timeouts_s, real_step = {}, mailing._run_step
    monkeypatch.setattr(mailing, "_run_step", run_step)
    async with mail_server() as inbox:
        inbox.hangs_at = hangs_at
        chain = await notified_chain(mail={**MAIL, "url": f"smtp://{inbox.address}"})
        assert f"did not respond to {step}" in await delivery_test_failure(chain, "mail")
    assert timeouts_s[step] == getattr(mailing, limit) >= 300


async def test_a_line_with_only_a_full_stop_does_not_end_an_e_mail():
    async with mail_server() as inbox:
        receiver = receivers.Receiver("", "email", to=(OPS,), sender=OPS)
        await mailing.send(f"smtp://{inbox.address}", b"Subject: x\r\n\r\n.\r\n.end\r\n", receiver)
    assert inbox.mails[0].get_content().split() == [".", ".end"]


@pytest.mark.parametrize("scheme", ["smtp", "smtps"])
async def test_an_unknown_certificate_is_accepted_on_loopback_or_on_request(authority, monkeypatch, scheme):
    async with mail_server(
        **{"tls_context" if scheme == "smtp" else "implicit_tls": server_context(authority)}
    ) as inbox:
        receiver = {**MAIL, "url": f"{scheme}://{inbox.address}"}
        chain = await notified_chain(
            plain=receiver,
            pinned={**receiver, "ca": trustme.CA().cert_pem.bytes().decode()},
            unverified={**receiver, "insecure_skip_verify": True},
            password={**MAIL, "url": f"{scheme}://ops:p%40ss@{inbox.address}", "insecure_skip_verify": True},
        )
        assert await delivery_test_failure(chain, "plain") == ""
        assert "not trusted" in await delivery_test_failure(chain, "pinned")
        monkeypatch.setattr(mailing, "_is_loopback", lambda _connection: False)
        assert "not trusted" in await delivery_test_failure(chain, "plain")
        assert await delivery_test_failure(chain, "unverified") == ""
        assert "needs a verified certificate" in await delivery_test_failure(chain, "password")
    assert (len(inbox.mails), inbox.logins) == (2, [])


@pytest.mark.filterwarnings("ignore:Session.login_data is deprecated")  # aiosmtpd uses it itself
@pytest.mark.parametrize("scheme", ["smtp", "smtps"])
async def test_a_password_is_sent_only_to_a_trusted_server_and_never_shown(authority, scheme):
    async def cause(name, url):
        assert (await chain.ask(base.Verb.SECRET_PUT, secrets.Put(name="relay", value=url.encode())))[0] == ""
        return await delivery_test_failure(chain, name)

    tls, receiver = server_context(authority), {**MAIL, "url": {"secret": "relay"}}
    chain = await notified_chain(mail={**receiver, "ca": authority.cert_pem.bytes().decode()}, other=receiver)
    options = {"tls_context": tls} if scheme == "smtp" else {"implicit_tls": tls, "auth_require_tls": False}
    async with mail_server(**options) as inbox, mail_server(auth_require_tls=False) as unencrypted:
        assert "STARTTLS" in await cause("other", f"smtp://ops:p%40ss@{unencrypted.address}")
        assert "not trusted" in await cause("other", f"{scheme}://ops:p%40ss@{inbox.address}")
        assert inbox.logins == unencrypted.logins == []
        wrong = await cause("mail", f"{scheme}://ops:T0KEN@{inbox.address}")
        assert ("535" in wrong, "T0KEN" in wrong) == (True, False)
        assert await cause("mail", f"{scheme}://ops:p%40ss@{inbox.address}") == ""
    assert len(inbox.mails) == 1


# --- HTTPS ----------------------------------------------------------------------------------------------------------


async def test_a_webhook_is_trusted_through_its_ca_or_through_the_machine(authority, tmp_path, monkeypatch):
    async def accept(_request):
        return web.Response(status=202)

    app = web.Application()
    app.router.add_post("/", accept)
    server = test_utils.TestServer(app, host="127.0.0.1")
    await server.start_server(ssl=server_context(authority))
    receiver = {"url": str(server.make_url("/")), "format": "teams"}
    bundle = f"\ufeff# Société\r\n{authority.cert_pem.bytes().decode()}"
    chain = await notified_chain(own={**receiver, "ca": bundle}, machine=receiver)
    try:
        assert await delivery_test_failure(chain, "own") == ""
        assert "not trusted" in await delivery_test_failure(chain, "machine")
        authority.cert_pem.write_to_path(tmp_path / "ca.pem")
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        assert await delivery_test_failure(chain, "machine") == ""
    finally:
        await server.close()


def test_a_ca_without_key_usage_is_accepted_where_python_would_reject_it(monkeypatch):
    def strict_context(**options):  # the default from Python 3.13 on
        context = default_context(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    default_context = ssl.create_default_context
    monkeypatch.setattr(ssl, "create_default_context", strict_context)
    assert not connections.tls_context("").verify_flags & ssl.VERIFY_X509_STRICT


# --- Alertmanager ---------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def alertmanager(folder, address="127.0.0.1:0"):
    """Run Alertmanager without a cluster and without any receiver, and yield its address."""
    config, log = folder / "alertmanager.yml", folder / "alertmanager.log"
    config.write_text("{route: {receiver: nobody}, receivers: [{name: nobody}]}")
    words = (f"--config.file={config}", f"--storage.path={folder}", f"--web.listen-address={address}")
    with (
        log.open("wb") as output,
        subprocess.Popen(["prometheus-alertmanager", *words, "--cluster.listen-address="], stderr=output) as process,
    ):
        try:

            def find_address():
                assert process.poll() is None, log.read_text()
                return re.search(r'msg="Listening on" address=(\S+)', log.read_text())

            yield conditions.until(find_address, log.read_text, pause_s=0.02)[1]
        finally:
            process.terminate()


def active_alerts(url):
    with urllib.request.urlopen(url, timeout=60) as response:
        return {(one["labels"]["id"], one["labels"]["severity"]): one for one in json.load(response)}


@pytest.mark.alertmanager
async def test_alertmanager_knows_each_problem_once_until_it_ends_even_after_its_own_restart(tmp_path):
    with alertmanager(tmp_path) as address:
        url = f"http://{address}/api/v2/alerts"
        receiver = {"url": url, "format": "alertmanager-api", "after": "0s", "heartbeat": "1h"}
        chain = await notified_chain(ops=receiver, wrong={"url": url, "sites": ["d"]})
        chain.world.clock.ahead += time.time() - 3000 - chain.world.clock.wall()
        back_up(chain)
        assert "needs `format: alertmanager-api`" in await delivery_test_failure(chain, "wrong")
        not_ready(chain, "a1", messages.UNPLANNED, "probe_failed", "degraded")
        await watch(chain, 20)
        assert ("role/a1/shopa1", "warning") in active_alerts(url)
        crash(chain, "a1")
        await watch(chain, 20)
        assert [key for key in active_alerts(url) if "shop" in key[0]] == [("role/a1/shopa1", "critical")]
    with alertmanager(tmp_path, address):
        await watch(chain, 70)
        assert active_alerts(url)["role/a1/shopa1", "critical"]["generatorURL"].endswith("/#/role/shopa1")
        recover(chain, "a1")
        await watch(chain, 70)
        assert [key for key in active_alerts(url) if "shop" in key[0]] == []


@pytest.mark.alertmanager
async def test_alertmanager_forgets_the_alerts_of_a_removed_receiver(tmp_path):
    with alertmanager(tmp_path) as address:
        url = f"http://{address}/api/v2/alerts"
        chain = await notified_chain(ops={"url": url, "format": "alertmanager-api", "after": "0s"})
        chain.world.clock.ahead += time.time() - 3000 - chain.world.clock.wall()
        crash(chain, "a1")
        await watch(chain, 20)
        assert ("role/a1/shopa1", "critical") in active_alerts(url)
        await replace_receivers(chain)
        await watch(chain, 20)
        assert active_alerts(url) == {}


@pytest.mark.alertmanager
async def test_the_test_alert_and_the_heartbeat_expire_in_alertmanager(tmp_path):
    with alertmanager(tmp_path) as address:
        url = f"http://{address}/api/v2/alerts"
        chain = await notified_chain(ops={"url": url, "format": "alertmanager-api", "heartbeat": "1m"})
        assert await delivery_test_failure(chain, "ops") == ""
        assert active_alerts(url) == {}, "both were sent long ago"
        chain.world.clock.ahead += time.time() + 3600 - chain.world.clock.wall()
        await watch(chain, 60, tick_s=60)
        assert await delivery_test_failure(chain, "ops") == ""
        assert active_alerts(url).keys() == {("test", "info"), ("heartbeat", "info")}
