"""Generates the roles of the templates that have `runs_with`.

Such a role is a *companion* of a role that the document places, which is its *anchor*. A team chooses the second part
of a companion's name. The two hyphens before that part keep the name apart from those that an administrator chooses,
so that a companion does not inherit the state directory of a removed role.
"""

import collections
from collections.abc import Iterable, Mapping, Sequence

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core import names
from tiercast_core.document import expansion, grants, identities, model, standby
from tiercast_core.document.compiler import counted_roles, grant_checks, layout, role_templates, source
from tiercast_core.support import role_copies

_Family = dict[str, layout.Role]
"""An anchor and its companions, by the short names with which they refer to each other."""


def anchor_templates(document: source.SourceDocument, collector: findings.Findings) -> dict[str, str]:
    """Map each template with a valid `runs_with` to the template of its anchors, and report the invalid ones."""
    templates, owners, result = document.templates, source.template_owners(document), {}
    for name, template in sorted(templates.items()):
        if template.runs_with is None:
            continue
        path, target = _path(document, name), template.runs_with
        if name not in owners:
            message = "only a template of an application can have `runs_with`"
            hint = "move the template into `applications`, or define a role and place it"
            collector.error("S08", path, message, hint)
        elif target not in templates:
            known = [other for other, owner in owners.items() if owner == owners[name] and other and other != name]
            hint = collector.suggest(target[:80], known, "name another template of the application")
            collector.error("S08", path, f"there is no template named {target[:80]!r}", hint)
        elif owners.get(target) != owners[name]:
            where = findings.format_path(source.template_path(document, target))
            message = f"`runs_with` names {where}, which does not belong to the application {owners[name]}"
            collector.error("S08", path, message, "name another template of the application")
        else:
            chain = [name]
            while target in templates and target not in chain and len(chain) <= limits.NESTING:
                chain.append(target)
                target = templates[target].runs_with or ""
            if target in chain:
                message = f"templates run with each other in a cycle: {' -> '.join((*chain, target))}"
                collector.error("S08", path, message, "let one of them run with a template that a role uses")
            elif target in templates:
                collector.error("S19", path, f"the chain of `runs_with` is too long (limit {limits.NESTING})")
            else:
                result[name] = chain[-1]
    return result


def _path(document: source.SourceDocument, template: str) -> findings.Path:
    return (*source.template_path(document, template), "runs_with")


def expand(
    document: source.SourceDocument,
    anchors: Mapping[str, str],
    generated: layout.Layout,
    collector: findings.Findings,
) -> None:
    """Add the companions to `generated`. `anchors` is the result of `anchor_templates`. Raises `LimitError` if there
    are too many roles.
    """
    if anchors:
        _Expander(document, anchors, generated, collector).expand()


def check_standbys(
    flat: model.Document,
    document: source.SourceDocument,
    generated: layout.Layout,
    collector: findings.Findings,
) -> None:
    """Check that the standbys and the data of each companion suit its anchor."""
    companions = [role for role in generated.roles.values() if role.anchor is not None]
    roles = expansion.expand(flat, referring=False).roles if companions else {}
    for role in companions:
        assert role.anchor is not None
        template, own = role.definition.field("like"), roles[names.RoleName(role.name)]
        anchor_name = names.RoleName(role.name.removesuffix(role_copies.companion_name("", template)))
        anchor = roles.get(anchor_name) or roles[names.RoleName(counted_roles.copy_name(anchor_name, 1))]
        if not own.enabled:
            continue
        if with_second := next((one for one in (anchor, own) if one.params.get("standby_on")), None):
            key = role.anchor.key if with_second is anchor else template
            message = (
                f"`runs_with` cannot be combined with `standby_on` of {key}, because the two would not "
                "share both servers"
            )
            hint = "place a role on each of the two servers, and give both roles one `group`"
        elif own.group and own.group == anchor.group and "standby" in own.params and "standby" in anchor.params:
            message = f"{template} would join the standby group of {role.anchor.key}, on the same servers"
            hint = "give the template its own `group`, or do not let it extend a template with `standby`"
        elif role.anchor.follows_labels and identities.is_stateful(own) and not standby.implies_data(own.params):
            message = (
                f"{template} is stateful, so it cannot run with {role.anchor.key}, whose servers are selected by label"
            )
            hint = "a changed label would move the role without its data, so let it run with a role that is listed"
        else:
            continue
        collector.error("S05", _path(document, template), message, hint)


