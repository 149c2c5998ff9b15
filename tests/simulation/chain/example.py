"""Writes the operator's document with the site templates of examples/chain.yaml.

The branches inherit the example's network, time zone, windows, servers and roles, and list only what steps have
changed. The role templates are those of the simulation, which cannot run Redis or nginx.
"""

import functools
import pathlib

import yaml

FILE = pathlib.Path(__file__).parents[3] / "examples" / "chain.yaml"


@functools.cache
def site_templates():
    templates = yaml.safe_load(FILE.read_text())["site_templates"]
    roles, servers = templates["branch"]["roles"], templates["branch"]["servers"]
    del roles["web"], roles["signs"]
    roles["backup"]["like"] = "report"
    roles["shop"]["name"] = "shop-{server}"
    for server in servers.values():
        server["roles"] = [role for role in server["roles"] if role in roles]
    return templates


def _template_for(servers):
    return "large-branch" if len(servers) > 2 else "branch"


def inherited(servers):
    """Return the settings that a site with these servers gets from its template."""
    merged = site_templates()["branch"] | site_templates()[_template_for(servers)]
    return {"network": merged["network"], "timezone": merged["timezone"], "window": [merged["window"]]}


def fold(document):
    """Move the servers and roles of each branch from the top level of a flat document into its site."""
    for name in [name for name in document["sites"] if name != "hq"]:
        placed = document["structure"].pop(name)
        site = {"timezone": "UTC", "window": []} | document["sites"][name]
        site = {key: value for key, value in site.items() if value != inherited(placed).get(key)}
        roles = {role: document["roles"].pop(role) for listed in placed.values() for role in listed}
        site["roles"], short_names = _roles(name, roles, placed)
        site["like"], site["servers"] = _template_for(placed), {"a": None, "b": None}
        site["names"] = {"server": next(iter(placed))[:-1] + "{server}"}  # the machines keep their names
        for server, listed in placed.items():
            entry = document["servers"].pop(server)
            entry["address"] = entry.pop("interfaces")["lan"]
            entry["roles"] = [short_names[role] for role in listed if role in short_names]
            site["servers"][server[-1]] = entry
        document["sites"][name] = site
    document["site_templates"] = site_templates()


def _roles(site, roles, placed):
    """Return the `roles` section of a site, and the short name of each role that a server has to list."""
    section, short_names = dict.fromkeys(site_templates()["branch"]["roles"]), {}
    shops = [name for name, role in roles.items() if role.get("like") == "shop"]
    is_everywhere = len(shops) == len(placed) and all(f"shop-{one}" in placed[one] for one in placed)
    if is_everywhere and all(roles[name] == roles[shops[0]] for name in shops):
        section["shop"] = roles[shops[0]]
        roles = {name: role for name, role in roles.items() if name not in shops}
    for name, role in roles.items():
        if name.startswith(f"{site}-"):
            short_names[name] = name.removeprefix(f"{site}-")
            if "group" in role:
                role["group"] = role["group"].removeprefix(f"{site}-")
        else:
            short_names[name] = "backup" if role.get("like") == "report" else name
            role["name"] = name
        section[short_names[name]] = role
    return section, short_names
