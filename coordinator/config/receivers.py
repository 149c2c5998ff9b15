"""Defines the receivers of notifications, which a `tiercast/2` document lists under `notify`.

The compiler stores the section in a label of the master site, because older servers accept any label but reject
unknown keys.
"""

import re
import urllib.parse
from collections.abc import Collection, Mapping
from typing import Annotated, Literal

import msgspec

from coordinator import role
from coordinator.config import findings, model, selection
from coordinator.config.model import described
from coordinator.support import units

LABEL = "tiercast.notify"
RULE = "S19"
RECEIVERS = 20
URL_CHARACTERS = 2000
NAME = r"^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$(?!\n)"


class SecretUrl(model.Struct, frozen=True):
    """A URL that is stored as a secret."""

    secret: Annotated[str, described("The name of the secret whose value is the URL.")]


class Receiver(model.Struct, frozen=True):
    """A webhook to which the coordinator reports problems."""

    url: Annotated[
        str | SecretUrl,
        described(
            "The HTTP or HTTPS address. Every server and every user can read the document, so use a secret if the address contains a token."
        ),
    ]
    format: Annotated[
        Literal["alertmanager", "slack"],
        described("The format of Alertmanager's webhook, or that of Slack's incoming webhooks."),
    ] = "alertmanager"
    after: Annotated[
        str,
        msgspec.Meta(pattern=units.DURATION_PATTERN, examples=["30s", "5m"]),
        described("How long a problem must last before it is reported."),
    ] = "1m"
    sites: Annotated[
        tuple[str, ...],
        described(
            "Names or patterns of sites. If they are given, only the problems of these sites are reported."
        ),
    ] = ()
    severity: Annotated[
        Literal["warning", "critical"], described("The lowest severity that is reported.")
    ] = "warning"

    @property
    def secret(self) -> str:
        """The name of the secret that holds the URL, or an empty string."""
        return self.url.secret if isinstance(self.url, SecretUrl) else ""


Receivers = Mapping[str, Receiver]


def label(receivers: Receivers) -> dict[str, str]:
    """Return the label of the master site that holds these receivers."""
    return {LABEL: msgspec.json.encode(receivers, order="sorted").decode()} if receivers else {}


@model.derived
def of(document: model.Document) -> Receivers:
    """Return the receivers of a flat document, by name."""
    for site in document.sites.values():
        if site.type != "communication" and LABEL in site.labels:
            try:
                return msgspec.json.decode(site.labels[LABEL], type=Receivers)
            except msgspec.DecodeError:
                continue  # a label that someone else wrote
    return {}


def url_fault(url: str) -> str:
    """Return what is wrong with a URL, or an empty string. The result never quotes the URL."""
    if len(url) > URL_CHARACTERS:
        return f"is too long: {len(url):,} characters (limit {URL_CHARACTERS:,})"
    if not (url.isascii() and url.isprintable()) or {" ", "\\", "{", "}"} & set(url):
        return "contains a space, a brace or another character that must be percent-encoded"
    try:
        parts = urllib.parse.urlsplit(url)
        is_valid = parts.scheme in {"http", "https"} and bool(parts.hostname) and parts.port != 0
    except ValueError:
        is_valid = False
    return "" if is_valid else "must have the form https://HOST[:PORT]/PATH or http://HOST[:PORT]/PATH"


def check(receivers: Receivers, sites: Collection[str], collector: findings.Findings) -> None:
    """Report the mistakes in the `notify` section of a document with these sites."""
    if len(receivers) > RECEIVERS:
        collector.error(RULE, ("notify",), f"too many receivers: {len(receivers):,} (limit {RECEIVERS})")
        return
    for name, receiver in receivers.items():
        path = ("notify", name)
        if not re.match(NAME, name):
            hint = "use at most 63 letters, digits, '_', '.' and '-'"
            collector.error(RULE, path, f"invalid receiver name {name[:80]!r}", hint)
        if isinstance(receiver.url, SecretUrl):
            if not re.fullmatch(role.SECRET_NAME, receiver.secret):
                message = f"the receiver {name} has an invalid secret name"  # it may be the URL itself
                collector.error(RULE, (*path, "url", "secret"), message, role.SECRET_NAME_RULE)
        elif fault := url_fault(receiver.url):
            collector.error(RULE, (*path, "url"), f"the URL of the receiver {name} {fault}")
        elif "@" in urllib.parse.urlsplit(receiver.url).netloc:
            hint = "store the URL with `tiercast secret put NAME`, and write `url: {secret: NAME}`"
            collector.error(
                RULE, (*path, "url"), f"the URL of the receiver {name} contains credentials", hint
            )
        for index, pattern in enumerate(receiver.sites):
            if not (pattern and any(selection.matches(site, pattern) for site in sites)):
                message = f"no site matches {pattern[:80]!r}, so the receiver {name} gets nothing for it"
                collector.warn(RULE, (*path, "sites", index), message, findings.near(pattern, sites, ""))