class _Expander:
    def __init__(
        self,
        document: source.SourceDocument,
        anchors: Mapping[str, str],
        generated: layout.Layout,
        collector: findings.Findings,
    ) -> None:
        self._document, self._layout, self._collector = document, generated, collector
        self._anchors = anchors
        self._owners = source.template_owners(document)
        self._by_anchor: dict[str, list[str]] = collections.defaultdict(list)
        for name, anchor in anchors.items():
            self._by_anchor[anchor].append(name)
        self._definitions: dict[tuple[layout.RoleDefinition, str], layout.RoleDefinition] = {}
        self._added = collections.Counter[str]()

    def expand(self) -> None:
        copies: dict[str, list[layout.Role]] = collections.defaultdict(list)
        for role in self._layout.roles.values():
            if (like := role.definition.field("like")) in self._anchors:
                message = f"the template {like} has `runs_with`, so it is placed without a role"
                hint = f"remove the role, or remove {findings.format_path(_path(self._document, like))}"
                self._collector.error("S05", role.definition.path("like"), message, hint)
            elif like in self._owners and role.server is not None:
                copies[counted_roles.name_without_index(role)].append(role)
        families = {role: family for name, roles in copies.items() for role, family in self._families(name, roles)}
        self._assign_short_names(families)

    def _families(self, name: str, roles: Sequence[layout.Role]) -> Iterable[tuple[layout.Role, _Family]]:
        """Add the companions of one role or of all its copies, and pair each of these roles with its family."""
        anchor = roles[0]
        lineage = list(role_templates.inheritance_chain(self._document.templates, anchor.definition.field("like")))
        templates = [template for base in lineage for template in self._by_anchor.get(base, ())]
        companions = {template: self._add(name, anchor, template) for template in templates}
        family = {
            counted_roles.copy_name(short_name, role.index) if role.index else short_name: role
            for short_name in {anchor.definition.key, *(self._anchors[template] for template in templates)}
            for role in roles
        }
        family |= companions
        return [*((role, companions) for role in roles), *((role, family) for role in companions.values())]

    def _add(self, anchor_name: str, anchor: layout.Role, template: str) -> layout.Role:
        assert anchor.server is not None
        path, owner = _path(self._document, template), self._owners[template]
        name = role_copies.companion_name(anchor_name, template)
        role = layout.Role(
            name,
            self._definition(anchor.definition, template),
            anchor.site,
            anchor.server,
            path,
            anchor.of_site,
        )
        role.anchor = anchor.definition
        anchor.server.roles.append(role)
        if (other := self._layout.roles.setdefault(name, role)) is not role:
            used_by = findings.format_path(other.definition.layers[0][0])
            message = f"the generated role name {name} is already used by {used_by}"
            self._collector.error("S03", path, message, "rename the template")
        layout.check_count("roles", len(self._layout.roles), limits.ROLES, path)
        self._added[owner] += 1
        if owner in self._document.grants:
            limit = limits.ROLES // grants.SHARE
            grant_checks.check_share(owner, "roles with `runs_with`", self._added[owner], limit, path)
        return role

    def _definition(self, anchor: layout.RoleDefinition, template: str) -> layout.RoleDefinition:
        if (anchor, template) not in self._definitions:
            inherited = self._document.templates[anchor.field("like")].enabled
            is_disabled = (inherited if anchor.field("enabled") is None else anchor.field("enabled")) is False
            between = self._document.templates[template].runs_with
            while between is not None and between in self._anchors:
                is_disabled |= self._document.templates[between].enabled is False
                between = self._document.templates[between].runs_with
            written = source.SourceRole(
                like=template,
                interface=None if self._document.templates[template].interface else anchor.field("interface"),
                enabled=False if is_disabled else None,
            )
            self._definitions[anchor, template] = layout.RoleDefinition(
                role_copies.companion_name(anchor.key, template),
                ((source.template_path(self._document, template), written),),
            )
        return self._definitions[anchor, template]

    def _assign_short_names(self, families: Mapping[layout.Role, _Family]) -> None:
        """Let the roles of an application refer to a companion by its template: to the one of their own family, or else
        to the only one on their server or site. The roles of other applications never find it under that name.
        """
        located: dict[object, dict[str, list[layout.Role]]] = collections.defaultdict(dict)
        for role in (one for one in families if one.anchor is not None):
            template = role.definition.field("like")
            for location in (role.site, role.server):
                located[self._owners[template], location].setdefault(template, []).append(role)
        unique = {
            key: {name: roles[0] for name, roles in by_name.items() if len(roles) == 1}
            for key, by_name in located.items()
        }
        for role, family in families.items():
            owner = self._owners[role.definition.field("like")]
            nearby = (unique.get((owner, location), {}) for location in (role.server, role.site))
            self._layout.short_names[role] = (family, *nearby)
