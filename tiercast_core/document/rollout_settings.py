"""Checks stages, and reads the rollout settings and the site time zones of a document.

A stored document has some of these settings in site labels (`to_stored_form`). Read them with `of_document` and
`zone_name`, never from the fields of the document. The setting `replace` is not stored at all, because only the request
that contains it needs it; see `application_sections.replaces_releases`.
"""

import datetime as dt
import functools
import re
import zoneinfo
from collections.abc import Container, Mapping, Sequence

import msgspec

from tiercast import errors
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import bandwidth, model

REST = "rest"
UTC = "UTC"
STAGE_TIME_MAX_S = 7 * 86400.0  # a longer stage is a typing mistake
TIMEZONE_LABEL = "tiercast.timezone"
ROLLOUT_LABEL = "tiercast.rollout"

_STAGE = re.compile(r"[1-9][0-9]{0,6}%?|(site|server):[^ ,]+|label:[^ ,=]+=[^,]*|rest", re.ASCII)
_RELEASED_STAGE_TIME = re.compile(r"[0-9]{1,5}[smh]")


def check_stage_time(seconds: float) -> None:
    """Raise `UsageError` if the time for which a stage must stay healthy is out of range."""
    if not 0 <= seconds <= STAGE_TIME_MAX_S:
        raise errors.UsageError(f"the stage time of the rollout must be between 0 s and 7 days, not {seconds:g} s")


def check_stages(stages: Sequence[str], *, lenient: bool = False) -> None:
    """Raise `UsageError` if a list of rollout stages is invalid. The stages are not compared with the system's
    actual servers. With `lenient`, a numeric stage is allowed even if it adds no server to the earlier stages.
    """
    if len(stages) > limits.ROLLOUT_STAGES:
        raise errors.UsageError(
            f"the rollout has too many stages: {len(stages)} (limit {limits.ROLLOUT_STAGES})",
            hint="combine stages, for example with a percentage or a label",
        )
    for index, stage in enumerate(stages):
        earlier = stages[:index]
        if not _STAGE.fullmatch(stage):
            raise errors.UsageError(
                f"{stage[:64]!r} is not a valid rollout stage",
                hint="write 1, 10%, site:NAME, server:NAME, label:KEY=VALUE or rest",
            )
        if REST in earlier:
            raise errors.UsageError(
                "`rest` must be the last stage of a rollout", hint=f"move stage {stage[:64]} before `rest`"
            )
        if stage[0].isdigit():
            _check_numeric_stage(stage, () if lenient else earlier)


def _check_numeric_stage(stage: str, earlier: Sequence[str]) -> None:
    number, is_share = int(stage.removesuffix("%")), stage.endswith("%")
    if is_share and number > 100:
        raise errors.UsageError(f"the rollout stage {stage} exceeds 100%")
    for other in earlier:
        if other[0].isdigit() and other.endswith("%") == is_share and int(other.removesuffix("%")) >= number:
            raise errors.UsageError(
                f"the rollout stage {stage} adds no server, because it is not larger than the earlier stage {other}",
                hint=(
                    "list the stages in increasing order; each number or percentage is a total that "
                    "includes the earlier stages"
                ),
            )


@functools.lru_cache(maxsize=1024)
def find_zone(name: str) -> dt.tzinfo | None:
    """Return the IANA time zone with this name, or None if there is none."""
    try:
        return dt.UTC if name == UTC else zoneinfo.ZoneInfo(name)
    except zoneinfo.ZoneInfoNotFoundError, ValueError, OSError:
        return None


def zone_name(document: model.Document, site: names.SiteName) -> str:
    """Return the name of a site's time zone. A site without one uses UTC."""
    entry = document.sites.get(site)
    return ("" if entry is None else entry.timezone or entry.labels.get(TIMEZONE_LABEL, "")) or UTC


def timezone(document: model.Document, site: names.SiteName) -> dt.tzinfo:
    """Return the time zone of a site, or UTC if this machine does not know that zone."""
    return find_zone(zone_name(document, site)) or dt.UTC


