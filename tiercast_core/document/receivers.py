"""Defines the receivers of notifications, which a `tiercast/2` document lists under `notify`.

The compiler stores the section in a label of the master site.
"""

import contextlib
import re
import urllib.parse
from collections.abc import Collection, Iterator, Mapping
from typing import Annotated, Literal

import msgspec

from tiercast.api import findings
from tiercast.common import units
from tiercast_core import role
from tiercast_core.document import model, selection
from tiercast_core.document.model import describe

LABEL = "tiercast.notify"
RULE = "S19"
RECEIVERS = 20
URL_CHARACTERS = 2000
NAME = r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$(?!\n)"
RECIPIENTS = 50

_ADDRESS = re.compile(r"[A-Za-z0-9!#$%&'*+/=?^_`{|}~.-]{1,64}@[A-Za-z0-9.-]{1,253}")
_IMPLICIT_TLS_PORT, _STARTTLS_PORTS, _ALERTMANAGER_PORT = 465, (25, 587), 9093
_ALERTS_PATH = "/api/v2/alerts"
_SERVICES = (
    ("slack", "Slack", r"https://hooks\.slack(-gov)?\.com[:/]"),
    ("teams", "Teams", r"https://[^/]*\.(webhook\.office|powerplatform|powerautomate)\.com[:/]"),
    ("alertmanager-api", "Alertmanager", r"[^?]*/api/v2/alerts/?$"),
)
"""The formats that some services require, each with the service's name and a pattern for its URLs."""


class SecretUrl(model.Struct, frozen=True):
    """A URL that is stored as a secret."""

    secret: Annotated[str, describe("The name of the secret whose value is the URL.")]


class Receiver(model.Struct, frozen=True):
    """A webhook or a mail server to which the coordinator reports problems."""

    url: Annotated[
        str | SecretUrl,
        describe(
            "The `https` or `http` address, or `smtp://[USER:PASSWORD@]HOST[:PORT]` or `smtps://...` "
            "for e-mail. Every server and every user can read the document, so use a secret if the "
            "address contains a token or a password."
        ),
    ]
    format: Annotated[
        Literal["alertmanager", "alertmanager-api", "slack", "teams", "email"],
        describe(
            "What the receiver accepts. `alertmanager` is what Alertmanager sends to a webhook, and "
            "`alertmanager-api` is what Alertmanager accepts at `/api/v2/alerts`."
        ),
    ] = "alertmanager"
    after: Annotated[
        str,
        msgspec.Meta(pattern=units.DURATION_PATTERN, examples=["30s", "5m"]),
        describe("How long a problem must last before it is reported."),
    ] = "1m"
    sites: Annotated[
        tuple[str, ...],
        describe("Names or patterns of sites. If they are given, only the problems of these sites are reported."),
    ] = ()
    severity: Annotated[Literal["warning", "critical"], describe("The lowest severity that is reported.")] = "warning"
    heartbeat: Annotated[
        Annotated[str, msgspec.Meta(pattern=units.DURATION_PATTERN, examples=["1m"])] | None,
        describe("How often the receiver also gets a message that the coordinator is running."),
    ] = None
    to: Annotated[tuple[str, ...], describe("The addresses to which an e-mail is sent.")] = ()
    sender: Annotated[str, describe("The address from which an e-mail is sent.")] = msgspec.field(
        default="", name="from"
    )
    ca: Annotated[
        str, describe("The PEM certificates of the CAs to trust instead of those of the operating system.")
    ] = ""
    proxy: Annotated[str, describe("The HTTP proxy for a webhook, as `http://HOST:PORT`.")] = ""
    web_url: Annotated[
        str, describe("The address of the web UI in links. The default is that of the first web role.")
    ] = ""
    applications: Annotated[
        tuple[str, ...], describe("If applications are given, only their problems are reported.")
    ] = ()
    insecure_skip_verify: Annotated[
        bool,
        describe(
            "Whether any certificate of the mail server is accepted. This cannot be combined with a "
            "password or with `ca`."
        ),
    ] = False

    @property
    def is_mail(self) -> bool:
        return self.format == "email"

    @property
    def heartbeat_s(self) -> float:
        """The interval of the heartbeat, or 0."""
        return units.parse_duration_s(self.heartbeat) if self.heartbeat else 0.0

    @property
    def secret(self) -> str:
        """The name of the secret that holds the URL, or an empty string."""
        return self.url.secret if isinstance(self.url, SecretUrl) else ""


