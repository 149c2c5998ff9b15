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

from coordinator.apitypes import base, problems, secrets
from coordinator.mic.external import connections
from coordinator.propagation.protocol import messages
from tests.unit.coordinator.mic.test_mic_notifications import crash, notified_chain, recover, watch
from tests.unit.coordinator.mic.test_mic_problems import back_up, listed, not_ready

pytestmark = pytest.mark.anyio
MAIL = {"format": "email", "from": "tiercast@acme.example", "to": ["ops@acme.example"], "after": "0s"}


@pytest.fixture(scope="module")
def authority():
    return trustme.CA()


def server_context(authority):
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    return context


async def trial(chain, name):
    """Return why `tiercast notify test` has failed."""
    return (await chain.ask(base.Verb.NOTIFY_TEST, problems.TestReceiver(name)))[1].get("cause", "")


# --- e-mail ---------------------------------------------------------------------------------------------------------


class Inbox:
    """Accepts mail for `ops@`, after it has given the responses in `errors`."""

    def __init__(self):
        self.mails, self.errors, self.logins = [], [], []

    async def handle_RCPT(self, _server, _session, envelope, address, _options):  # noqa: N802 named by aiosmtpd
        if not address.startswith("ops@"):
            return "550 no such user"
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, _server, _session, envelope):  # noqa: N802 named by aiosmtpd
        if self.errors:
            return self.errors.pop(0)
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
        ("ops@acme.example", f"[Tiercast] {state}: a: shopa1 on a1 has failed")
        for state in ("critical", "resolved")
    ]
    assert "/#/role/shopa1" in inbox.mails[0].get_content()
    assert await listed(chain) == {}


async def test_a_rejected_recipient_is_a_problem_and_the_others_get_the_e_mail_once():
    async with mail_server() as inbox:
        recipients = ["gone@acme.example", "ops@acme.example"]
        chain = await notified_chain(mail={**MAIL, "url": f"smtp://{inbox.address}", "to": recipients})
        crash(chain, "a1")
        await watch(chain, 60)
        assert (len(inbox.mails), (await listed(chain))["receiver/mail"]) == (1, "warning")
        assert "gone@acme.example (SMTP status 550)" in await trial(chain, "mail")


@pytest.mark.filterwarnings("ignore:Session.login_data is deprecated")  # aiosmtpd uses it itself
@pytest.mark.parametrize("scheme", ["smtp", "smtps"])
async def test_a_password_is_sent_only_to_a_trusted_server_and_never_shown(authority, scheme):
    async def cause(name, url):
        assert (await chain.ask(base.Verb.SECRET_PUT, secrets.Put(name="relay", value=url.encode())))[0] == ""
        return await trial(chain, name)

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
        assert await trial(chain, "own") == ""
        assert "not trusted" in await trial(chain, "machine")
        authority.cert_pem.write_to_path(tmp_path / "ca.pem")
        monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "ca.pem"))
        assert await trial(chain, "machine") == ""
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
        subprocess.Popen(
            ["prometheus-alertmanager", *words, "--cluster.listen-address="], stderr=output
        ) as process,
    ):
        try:
            deadline = time.monotonic() + 60
            while not (found := re.search(r'msg="Listening on" address=(\S+)', log.read_text())):
                assert process.poll() is None, log.read_text()
                assert time.monotonic() < deadline, log.read_text()
                time.sleep(0.02)
            yield found[1]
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
        assert "needs `format: alertmanager-api`" in await trial(chain, "wrong")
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
async def test_the_test_alert_and_the_heartbeat_expire_in_alertmanager(tmp_path):
    with alertmanager(tmp_path) as address:
        url = f"http://{address}/api/v2/alerts"
        chain = await notified_chain(ops={"url": url, "format": "alertmanager-api", "heartbeat": "1m"})
        assert await trial(chain, "ops") == ""
        assert active_alerts(url) == {}, "both were sent long ago"
        chain.world.clock.ahead += time.time() + 3600 - chain.world.clock.wall()
        await watch(chain, 60, tick_s=60)
        assert await trial(chain, "ops") == ""
        assert active_alerts(url).keys() == {("test", "info"), ("heartbeat", "info")}