def of_document(document: model.Document) -> model.Rollout:
    """Return the rollout settings of a document."""
    if document.rollout is not None:
        return document.rollout
    for site in document.sites.values():
        if ROLLOUT_LABEL in site.labels:
            try:
                return msgspec.json.decode(site.labels[ROLLOUT_LABEL], type=model.Rollout)
            except msgspec.DecodeError:
                continue  # a label that someone else wrote
    return model.Rollout()


def of_application(document: model.Document, name: str) -> model.Rollout:
    """Return the rollout settings of an application, which are the document's unless it has its own."""
    own = document.applications.get(name)
    return (own and own.rollout) or of_document(document)


def server_labels(document: model.Document, server: names.ServerName, site: names.SiteName) -> dict[str, str]:
    """Return a server's own labels, merged over those of its site."""
    entries = (document.sites.get(site), document.servers.get(server))
    return {key: value for entry in entries if entry is not None for key, value in entry.labels.items()}


def matching_stages(server: str, site: str, labels: Mapping[str, str]) -> tuple[str, ...]:
    """Return the named stages that contain a server."""
    return f"site:{site}", f"server:{server}", *(f"label:{key}={value}" for key, value in labels.items())


def named_stages(document: model.Document, among: Container[str] | None = None) -> frozenset[str]:
    """Return the named stages that contain at least one server of a document, or one of those in `among`."""
    return frozenset(
        stage
        for site, servers in document.structure.items()
        for server in servers
        if among is None or server in among
        for stage in matching_stages(server, site, server_labels(document, server, site))
    )


def to_stored_form(document: model.Document, *, has_keep: bool = False) -> model.Document:
    """Return the form of the document that is stored and signed, in which some settings are site labels. Any change of
    this form would give unchanged documents a new digest.

    `has_keep` says whether the user has written the key `keep`. Beside a lone `auto_revert`, that key is part of the
    digest even if it has its default value.
    """
    document = _without_replace(document)
    rollout, sites = document.rollout, dict(document.sites)
    for name, site in document.sites.items():
        if site.timezone or site.bandwidth:
            moved = {TIMEZONE_LABEL: site.timezone, bandwidth.LABEL: site.bandwidth}
            labels = {**site.labels, **{label: value for label, value in moved.items() if value}}
            sites[name] = msgspec.structs.replace(site, timezone="", bandwidth="", labels=labels)
    master = next((name for name, site in sites.items() if site.type != "communication"), None)
    if rollout is not None and master is not None and _needs_label(rollout):
        only_reverts = rollout == model.Rollout(stage_time=rollout.stage_time, auto_revert=True)
        stated = {"keep": rollout.keep} if has_keep and only_reverts else {}
        text = msgspec.json.encode(msgspec.to_builtins(rollout) | stated).decode()
        labels = {**sites[master].labels, ROLLOUT_LABEL: text}
        sites[master], rollout = msgspec.structs.replace(sites[master], labels=labels), None
    if sites == document.sites:
        return document
    return msgspec.structs.replace(document, sites=sites, rollout=rollout)


def _without_replace(document: model.Document) -> model.Document:
    replace = msgspec.structs.replace
    changed = {
        name: replace(one, rollout=replace(one.rollout, replace=False))
        for name, one in document.applications.items()
        if one.rollout and one.rollout.replace
    }
    if changed:
        document = replace(document, applications={**document.applications, **changed})
    if document.rollout and document.rollout.replace:
        document = replace(document, rollout=replace(document.rollout, replace=False))
    return document


def _needs_label(rollout: model.Rollout) -> bool:
    has_labels = any(str(stage).startswith("label:") for stage in rollout.stages)
    if has_labels or not _RELEASED_STAGE_TIME.fullmatch(rollout.stage_time):
        return True
    return rollout != model.Rollout(rollout.stages, rollout.stage_time, rollout.keep)
