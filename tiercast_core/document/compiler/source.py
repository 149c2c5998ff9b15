"""Defines the `tiercast/2` document format, which extends the flat document with site templates, variables and the
selection of servers by label.

Several structs here are subclasses of those in `model`, so a field that is added to `model` is available in
`tiercast/2` too.
"""

# ruff: noqa: RUF012 msgspec gives each instance its own copy of an empty default

from collections.abc import Mapping
from typing import Annotated, Any, Literal

import msgspec

from tiercast.common import units
from tiercast_core import names
from tiercast_core.document import exec_policy, model, receivers
from tiercast_core.document.grants import Grants
from tiercast_core.document.model import describe

Variables = Mapping[str, Any]
Labels = Mapping[str, str]
Numbers = Mapping[tuple[str | int, ...], float]
"""The numbers in variables that were replaced with their spelling, such as `1.50`, by source path."""
COPIES = 100  # of one role; each has a worker process, and a larger number is probably a mistake


class _Struct(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """The base class of the structs that exist only in a source document."""


class Selection(_Struct, frozen=True):
    """Selects the servers that have all of the listed labels."""

    site_labels: Annotated[Labels, describe("Labels that the server's site must have.")] = {}
    server_labels: Annotated[Labels, describe("Labels that the server must have.")] = {}


class Names(_Struct, frozen=True):
    """Patterns for the names of the servers and roles that a site generates."""

    server: Annotated[str | None, describe("The pattern for server names. The default is `{site}-{server}`.")] = None
    role: Annotated[str | None, describe("The pattern for role names. The default is `{site}-{role}`.")] = None


class Exec(_Struct, frozen=True):
    """Allows `tiercast exec` and downloads with `tiercast cp`. Each further key allows one more thing."""

    user: Annotated[
        str,
        msgspec.Meta(pattern=exec_policy.USER, examples=["support"]),
        describe("The user that commands run as. The user must exist on each server."),
    ]
    roles: Annotated[
        tuple[str, ...],
        describe(
            "The roles that `tiercast exec --as` may run as, by their full names or by their names within the site."
        ),
    ] = ()
    upload: Annotated[bool, describe("Whether `tiercast cp` may write to the state directories of roles.")] = False
    ports: Annotated[
        tuple[Annotated[int, msgspec.Meta(ge=1, le=65535)], ...],
        describe("The TCP ports of the site's servers that `tiercast port-forward` may reach."),
    ] = ()


class SourceRole(model.Role, frozen=True):
    """A role in a `tiercast/2` document."""

    variables: Annotated[Variables, describe("Variables for this role.")] = {}
    run_on: Annotated[
        Literal["all"] | Selection | None,
        describe(
            "Runs one copy of the role on every selected server. Use this field instead of listing the "
            "role in `structure`."
        ),
    ] = None
    name: Annotated[
        str | None,
        describe("The pattern for the generated name of a role that belongs to a site or has `run_on`."),
    ] = None
    count: Annotated[
        Annotated[int, msgspec.Meta(ge=0, le=COPIES)]
        | Annotated[str, msgspec.Meta(pattern=r"^\{var:\S+\}$(?!\n)", examples=["{var:workers}"])]
        | None,
        describe(
            "Runs this many copies on the role's server. The number may be 0 or a variable. The names of the copies "
            "end in `-1`, `-2` and so on, and `{index}` is that number."
        ),
    ] = None


class SourceTemplate(model.Template, frozen=True):
    """A role template in a `tiercast/2` document."""

    type: Annotated[names.RoleTypeName, describe("The role type. A template with `like` inherits it.")] = (
        names.RoleTypeName("")
    )
    like: Annotated[str | None, describe("The template to extend.")] = None
    runs_with: Annotated[
        str | None,
        describe(
            "Another template of the same application. This template then runs beside each role of that template."
        ),
    ] = None


Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]


class PublicPorts(_Struct, frozen=True):
    """The outside ports of a port forward. A port that is not listed is the same outside and inside."""

    mic: Annotated[Port | None, describe("The outside port of the coordinator.")] = None
    ic: Annotated[Port | None, describe("The outside port of the site relay.")] = None
    ws: Annotated[Port | None, describe("The outside port of the web role.")] = None
    agent: Annotated[Port | None, describe("The outside port of the server agent.")] = None


class PublicAddress(_Struct, frozen=True):
    """The name or address under which other sites reach a server, with its forwarded ports."""

    address: Annotated[str, describe("A DNS name or an IP address.")]
    ports: Annotated[PublicPorts, describe("The forwarded ports that have another number outside.")] = PublicPorts()


class SourceServer(model.Server, frozen=True):
    """A server in the top-level `servers` section of a `tiercast/2` document."""

    interfaces: Annotated[
        Mapping[str, str],
        describe("The server's IP addresses or DNS names, by interface name. The addresses may contain variables."),
    ] = {}
    address: Annotated[
        str | None, describe("The server's IP address or DNS name. It is short for `interfaces: {lan: ADDRESS}`.")
    ] = None
    public: Annotated[
        str | PublicAddress | None,
        describe(
            "The DNS name or IP address under which other sites reach this server. In the form `HOST:PORT`, the port "
            "is the outside port of the coordinator."
        ),
    ] = None
    variables: Annotated[Variables, describe("Variables for the roles on this server.")] = {}


