"""Reads the site's excerpt of each revision that the server may run, and divides its roles among the applications. The
module is pure.

Invariants:

- A role of this server belongs to one application in all revisions, even in those from before that application was
  declared, and even after the active document has dropped the role.
- A role passes to another application only while both applications' revisions define it alike, so that the move
  restarts nothing.
- All roles of a worker process belong to one application.
"""

from collections.abc import Callable, Collection, Iterable, Mapping

import msgspec

from nodeagent.servershell import placement
from tiercast_core import names
from tiercast_core.document import applications, expansion, model, topology
from tiercast_core.propagation import site_reader
from tiercast_core.propagation.protocol import objects

_Role = expansion.PlacedRole
Digests = Mapping[str, names.Digest]
"""The document that each application runs."""


class Documents:
    """The excerpts of the server's documents. Each excerpt is cut and divided only once."""

    def __init__(self, body: Callable[[names.Digest], bytes | None]) -> None:
        self._body = body
        self.owners: Mapping[names.RoleName, str] = {}
        """The application of each role of this server, by the role's identity."""
        self._own: objects.Admission | None = None
        self._sites: dict[names.Digest, expansion.Expanded] = {}
        self._applications: frozenset[str] = frozenset()
        self._declared: Mapping[names.RoleName, str] = {}
        self._templates: Mapping[str | None, str] = {}
        self._parts: dict[tuple[names.Digest, str], expansion.Expanded] = {}
        self._nodes: dict[names.Digest, dict[str, list[topology.Node]]] = {}
        self._composed: tuple[Digests, expansion.Expanded] | None = None

    @property
    def has_several_applications(self) -> bool:
        """Whether the server runs several applications."""
        return len(self._applications) > 1

    def site_excerpt(self, digest: names.Digest, own: objects.Admission | None) -> expansion.Expanded | None:
        """Return the excerpt for this server's site, or None if the server lacks the document."""
        if own != self._own:
            self._own, self._sites = own, {}
            self._clear_application_caches()
        if (body := self._body(digest)) is None:
            return None
        if digest not in self._sites:
            self._sites[digest] = (
                site_reader.read(body, own.name, own.site) if own else site_reader.read(body, site_reader.NO_SERVER)
            )
        return self._sites[digest]

    def application_excerpt(
        self, digest: names.Digest, own: objects.Admission, application: str
    ) -> expansion.Expanded | None:
        """Return the site's excerpt in which the servers run only the roles of one application."""
        site = self.site_excerpt(digest, own)
        if site is None or not self.has_several_applications:
            return site
        if (digest, application) not in self._parts:
            self._parts[digest, application] = self.restrict_to(site, application)
        return self._parts[digest, application]

    def restrict_to(self, expanded: expansion.Expanded, application: str) -> expansion.Expanded:
        """Return a view of any document in which the servers run only the roles of one application."""
        if not self.has_several_applications:
            return expanded
        owner = self._application_lookup_for(expanded)
        return applications.restrict_roles(expanded, lambda placed: owner(placed) == application)

    def nodes(self, digest: names.Digest, own: objects.Admission | None, application: str) -> list[topology.Node]:
        """Return the worker processes that one application has on this server in a document."""
        return self._nodes_of(digest, own).get(application, [])

    def has_nodes(self, digest: names.Digest, own: objects.Admission) -> bool:
        """Return whether any application has a worker process on this server in a document."""
        return bool(self._nodes_of(digest, own))

    def node(self, digest: names.Digest, own: objects.Admission | None, name: str) -> topology.Node | None:
        """Return a worker process of this server as a document describes it."""
        nodes = (node for group in self._nodes_of(digest, own).values() for node in group)
        return next((node for node in nodes if node.name == name), None)

    def _nodes_of(self, digest: names.Digest, own: objects.Admission | None) -> dict[str, list[topology.Node]]:
        if (site := self.site_excerpt(digest, own)) is None:
            return {}
        if digest not in self._nodes:
            by_application = self._nodes[digest] = {}
            owner = (
                self._application_lookup_for(site)
                if self.has_several_applications
                else lambda _placed: applications.DEFAULT
            )
            for node in placement.desired_workers(own, site):
                by_application.setdefault(owner(node.roles[0]), []).append(node)
        return self._nodes[digest]

    def retain_only(self, digests: Collection[names.Digest]) -> None:
        """Forget the excerpts of all other documents."""
        if any(digest not in digests for digest in self._sites):
            self._sites = {digest: site for digest, site in self._sites.items() if digest in digests}
            self._nodes = {digest: nodes for digest, nodes in self._nodes.items() if digest in digests}
            self._parts = {key: part for key, part in self._parts.items() if key[0] in digests}

    # --- owners ------------------------------------------------------------------------------------------------------

    def former_application(self, application: str, active: names.Digest, own: objects.Admission | None) -> str:
        """Return the application that has so far run the roles which the active document gives to `application`."""
        site = self.site_excerpt(active, own)
        owners = (
            self.owners.get(placed.identity)
            for placed in self._own_roles(site)
            if site is not None and applications.of_role(site.document, placed.name) == application
        )
        return next(filter(None, owners), applications.DEFAULT)

    def assign_roles(self, active: names.Digest, running: Digests, own: objects.Admission | None) -> None:
        """Assign the roles to the applications in `running`, according to the active document."""
        before = self._applications, self._declared, self._templates, self.owners
        self._applications = frozenset(running)
        if not self.has_several_applications:
            self._declared, self._templates, self.owners = {}, {}, {}
        elif (site := self.site_excerpt(active, own)) is not None:
            document = site.document
            self._declared = {
                placed.identity: applications.of_role(document, name) for name, placed in site.roles.items()
            }
            self._templates = applications.by_template(document)
            self.owners = self._next_owners(active, running, own)
        if before != (self._applications, self._declared, self._templates, self.owners):
            self._clear_application_caches()

    def _next_owners(
        self, active: names.Digest, running: Digests, own: objects.Admission | None
    ) -> dict[names.RoleName, str]:
        roles = {
            digest: {placed.identity: placed for placed in self._own_roles(self.site_excerpt(digest, own))}
            for digest in {active, *running.values()}
        }
        owners = {}
        for identity in sorted({identity for placed in roles.values() for identity in placed}):
            old, new = self.owners.get(identity), self._declared.get(identity)
            if old and new and old != new and old in running:
                successor = running.get(new, running[applications.DEFAULT])
                is_alike = roles[running[old]].get(identity) == roles[successor].get(identity)
                new = new if is_alike else old
            if owner := new or old:
                owners[identity] = owner
        return owners

    def _own_roles(self, site: expansion.Expanded | None) -> tuple[_Role, ...]:
        return () if site is None or self._own is None else site.by_server.get(self._own.name, ())

    def _clear_application_caches(self) -> None:
        self._parts, self._nodes, self._composed = {}, {}, None

    def _application_lookup_for(self, expanded: expansion.Expanded) -> Callable[[_Role], str]:
        """Return a function that gives the application of each role of a document. Roles that share a worker process in
        a revision from before the applications stay together.
        """
        document = expanded.document
        templates = applications.by_template(document) or self._templates

        def owner(placed: _Role) -> str:
            if placed.node is not None and not placed.separate and placed.server is not None:
                sharing = (one for one in expanded.by_server[placed.server] if one.node == placed.node)
                placed = min((one for one in sharing if not one.separate), key=lambda one: one.name)
            identity = placed.identity
            name = self.owners.get(identity) or self._declared.get(identity)
            name = name or templates.get(document.roles[placed.name].like, applications.DEFAULT)
            return name if name in self._applications else applications.DEFAULT

        return owner

    # --- the server as a whole ---------------------------------------------------------------------------------------

    def composed_excerpt(self, running: Digests, own: objects.Admission | None) -> expansion.Expanded | None:
        """Return one excerpt that shows each role as its application runs it, with the settings of `default`. The
        result is only for looking things up, because nobody has validated the mixture.
        """
        base = self.site_excerpt(running[applications.DEFAULT], own)
        if base is None or own is None or len(set(running.values())) == 1:
            return base
        if self._composed is None or self._composed[0] != running:
            self._composed = dict(running), self._compose(base, running, own)
        return self._composed[1]

    def _compose(self, base: expansion.Expanded, running: Digests, own: objects.Admission) -> expansion.Expanded:
        sites = [site for digest in dict.fromkeys(running.values()) if (site := self.site_excerpt(digest, own))]
        document = _merge_documents(base.document, (site.document for site in sites))
        roles = {name: placed for site in (*sites, base) for name, placed in site.roles.items()}
        by_server: dict[names.ServerName, tuple[_Role, ...]] = dict.fromkeys(topology.site_by_server(document), ())
        for application, digest in running.items():
            part = self.application_excerpt(digest, own, application)
            for server, hosted in () if part is None else part.by_server.items():
                by_server[server] = (*by_server.get(server, ()), *hosted)
        governed = [placed for hosted in by_server.values() for placed in hosted]
        by_type: dict[names.RoleTypeName, tuple[_Role, ...]] = {}
        for placed in (one for one in governed if not one.second):
            roles[placed.name] = placed
            if placed.running:
                by_type[placed.type] = (*by_type.get(placed.type, ()), placed)
        return expansion.Expanded(document, roles, by_server, by_type, tuple(one for one in governed if one.second))


def _merge_documents(base: model.Document, others: Iterable[model.Document]) -> model.Document:
    """Return `base` with the servers, roles and templates that only the other documents have."""
    for other in others:
        placed = topology.site_by_server(base)
        structure = {site: dict(servers) for site, servers in base.structure.items()}
        for server, site in topology.site_by_server(other).items():
            if server not in placed:
                structure.setdefault(site, {})[server] = other.structure[site][server]
        base = msgspec.structs.replace(
            base,
            sites={**other.sites, **base.sites},
            servers={**other.servers, **base.servers},
            templates={**other.templates, **base.templates},
            roles={**other.roles, **base.roles},
            structure=structure,
        )
    return base
