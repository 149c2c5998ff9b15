"""Reads and sets the release of Tiercast that the servers of a document run.

The release is an artifact reference in a label of every site. Further labels ask for the replacement of outdated
worker processes. Only `tiercast upgrade` changes the labels, which the coordinator copies into every other document.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from tiercast_core import names
from tiercast_core.document import artifact_references, model
from tiercast_core.document.artifact_references import Reference

LABEL: Final = "tiercast.release"
PREVIOUS_LABEL: Final = "tiercast.previous-release"
"""A label of the master site that names the release to which `tiercast upgrade rollback` returns."""
REQUEST_LABEL: Final = "tiercast.refresh-request"
"""A label of the master site that holds a `WorkerRefreshRequest`."""
_SITE_LABELS = (LABEL, PREVIOUS_LABEL, REQUEST_LABEL)


class WorkerRefreshRequest(NamedTuple):
    """A request to replace the outdated worker processes of each server, once its agent runs `version`."""

    version: str
    revision: int
    """The revision that was active at the time of the request."""
    window: str = ""
    """The maintenance window, if it is not that of the document."""

    @property
    def id(self) -> str:
        return f"{self.version}/{self.revision}"


class Releases(NamedTuple):
    current: Reference | None = None
    """None if every server runs the version that was installed on it by hand."""
    previous: Reference | None = None
    refresh: WorkerRefreshRequest | None = None
    refreshed: Mapping[names.ServerName, str] = {}
    """The value of `model.REFRESH_LABEL` on each server that has the label."""

    @property
    def references(self) -> tuple[Reference, ...]:
        return tuple(one for one in (self.current, self.previous) if one is not None)


def version(release: Reference | None) -> str:
    return "" if release is None else release.name.rpartition("/")[2]


def _from_label(document: model.Document, label: str) -> Reference | None:
    texts = (site.labels[label] for site in document.sites.values() if label in site.labels)
    reference = artifact_references.parse(next(texts, None))
    return reference if reference is not None and reference.digest else None


def current(document: model.Document) -> Reference | None:
    return _from_label(document, LABEL)


def requested_refresh(document: model.Document) -> WorkerRefreshRequest | None:
    texts = (site.labels[REQUEST_LABEL] for site in document.sites.values() if REQUEST_LABEL in site.labels)
    try:
        return msgspec.json.decode(next(texts, ""), type=WorkerRefreshRequest)
    except msgspec.DecodeError:
        return None


def of_document(document: model.Document) -> Releases:
    labelled = (item for item in document.servers.items() if model.REFRESH_LABEL in item[1].labels)
    refreshed = {name: server.labels[model.REFRESH_LABEL] for name, server in labelled}
    return Releases(current(document), _from_label(document, PREVIOUS_LABEL), requested_refresh(document), refreshed)


def may_be_in(body: bytes) -> bool:
    """Check quickly, without decoding, whether an encoded document may have one of the labels."""
    return any(b'"%s":' % label.encode() in body for label in (LABEL, PREVIOUS_LABEL))


def labelled_sites(document: model.Document, releases: Releases) -> Mapping[names.SiteName, model.Site]:
    """Return the sites of a document, with the labels of these releases instead of their own."""
    result = {}
    for name, site in document.sites.items():
        labels = {key: value for key, value in site.labels.items() if key not in _SITE_LABELS}
        if releases.current is not None:
            labels[LABEL] = str(releases.current)
        if releases.previous is not None and site.type != "communication":
            labels[PREVIOUS_LABEL] = str(releases.previous)
        if releases.refresh is not None and site.type != "communication":
            labels[REQUEST_LABEL] = msgspec.json.encode(releases.refresh).decode()
        result[name] = site if labels == site.labels else msgspec.structs.replace(site, labels=labels)
    return result


def with_releases(document: model.Document, releases: Releases) -> model.Document:
    """Return the document with the labels of these releases, or the document itself if it has them already."""
    sites = labelled_sites(document, releases)
    relabelled = {
        name: _with_refresh(server, label)
        for name, server in document.servers.items()
        if (label := releases.refreshed.get(name)) != server.labels.get(model.REFRESH_LABEL)
    }
    if relabelled:
        document = msgspec.structs.replace(document, servers={**document.servers, **relabelled})
    return document if sites == document.sites else msgspec.structs.replace(document, sites=sites)


def _with_refresh(server: model.Server, label: str | None) -> model.Server:
    labels = {key: value for key, value in server.labels.items() if key != model.REFRESH_LABEL}
    return msgspec.structs.replace(server, labels=labels if label is None else labels | {model.REFRESH_LABEL: label})


def differ_only_in_refresh(one: model.Document, other: model.Document) -> bool:
    """Return whether nothing but requests to replace outdated worker processes lies between two documents."""
    own, others = of_document(one), of_document(other)
    return own != others and own.references == others.references and with_releases(one, others) == other
