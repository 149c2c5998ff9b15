"""Generic edits of the document: rename, move, remove and reorder its parts, and set or omit optional keys.

With `release=1`, the same apply also carries a release, as it does when several commits are applied together.
"""

import json

from tests.simulation.chain import document, naming, registry, vocabulary
from tests.simulation.chain.actions import changes

APPLIED = {"options": registry.options, "release": (0, 0, 1)}
OF_A_ROLE = {"server": registry.server, "program": ("db", "shop")}
SECTIONS = ("Site", "Server", "Role", "Params")
SETTINGS = tuple(
    f"{section}.{key}={json.dumps(value)}"
    for section in SECTIONS
    for key, values in vocabulary.drawn(vocabulary.KEYS[section]).items()
    for value in values
)
OPTIONAL = tuple(
    f"{section}.{key}"
    for section in (*SECTIONS, "Rollout")
    for key, entry in vocabulary.KEYS[section].items()
    if entry == vocabulary.OMITTED or isinstance(entry, tuple)
)


def _roles(wanted, server, program):
    """Return the roles of a server that run a program, or that are relays if the program is `ic`."""
    site = document.site_of(wanted, server)
    return [role for role in wanted["structure"][site][server] if role.startswith(f"{program}-")]


def _name_of(world, what, server, program):
    site = document.site_of(world.document, server)
    if what == "site":  # the names of the operator's secrets contain the site
        return None if world.chain.secrets else site
    if what == "group":
        groups = (world.document["roles"][role].get("group") for role in _roles(world.document, server, "db"))
        return next(groups, None)
    return next(iter(_roles(world.document, server, program)), None)


@registry.action(
    weight=9,
    when=lambda world, what, server, program, **_: _name_of(world, what, server, program),
    what=("site", "role", "group"),
    **OF_A_ROLE,
    **APPLIED,
)
def rename(world, what, server, program, options, release):
    if name := _name_of(world, what, server, program):
        number = world.number
        changes.apply(world, lambda wanted: naming.rename(wanted, name, number), options, release)


def _target(world, server, program):
    """Return another server of the site that could take the role. A data disk stays with its machine."""
    if not _roles(world.document, server, program) or (program == "db" and world.chain.directory):
        return None
    others = world.document["structure"][document.site_of(world.document, server)]
    return next((one for one in others if not _roles(world.document, one, program)), None)


@registry.action(
    weight=3,
    when=lambda world, server, what, **_: _target(world, server, what),
    often=registry.has_windows,
    what=("db", "shop", "ic", "report"),
    server=registry.server,
    **APPLIED,
)
def move(world, what, server, options, release):
    def edit(wanted):
        role, servers = _roles(wanted, server, what)[0], wanted["structure"][document.site_of(wanted, server)]
        servers[server].remove(role)
        servers[target].append(role)

    if target := _target(world, server, what):
        changes.apply(world, edit, options, release)


def _is_removable(world, what, server, **_):
    servers = world.document["structure"][document.site_of(world.document, server)]
    if what == "server":
        return len(servers) > 1 and not _roles(world.document, server, "ic")
    return _roles(world.document, server, what)


@registry.action(weight=3, when=_is_removable, what=("db", "shop", "ic", "server"), server=registry.server, **APPLIED)
def remove(world, what, server, options, release):
    def edit(wanted):
        servers = wanted["structure"][document.site_of(wanted, server)]
        for role in list(servers[server]) if what == "server" else _roles(wanted, server, what):
            document.remove_role(wanted, role)
        if what == "server":
            del servers[server], wanted["servers"][server]

    if _is_removable(world, what, server):
        changes.apply(world, edit, f"--allow-removals 9 {options}", release)


@registry.action(weight=0, server=registry.server, **APPLIED)
def remove_shop_and_tune(world, server, options, release):
    """For stories: one change removes a server's shop and alters the settings of the databases."""
    number = world.number

    def edit(wanted):
        document.remove_role(wanted, f"shop-{server}")
        wanted["variables"].update(tuning=str(number))

    changes.apply(world, edit, options, release)


def _ordered(wanted, site, what):
    return [role for server in wanted["structure"][site] for role in _roles(wanted, server, what)]


@registry.action(
    when=lambda world, what, site, **_: what == "text" or len(_ordered(world.document, site, what)) > 1,
    what=("text", "db", "ic"),
    site=registry.site,
    **APPLIED,
)
def reorder(world, what, site, options, release):
    """Reverse the `order` of a site's databases or relays, or only the order in which its roles are written."""

    def edit(wanted):
        roles = [wanted["roles"][role] for role in _ordered(wanted, site, what)]
        for role, order in zip(roles, [role["order"] for role in reversed(roles)], strict=True):
            role["order"] = order
        for listed in wanted["structure"][site].values() if what == "text" else ():
            listed.reverse()

    changes.apply(world, edit, options, release)


def _sections(wanted, section, server, program):
    """Return the maps in which a section's keys can stand. Parameters are the same for all replicas of a site."""
    site = document.site_of(wanted, server)
    if section == "Params":
        roles = [wanted["roles"][role] for role in document.roles_like(wanted, program, site)]
        return [wanted["templates"][program]["params"], *(role.get("params", {}) for role in roles)]
    return {
        "Rollout": [wanted.get("rollout", {})],
        "Site": [wanted["sites"][site]],
        "Server": [wanted["servers"][server]],
        "Role": [wanted["roles"][role] for role in _roles(wanted, server, program)],
    }[section]


@registry.action(setting=SETTINGS, **OF_A_ROLE, **APPLIED)
def set_key(world, setting, server, program, options, release):
    path, _, value = setting.partition("=")
    section, key = path.split(".")

    def edit(wanted):
        for one in _sections(wanted, section, server, program)[:1]:
            one[key] = json.loads(value)

    changes.apply(world, edit, options, release)


def _present_key(draw):
    """An optional key that the first branch has."""
    wanted = draw.world.document
    server = next(iter(wanted["structure"][draw.branches[0].name]))
    present = [
        path
        for path in OPTIONAL
        if any(path.split(".")[1] in one for one in _sections(wanted, path.split(".")[0], server, "db"))
    ]
    return draw.rng.choice(present or OPTIONAL)


@registry.action(weight=3, key=_present_key, server=registry.server, **APPLIED)
def omit(world, key, server, options, release):
    section, name = key.split(".")

    def edit(wanted):
        for program in ("db", "shop"):
            for one in _sections(wanted, section, server, program):
                one.pop(name, None)

    changes.apply(world, edit, options, release)


def _rollout_settings(draw):
    chosen = {
        key: draw.rng.choice(values)
        for key, values in vocabulary.drawn(vocabulary.KEYS["Rollout"]).items()
        if draw.rng.random() < (0.6 if key in {"stages", "keep"} else 0.2)
    }
    return json.dumps(chosen)


@registry.action(settings=_rollout_settings)
def set_rollout(world, settings):
    """Replace the document's `rollout` section. `settings` is JSON, with the stages as one text."""
    section = json.loads(settings or "{}") | {"stage_time": "3s"}
    if "stages" in section:
        section["stages"] = section["stages"].split(",")
    world.apply(lambda wanted: wanted.update(rollout=section))
