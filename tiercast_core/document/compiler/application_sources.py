"""Compiles the `applications` section of a source document.

The templates of all applications share one namespace with the top-level templates, so the rest of the compiler treats
them alike. Only the scope of the variables depends on the application; see `layout.scopes_of`.
"""

from collections.abc import Collection

import msgspec

from tiercast.api import findings
from tiercast_core.document import applications, maintenance_windows, model, rollout_settings
from tiercast_core.document.compiler import layout, source

MAX_APPLICATIONS = 32  # each has its own part of the signed target and of an ack


def hoist_templates(document: source.SourceDocument, collector: findings.Findings) -> source.SourceDocument:
    """Return the document with the templates of its applications added to the top-level templates."""
    if not document.applications:
        return document
    if (count := len(document.applications)) > MAX_APPLICATIONS:
        message = f"the document has too many applications: {count:,} (limit {MAX_APPLICATIONS})"
        collector.error("S19", ("applications",), message)
    templates, owners = dict(document.templates), source.template_owners(document)
    for name, application in sorted(document.applications.items()):
        if name == applications.DEFAULT:
            message = f"the name {name!r} is reserved for the roles that belong to no other application"
            hint = "rename the application, or move its templates and variables to the top level"
            collector.error("S03", ("applications", name), message, hint)
        if application.window and application.rollout and application.rollout.window:
            message = "the application has both `window` and `rollout.window`, which mean the same"
            collector.error("S07", ("applications", name, "window"), message, "remove one of the two")
        for key, template in application.templates.items():
            path = ("applications", name, "templates", key)
            if key in templates:
                first = ("templates", key) if key in document.templates else source.template_path(document, key)
                message = f"the template {key} is defined both here and in {findings.format_path(first)}"
                collector.error("S03", path, message, "rename or remove one of the two templates")
            templates.setdefault(key, template)
    for key, template in templates.items():
        if template.like and template.like in owners and owners[template.like] != owners.get(key):
            base = findings.format_path(source.template_path(document, template.like))
            message = f"the template {key} extends {base}, which belongs to another application"
            hint = "put both templates into one application, or their common settings into a top-level template"
            collector.error("S08", (*source.template_path(document, key), "like"), message, hint)
    return msgspec.structs.replace(document, templates=templates)


def assign_site_variables(
    document: source.SourceDocument, generated: layout.Layout, collector: findings.Findings
) -> None:
    """Give each site the variables that the applications set for it. An entry may have the site's former name."""
    renamed = {former: site for site in generated.sites.values() for former in site.former}
    for name, application in document.applications.items():
        for key, entry in application.sites.items():
            path = ("applications", name, "sites", key)
            site = generated.sites.get(key) or renamed.get(key)
            if site is None:
                if key not in document.sites:
                    hint = "if the site was renamed, rename this entry too; if it was removed, remove this entry"
                    similar = collector.suggest(key, document.sites)
                    hint = f"{similar} Otherwise, {hint}" if similar else hint
                    collector.error("S05", path, f"there is no site named {key!r}", hint)
            elif site.name != key and site.name in application.sites:
                message = f"{key} is a former name of the site {site.name}, which has its own entry"
                collector.error("S05", path, message, "combine the two entries")
            else:
                site.application_scopes[name] = (((*path, "variables"), entry.variables),)
                if site.name != key:
                    message = f"the site {key} is now named {site.name}"
                    collector.warn("S06", path, message, f"rename this entry to {site.name}")


def flat_section(document: source.SourceDocument, templates: Collection[str]) -> dict[str, model.Application]:
    """Return the `applications` section of the flat document, which contains these `templates`."""
    if not document.applications:
        return {}
    inherited = msgspec.structs.replace(rollout_settings.of_document(document), window="")
    result = {}
    for name, application in sorted(document.applications.items()):
        written = msgspec.structs.asdict(application.rollout) if application.rollout else {}
        own = {key: value for key, value in written.items() if value is not msgspec.UNSET}
        window = own.pop("window", "") or application.window
        result[name] = model.Application(
            tuple(sorted(key for key in application.templates if key in templates)),
            msgspec.structs.replace(inherited, **own) if own else None,
            maintenance_windows.as_text(window),
        )
    return result