class SiteServer(SourceServer, frozen=True):
    """A server of a site or site template. An address alone is short for `{interfaces: {lan: ADDRESS}}`."""

    name: Annotated[str | None, describe("The pattern for the generated name of this server.")] = None
    roles: Annotated[
        tuple[str, ...] | None,
        describe(
            "The roles that run on the server: roles of the site, top-level roles, or `coordinator`, `relay` and "
            "`web`. The list replaces an inherited list."
        ),
    ] = None


class _SiteKeywords(_Struct, frozen=True, kw_only=True):
    """The fields that must not move the positional arguments of `SourceSite`."""

    cluster_address: Annotated[
        str | None,
        describe(
            "For the master site: a further DNS name or IP address that leads to any of its servers, such as that of a "
            "load balancer. Their certificates are valid for it, and clients learn it."
        ),
    ] = None


class SiteTemplate(_SiteKeywords, frozen=True):
    """The servers, roles and settings that several sites share. A site accepts the same fields."""

    like: Annotated[str | None, describe("The site template to inherit from.")] = None
    type: Annotated[
        model.SiteType | None,
        describe(
            "The type of the site. By default, the site of the coordinator is the master site, and every other site "
            "is a `communication` site."
        ),
    ] = None
    domains: Annotated[tuple[str, ...] | None, describe("The domains that the site serves.")] = None
    description: Annotated[
        str | None,
        describe("A description for people who read the document. Tiercast does not interpret it."),
    ] = None
    labels: Annotated[
        Labels,
        describe(
            "The site's labels. They are merged with the labels of the site template, and the site's "
            "values take precedence."
        ),
    ] = {}
    timezone: Annotated[
        str | None, describe("The IANA time zone of the site, such as `Europe/Berlin`. The default is UTC.")
    ] = None
    window: Annotated[
        str | tuple[str, ...] | None,
        describe(
            "The site's maintenance window, such as `Sun 02:00-06:00`, or a list of such periods. It replaces the "
            "window in the `rollout` section."
        ),
    ] = None
    bandwidth: Annotated[
        str | None,
        describe(
            "The maximum bandwidth for all transfers to and from the site together, in each direction, such as "
            "`256kbit` or `2Mbit`. The default is no limit."
        ),
    ] = None
    uplink: Annotated[
        str | None,
        describe(
            "For the master site: the maximum bandwidth for its transfers to all other sites together, such as "
            "`10Mbit`. The default is no limit."
        ),
    ] = None
    heartbeat: Annotated[
        str | None,
        describe(
            "How often the coordinator and the site exchange heartbeats while the site is idle, from `2s` (the "
            "default) to `30s`. A longer interval saves traffic, but the coordinator takes longer to notice that the "
            "site is offline."
        ),
    ] = None
    exec: Annotated[
        Exec | bool | None,
        describe(
            "Allows `tiercast exec` and `tiercast cp` at the site. `false` or `null` forbids both. With `true`, the "
            "site inherits the setting from its site template or from the top of the document."
        ),
    ] = True
    network: Annotated[
        Literal["routed", "private"] | None,
        describe("The site's kind of network. Use `private` if the site is behind NAT. The default is `routed`."),
    ] = None
    names: Annotated[Names, describe("Patterns for the names of the site's generated servers and roles.")] = Names()
    variables: Annotated[Variables, describe("Variables for the roles of the site.")] = {}
    servers: Annotated[
        Mapping[str, str | SiteServer | None],
        describe("The site's servers, by short name. The value `null` removes an inherited server."),
    ] = {}
    roles: Annotated[
        Mapping[str, SourceRole | None],
        describe(
            "The site's roles, by short name. Each role is merged with the inherited role of the same name. The value "
            "`null` removes an inherited role."
        ),
    ] = {}
    structure: Annotated[
        Mapping[str, tuple[str, ...]],
        describe(
            "Lists the roles that run on each server, using short names. An inherited role that is not listed stays "
            "on the server on which the site template places it."
        ),
    ] = {}


class SourceSite(SiteTemplate, frozen=True):
    """A site in a `tiercast/2` document."""

    former: Annotated[tuple[names.SiteName, ...], describe("The site's previous names, which state a rename.")] = ()
    new: Annotated[bool, describe("States that the site is not a renamed one, so that no rename is inferred.")] = False


class SourceDomain(model.Domain, frozen=True):
    """A domain in a `tiercast/2` document."""

    fqdn: Annotated[
        str | msgspec.UnsetType,
        describe("The fully qualified domain name. The default is a subdomain of the master domain."),
    ] = msgspec.UNSET  # type: ignore[assignment]  # compiled to the base's type


