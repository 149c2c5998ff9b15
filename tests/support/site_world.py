"""A coordinator in the test's process with an owned, published folder `till/`, and branches that have labels."""

import json

import anyio
import msgspec

from tests.support import conditions, mic_world, owned_world
from tiercast.api import base
from tiercast.common import key_names
from tiercast_core.document import model, published_keys
from tiercast_core.propagation.keys import hash_tree, origin

V = base.Verb
SCHEMA = {
    "properties": {
        "tax": {"type": "integer"},
        "tills": {"type": "integer", "maximum": 20},
        "banner": {"type": "string"},
        "printer": {"type": "object", "properties": {"port": {"type": "string"}, "paper": {"type": "string"}}},
    },
    "required": ["tax"],
}
BASE = "tills: 2\nbanner: Welcome\n"
SECTIONS = "label:country=de:\n  tax: 19\nlabel:country=fr:\n  tax: 20\nsite:b2:\n  tills: 6\n  banner: !reset\n"
COUNTRIES = {"central": "de", "b1": "de", "b2": "de", "b3": "fr"}
_SIGNER = origin.Signer(1, 1, lambda _kind, _payload: b"")


def document(countries, publish=("till/", "flags/")):
    """Each branch has one server, which runs its relay."""
    basic = mic_world.basic()
    sites, servers, roles, structure = {}, dict(basic.servers), dict(basic.roles), dict(basic.structure)
    for name, country in countries.items():
        site = basic.sites.get(name, model.Site("communication", domains=("branch",)))
        sites[name] = msgspec.structs.replace(site, labels={"country": country})
        if name not in basic.sites:
            servers[f"{name}-a"] = model.Server(interfaces={"lan": f"10.2.{name[1:]}.1"})
            roles[f"ic-{name}"] = model.Role(type="ic", order=1)
            structure[name] = {f"{name}-a": (f"ic-{name}",)}
    domains = {**basic.domains, "branch": model.Domain(fqdn="branch.acme.example")}
    parts = {"domains": domains, "sites": sites, "servers": servers, "roles": roles, "structure": structure}
    return msgspec.structs.replace(basic, schema=model.SOURCE_SCHEMA, keys=model.Keys(publish=publish), **parts)


class World(owned_world.World):
    user = None
    """The token of the commands, unless it is the administrator's."""

    async def ask(self, served, verb, query=None, **how):
        return await super().ask(served, verb, query, **({"token": self.user} if self.user else {}) | how)

    async def label(self, countries=COUNTRIES, **how):
        """Apply a document with these sites, wait for the controller, and return the plan's warnings."""
        source = base.Source(files=(mic_world.file(document(countries, **how)),))
        plan = await self.call(V.PLAN, base.Plan(source=source))
        await self.call(V.APPLY, base.Apply(source=source))
        owned = self.served.ctx.kv.owned

        def is_current(folder):
            rows, own = owned.table_of(folder).rows, owned.sections_of(folder).by_selector
            wanted = {site: {f"label:country={one}", f"site:{site}"} & own.keys() for site, one in countries.items()}
            return wanted == {site: set(row.selectors) for site, row in rows.items()}

        await conditions.eventually(lambda: all(map(is_current, owned.sections)))
        return [one["message"] for one in plan["plan"].get("warnings", ()) if one["rule"] == "keys"]

    async def kv_apply(self, text=BASE, sections=SECTIONS, *words, schema=SCHEMA, prefix="till/", **how):
        """Run `kv apply` with files in the current directory."""
        await anyio.Path("base.yaml").write_text(text)
        for option, name, content in (("--sites", "sites.yaml", sections), ("--schema", "till.json", schema)):
            if content is not None:
                await anyio.Path(name).write_text(content if isinstance(content, str) else json.dumps(content))
                words += (option, name)
        return await self.tiercast("kv", "apply", "base.yaml", prefix, "--prune", "--yes", *words, **how)

    async def snapshot(self, site, *, waits=True):
        """Return what a leader would publish to a site now."""
        if waits:
            await anyio.wait_all_tasks_blocked()
        scan = await self.store.scan(b"/kv")
        entries = (hash_tree.Entry(*msgspec.structs.astuple(one)) for one in scan.items)
        sites = published_keys.by_site(self.served.ctx.state.document)
        return origin.Origin(sites, entries, scan.revision).snapshot(site, _SIGNER, 0.0)

    async def at(self, site, folder=b"/kv/till/", **how):
        """Return the values of a folder at a site, or None if reading the folder fails there."""
        trees = (await self.snapshot(site, **how)).trees
        if not any(folder.startswith(prefix) for prefix in trees):
            return None
        entries = (one for tree in trees.values() for _, one in hash_tree.difference(hash_tree.EMPTY, tree))
        entries = (one for one in entries if not key_names.is_type_marker(one.key))
        return {one.key[len(folder) :].decode(): one.value.decode() for one in entries if one.key.startswith(folder)}
