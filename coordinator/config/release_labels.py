"""Reads and sets the release of Tiercast that the servers of a document run.

The release is an artifact reference in a label of every site, because older servers accept any label but reject
unknown keys. Only `tiercast upgrade` changes the labels. The coordinator copies them into every other document.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple

import msgspec

from coordinator import names
from coordinator.config import artifact_references, model
from coordinator.config.artifact_references import Reference

LABEL: Final = "tiercast.release"
PREVIOUS_LABEL: Final = "tiercast.previous-release"
"""A label of the master site that names the release to which `tiercast upgrade rollback` returns."""


class Releases(NamedTuple):
    current: Reference | None = None
    """None if every server runs the version that was installed on it by hand."""
    previous: Reference | None = None


def version(release: Reference | None) -> str:
    return "" if release is None else release.name.rpartition("/")[2]


def _labelled(document: model.Document, label: str) -> Reference | None:
    texts = (site.labels[label] for site in document.sites.values() if label in site.labels)
    reference = artifact_references.parse(next(texts, None))
    return reference if reference is not None and reference.digest else None


def current(document: model.Document) -> Reference | None:
    return _labelled(document, LABEL)


def of(document: model.Document) -> Releases:
    return Releases(current(document), _labelled(document, PREVIOUS_LABEL))


def may_be_in(body: bytes) -> bool:
    """Check quickly, without decoding, whether an encoded document may have one of the labels."""
    return any(b'"%s":' % label.encode() in body for label in (LABEL, PREVIOUS_LABEL))


def labelled_sites(document: model.Document, releases: Releases) -> Mapping[names.SiteName, model.Site]:
    """Return the sites of a document, with the labels of these releases instead of their own."""
    result = {}
    for name, site in document.sites.items():
        labels = {key: value for key, value in site.labels.items() if key not in {LABEL, PREVIOUS_LABEL}}
        if releases.current is not None:
            labels[LABEL] = str(releases.current)
        if releases.previous is not None and site.type != "communication":
            labels[PREVIOUS_LABEL] = str(releases.previous)
        result[name] = site if labels == site.labels else msgspec.structs.replace(site, labels=labels)
    return result


def with_releases(document: model.Document, releases: Releases) -> model.Document:
    """Return the document with the labels of these releases, or the document itself if it has them already."""
    sites = labelled_sites(document, releases)
    return document if sites == document.sites else msgspec.structs.replace(document, sites=sites)