class ApplicationRollout(_Struct, frozen=True):
    """The rollout settings of an application. A setting that is missing comes from the document's `rollout`."""

    stages: Annotated[tuple[model.Stage, ...] | msgspec.UnsetType, describe("The stages, in order.")] = msgspec.UNSET
    stage_time: Annotated[
        Annotated[str, msgspec.Meta(pattern=units.DURATION_PATTERN, examples=["30s", "2m"])] | msgspec.UnsetType,
        describe("How long a stage must stay healthy."),
    ] = msgspec.UNSET
    keep: Annotated[
        Annotated[int, msgspec.Meta(ge=0)] | msgspec.UnsetType, describe("How many replicas keep running.")
    ] = msgspec.UNSET
    by: Annotated[Literal["server", "site"] | msgspec.UnsetType, describe("What the stages consist of.")] = (
        msgspec.UNSET
    )
    keep_per: Annotated[
        Literal["system", "site"] | msgspec.UnsetType | None, describe("Where `keep` counts the replicas.")
    ] = msgspec.UNSET
    window: Annotated[str | tuple[str, ...], describe("The same as the application's `window`.")] = ""
    auto_revert: Annotated[bool | msgspec.UnsetType, describe("Whether a failed change is reverted automatically.")] = (
        msgspec.UNSET
    )
    replace: Annotated[
        bool | msgspec.UnsetType, describe("Whether a new release replaces the rollout of an earlier one.")
    ] = msgspec.UNSET


class ApplicationSite(_Struct, frozen=True):
    """The settings of an application for one site."""

    variables: Annotated[Variables, describe("Variables for the application's roles at the site.")] = {}


class SourceApplication(_Struct, frozen=True):
    """Role templates whose roles are released together, and independently of all other roles."""

    variables: Annotated[Variables, describe("Variables for the application's roles.")] = {}
    sites: Annotated[
        Mapping[names.SiteName, ApplicationSite], describe("The settings for single sites, by site name.")
    ] = {}
    rollout: Annotated[ApplicationRollout | None, describe("The application's rollout settings.")] = None
    window: Annotated[
        str | tuple[str, ...],
        describe("The application's maintenance window. The default is the window of each site."),
    ] = ""
    templates: Annotated[Mapping[str, SourceTemplate], describe("The application's role templates, by name.")] = {}


class _WithApplications(model.Document, frozen=True, kw_only=True):
    """The keyword-only fields of `SourceDocument`."""

    applications: Annotated[
        Mapping[str, SourceApplication],
        describe("The applications, which are released independently, by name."),
    ] = {}  # type: ignore[assignment]  # compiled to the base's type
    grants: Annotated[Grants, describe("What each application may contain, by the application's name.")] = {}


class SourceDocument(_WithApplications, frozen=True):
    """A `tiercast/2` document as its author wrote it."""

    general: Annotated[
        model.General | msgspec.UnsetType,
        describe("Settings that identify the system. The default is the master domain of the running system."),
    ] = msgspec.UNSET  # type: ignore[assignment]  # compiled to the base's type
    domains: Annotated[Mapping[str, SourceDomain], describe("The administrative domains, by name.")] = {}
    templates: Annotated[Mapping[str, SourceTemplate], describe("The role templates, by name.")] = {}
    sites: Annotated[Mapping[names.SiteName, SourceSite], describe("The sites, by name.")] = {}  # type: ignore[assignment]  # compiled to the base's type
    servers: Annotated[Mapping[names.ServerName, SourceServer], describe("The servers, by name.")] = {}
    roles: Annotated[Mapping[names.RoleName, SourceRole], describe("The roles, by name.")] = {}
    variables: Annotated[Variables, describe("Variables for the whole system.")] = {}
    exec: Annotated[
        Exec | None,
        describe(
            "Allows `tiercast exec` and `tiercast cp` at every site that has no `exec` of its own. By "
            "default, both are forbidden."
        ),
    ] = None
    notify: Annotated[receivers.Receivers, describe("The receivers of notifications about problems, by name.")] = {}
    site_templates: Annotated[Mapping[str, SiteTemplate], describe("The site templates, by name.")] = {}


@model.cached_on_argument
def template_owners(document: SourceDocument) -> Mapping[str | None, str]:
    """Return the application of each template that is defined in one."""
    ordered = sorted(document.applications.items(), reverse=True)
    return {template: name for name, application in ordered for template in application.templates}


def template_path(document: SourceDocument, name: str) -> tuple[str, ...]:
    """Return the source path at which a role template is written."""
    owner = template_owners(document).get(name)
    return ("templates", name) if owner is None else ("applications", owner, "templates", name)


def schema_allows_key(path: tuple[str | int, ...]) -> bool:
    """Return whether `tiercast/2` allows the key at this path. It is called for keys that `tiercast/1` rejects as
    unknown.
    """
    if len(path) == 1:
        return path[0] in SourceDocument.__struct_fields__
    kind = {
        "sites": SourceSite,
        "servers": SourceServer,
        "roles": SourceRole,
        "templates": SourceTemplate,
    }.get(str(path[0]))
    return kind is not None and len(path) == 3 and path[2] in kind.__struct_fields__