Receivers = Mapping[str, Receiver]


def label(receivers: Receivers) -> dict[str, str]:
    """Return the label of the master site that holds these receivers."""
    return {LABEL: msgspec.json.encode(receivers, order="sorted").decode()} if receivers else {}


@model.cached_on_argument
def of_document(document: model.Document) -> Receivers:
    """Return the receivers of a flat document, by name."""
    for site in document.sites.values():
        if site.type != "communication" and LABEL in site.labels:
            try:
                return msgspec.json.decode(site.labels[LABEL], type=Receivers)
            except msgspec.DecodeError:
                continue  # a label that someone else wrote
    return {}


def invalid_url_reason(url: str, *, is_mail: bool = False) -> str:
    """Return what is wrong with a URL, or an empty string. The result never quotes the URL."""
    if len(url) > URL_CHARACTERS:
        return f"is too long: {len(url):,} characters (limit {URL_CHARACTERS:,})"
    if not (url.isascii() and url.isprintable()) or {" ", "\\", "{", "}"} & set(url):
        return "contains a space, a brace or another character that must be percent-encoded"
    parts = _split(url)
    is_mail_server = parts.scheme in {"smtp", "smtps"}
    if is_mail:
        is_valid = is_mail_server and parts.path in {"", "/"} and not (parts.query or parts.fragment)
        return "" if is_valid else "must have the form smtp://[USER:PASSWORD@]HOST[:PORT] or smtps://..."
    if is_mail_server:
        return "is that of a mail server, which needs `format: email`"
    is_valid = parts.scheme in {"http", "https"}
    return "" if is_valid else "must have the form https://HOST[:PORT]/PATH or http://HOST[:PORT]/PATH"


def _split(url: str) -> urllib.parse.SplitResult:
    """Return the parts of a URL. They are all empty if its host or its port is invalid."""
    with contextlib.suppress(ValueError):
        parts = urllib.parse.urlsplit(url)
        if parts.hostname and parts.port != 0:
            return parts
    return urllib.parse.urlsplit("")


def suggest_format(url: str, receiver: Receiver) -> str:
    """Return which format to set if a URL belongs to a service that does not accept the receiver's format."""
    for needed, service, pattern in _SERVICES:
        if receiver.format != needed and re.match(pattern, url, re.IGNORECASE):
            return f"{service} needs `format: {needed}`"
    return ""


def url_advice(url: str, receiver: Receiver) -> str:
    """Return how to correct a valid URL that is unlikely to work, or an empty string."""
    parts = _split(url)
    if parts.scheme == "smtp" and parts.port == _IMPLICIT_TLS_PORT:
        return f"port {_IMPLICIT_TLS_PORT} expects TLS from the start, so write `smtps://`"
    if parts.scheme == "smtps" and parts.port in _STARTTLS_PORTS:
        return "ports 25 and 587 begin without TLS, so write `smtp://`"
    if receiver.format == "alertmanager-api" and not parts.path.removesuffix("/").endswith(_ALERTS_PATH):
        return f"Alertmanager accepts alerts at a path that ends with {_ALERTS_PATH}"
    is_alertmanager = parts.port == _ALERTMANAGER_PORT and re.fullmatch(r"/?|/api(/.*)?", parts.path)
    if receiver.format == "alertmanager" and is_alertmanager:
        return f"Alertmanager itself needs `format: alertmanager-api` and the path {_ALERTS_PATH}"
    return ""


