"""The section `notify` of a document."""

import pytest

from tests.support import source_documents
from tiercast_core.document import model, receivers
from tiercast_core.document.changes import as_written, diff

NOTIFY = """
notify:
  ops: {url: "https://hooks.acme.example/tiercast", after: 5m}
  chat: {url: {secret: chat-hook}, format: slack, sites: ["b0*"], severity: critical}
"""
MAIL = {
    "url": "smtp://mail.example",
    "format": "email",
    "from": "tiercast@acme.example",
    "to": ["ops@acme.example"],
}


def test_the_receivers_reach_the_coordinator_in_the_compiled_document():
    plain, document = source_documents.compiled(), source_documents.compiled(NOTIFY)
    assert receivers.of_document(model.decode(model.canonical(document))) == {
        "ops": receivers.Receiver("https://hooks.acme.example/tiercast", after="5m"),
        "chat": receivers.Receiver(receivers.SecretUrl("chat-hook"), "slack", "1m", ("b0*",), "critical"),
    }
    assert document.schema == plain.schema


def test_alertmanager_may_have_a_path_prefix():
    url = "https://acme.example/alerts/api/v2/alerts"
    assert receivers.url_advice(url, receivers.Receiver(url, "alertmanager-api")) == ""


def test_a_plan_shows_a_changed_receiver_as_it_is_written():
    old, new = (
        source_documents.compiled(NOTIFY),
        source_documents.compiled(NOTIFY, "notify: {ops: {after: 2m}}"),
    )
    shown = as_written.without_internal_labels(diff.difference(old, new, source_documents.CATALOGUE))
    assert (shown.sites, shown.settings) == ((), (diff.Change("notify.ops.after", "5m", "2m"),))
    assert not shown.affected_servers


@pytest.mark.parametrize(
    ("receiver", "key"),
    [
        ({"url": "hooks.example/T0KEN"}, "url"),
        ({"url": "file:///T0KEN"}, "url"),
        ({"url": "https://hooks.example:99999/T0KEN"}, "url"),
        ({"url": "https://hooks.example/T0KEN\r\nHost: other"}, "url"),
        ({"url": "https://user:T0KEN@hooks.example/"}, "url"),
        ({"url": {"secret": "https://hooks.example/T0KEN"}}, "url"),
        ({"url": "https://hooks.example/", "after": "soon"}, "after"),
        ({"url": "https://hooks.example/", "format": "fax"}, "format"),
        ({"url": "https://hooks.slack.com/services/T0KEN"}, "url"),
        ({"url": "https://acme.webhook.office.com/T0KEN", "format": "slack"}, "url"),
        ({"url": "http://alerts.example:9093/api/v2/alerts"}, "url"),
        ({"url": "smtp://mail.example"}, "url"),
        ({**MAIL, "url": "https://mail.example"}, "url"),
        ({**MAIL, "url": "smtp://ops:T0KEN@mail.example"}, "url"),
        ({**MAIL, "url": "smtp://mail.example:465"}, "url"),
        ({**MAIL, "url": "smtps://mail.example:587"}, "url"),
        ({"url": "http://alerts.example:9093"}, "url"),
        ({"url": "http://alerts.example:9093/api/v1/alerts"}, "url"),
        ({"url": "https://alerts.example/", "format": "alertmanager-api"}, "url"),
        ({"url": "https://alerts.example/T0KEN/api/v1/alerts", "format": "alertmanager-api"}, "url"),
        ({"url": "https://hooks.example/", "insecure_skip_verify": True}, "insecure_skip_verify"),
        ({**MAIL, "ca": "-----BEGIN CERTIFICATE-----", "insecure_skip_verify": True}, "insecure_skip_verify"),
        ({**MAIL, "to": []}, "to"),
        ({**MAIL, "to": ["ops@acme.example\r\nBcc: other@acme.example"]}, "to"),
        ({**MAIL, "from": "Tiercast"}, "from"),
        ({**MAIL, "proxy": "http://proxy.example:3128"}, "proxy"),
        ({"url": "https://hooks.example/", "to": ["ops@acme.example"]}, "to"),
        ({"url": "https://hooks.example/", "proxy": "http://user:T0KEN@proxy.example:3128"}, "proxy"),
        ({"url": "https://hooks.example/", "ca": "/etc/ssl/acme.pem"}, "ca"),
        ({"url": "https://hooks.example/", "heartbeat": "0s"}, "heartbeat"),
        ({"url": "https://hooks.example/", "web_url": "tiercast.example"}, "web_url"),
        ({"url": "https://hooks.example/", "sites": ["b1*"]}, "sites"),
    ],
)
def test_a_mistake_is_reported_where_it_is_written_without_the_url(receiver, key):
    finding = source_documents.only_finding({"notify": {"ops": receiver}})
    assert finding.path[:3] == ("notify", "ops", key)
    assert "T0KEN" not in finding.message + finding.hint