def check(
    receivers: Receivers,
    sites: Collection[str],
    collector: findings.Findings,
    applications: Collection[str] = (),
) -> None:
    """Report the mistakes in the `notify` section of a document with these sites and applications."""
    if len(receivers) > RECEIVERS:
        collector.error(RULE, ("notify",), f"too many receivers: {len(receivers):,} (limit {RECEIVERS})")
        return
    for name, receiver in receivers.items():
        path = ("notify", name)
        if not re.match(NAME, name):
            hint = "use at most 63 letters, digits, '_', '.' and '-'"
            collector.error(RULE, path, f"invalid receiver name {name[:80]!r}", hint)
        _check_url(name, receiver, collector)
        for key, fault in (*_mail_faults(receiver), *_setting_faults(receiver)):
            collector.error(RULE, (*path, key), f"`{key}` of the receiver {name} {fault}")
        for index, pattern in enumerate(receiver.sites):
            if not (pattern and any(selection.matches(site, pattern) for site in sites)):
                message = f"no site matches {pattern[:80]!r}, so the receiver {name} gets nothing for it"
                collector.warn(RULE, (*path, "sites", index), message, findings.suggest(pattern, sites, ""))
        for index, wanted in enumerate(receiver.applications):
            if wanted not in applications:
                message = f"there is no application {wanted[:80]!r}, so the receiver {name} gets nothing for it"
                collector.warn(RULE, (*path, "applications", index), message, findings.suggest(wanted, applications))


def _check_url(name: str, receiver: Receiver, collector: findings.Findings) -> None:
    path = ("notify", name)
    if isinstance(receiver.url, SecretUrl):
        if not re.fullmatch(role.SECRET_NAME, receiver.secret):
            message = f"the receiver {name} has an invalid secret name"  # it may be the URL itself
            collector.error(RULE, (*path, "url", "secret"), message, role.SECRET_NAME_RULE)
    elif fault := invalid_url_reason(receiver.url, is_mail=receiver.is_mail):
        collector.error(RULE, (*path, "url"), f"the URL of the receiver {name} {fault}")
    elif "@" in urllib.parse.urlsplit(receiver.url).netloc:
        hint = "store the URL with `tiercast secret put NAME`, and write `url: {secret: NAME}`"
        collector.error(RULE, (*path, "url"), f"the URL of the receiver {name} contains credentials", hint)
    elif advice := suggest_format(receiver.url, receiver):
        collector.error_if_changed(RULE, (*path, "url"), f"the receiver {name} will reject its messages", advice)
    elif advice := url_advice(receiver.url, receiver):
        collector.warn(RULE, (*path, "url"), f"the URL of the receiver {name} is probably wrong", advice)


def _mail_faults(receiver: Receiver) -> Iterator[tuple[str, str]]:
    for key, addresses in (("to", receiver.to), ("from", (receiver.sender,) if receiver.sender else ())):
        if bool(addresses) != receiver.is_mail:
            yield key, "must be set for `format: email`" if receiver.is_mail else "needs `format: email`"
        elif len(addresses) > RECIPIENTS:
            yield key, f"has too many addresses: {len(addresses):,} (limit {RECIPIENTS})"
        elif invalid := [one for one in addresses if not _ADDRESS.fullmatch(one)]:
            yield key, f"must contain only addresses such as ops@acme.example, not {invalid[0][:80]!r}"


def _setting_faults(receiver: Receiver) -> Iterator[tuple[str, str]]:
    if receiver.heartbeat and receiver.heartbeat_s < 1:
        yield "heartbeat", "must be at least 1s"
    if "PRIVATE KEY" in receiver.ca:
        yield "ca", "contains a private key; use only the CA's certificate"
    elif receiver.ca and "-----BEGIN CERTIFICATE-----" not in receiver.ca:
        yield "ca", "must be the text of a PEM file, which begins with -----BEGIN CERTIFICATE-----"
    if receiver.insecure_skip_verify and (receiver.ca or not receiver.is_mail):
        yield (
            "insecure_skip_verify",
            "cannot be combined with `ca`" if receiver.is_mail else "needs `format: email`",
        )
    proxy, web = _split(receiver.proxy), _split(receiver.web_url)
    if receiver.proxy and receiver.is_mail:
        yield "proxy", "cannot be used for e-mail"
    elif receiver.proxy and (
        invalid_url_reason(receiver.proxy) or proxy.scheme != "http" or not proxy.port or "@" in proxy.netloc
    ):
        yield "proxy", "must have the form http://HOST:PORT, without credentials"
    if receiver.web_url and (invalid_url_reason(receiver.web_url) or "@" in web.netloc or web.query or web.fragment):
        yield "web_url", "must have the form https://HOST[:PORT]"
