"""The operator's document, as plain data.

Every setting that the operator changes gets the number of that change as its value, such as `VERSION=7`. A program's
environment therefore shows which changes have reached it, and the checker needs no help from the product.
"""

import copy
import json
import re

from tests.simulation.chain import example, naming, shapes, teams

BIN = "/proc/self/cwd/bin"  # the same text in every run, so that the digests are the same
DISKS = "/proc/self/cwd/disks"
HEAD_ADDRESS = "10.0.0.11"
PUBLIC_NAME = "hq.acme.example"
SHOP_PORT, DATABASE_PORT, PRINTER_PORT, SIGN_PORT = 8000, 6379, 9100, 9200
SETTINGS = {
    "shop": ("version", "tax"),
    "db": ("tuning",),
    "report": ("version",),
    "printer": ("driver",),
    "sign": tuple(teams.SIGN_VARIABLES),
}
"""The settings that each program gets in its environment."""


def first(chain, branches):
    document = {
        "schema": "tiercast/2",
        "general": {"master_domain": "acme"},
        "domains": {"acme": {"fqdn": "acme.example"}},
        "variables": {"version": "0", "tax": "0", "tuning": "0", "driver": "0"},
        "templates": _templates(chain),
        "sites": {"hq": {"type": "master_communication", "domains": ["acme"]}},
        "servers": {"hq1": {"interfaces": {"lan": HEAD_ADDRESS}}},
        "roles": {f"{kind}1": {"type": kind, "order": 1} for kind in ("mic", "dc", "ws", "ic")},
        "structure": {"hq": {"hq1": ["mic1", "dc1", "ws1", "ic1"]}},
    }
    if chain.public:
        document["servers"]["hq1"]["public"] = PUBLIC_NAME
    if chain.keys:
        document["keys"] = {
            "publish": ["flags/"],
            "report": ["status/{server}/"],
            "outbox": ["sales/{site}/{server}/"],
        }
    if chain.window:
        document["rollout"] = {"window": chain.window}
    if chain.stages:
        document.setdefault("rollout", {}).update(stages=chain.stages.split(","), stage_time="3s")
    if chain.example:
        document[naming.STYLE] = {"example": True}
    if any(branch.signs for branch in branches):
        _add_sign_template(document, chain)
        teams.declare(document, chain.applications)
    for branch in branches:
        add_branch(document, branch)
    return document


def _templates(chain):
    rarely = {"interval": "1h"}  # a simulated program that is running is healthy
    params = {
        "shop": {"ready": {"tcp": SHOP_PORT, **rarely}},
        "report": {"schedule": "0 2 * * *"},
        "db": {"stateful": True, "ready": {"tcp": DATABASE_PORT, **rarely}, "stop": {"timeout": "10s"}},
        "printer": {"ready": {"tcp": PRINTER_PORT, **rarely}},
    }
    for name, one in params.items():
        one["command"] = [f"{BIN}/{name}"]
        one["environment"] = {setting.upper(): f"{{var:{setting}}}" for setting in SETTINGS[name]}
        if chain.artifacts and name in {"shop", "report"}:
            one["artifacts"] = {"app": "shop/{var:version}"}
            one["environment"]["RELEASE"] = "{artifact:app}"
        if chain.secrets and name in {"shop", "db"}:
            owner = "db" if chain.clients else name
            one["secrets"] = {"password": {"from": owner + "/{site}", "environment": "PASSWORD"}}
    return {name: {"type": "job" if name == "report" else "process", "params": one} for name, one in params.items()}


def _add_sign_template(document, chain):
    environment = {setting.upper(): f"{{var:{name}}}" for setting, name in teams.SIGN_VARIABLES.items()}
    params = {
        "command": [f"{BIN}/sign"],
        "environment": environment,
        "ready": {"tcp": SIGN_PORT, "interval": "1h"},
    }
    if chain.grants:  # a grant adds this variable, so the signs would otherwise restart whenever they are declared
        params["user"], environment["TIERCAST_NO_NEW_PRIVILEGES"] = teams.SIGNS, "1"
    document["templates"]["sign"] = {"type": "process", "params": params}
    document["variables"] |= dict.fromkeys(teams.SIGN_VARIABLES.values(), "0")


def address(branch, server):
    """All private branches use the same addresses."""
    host = 11 + shapes.LETTERS.index(server[-1])
    return f"192.168.1.{host}" if branch.private else f"10.1.{branch.name[1:]}.{host}"


def add_branch(document, branch):
    servers = branch.server_names
    document["sites"][branch.name] = {"type": "communication", "timezone": branch.zone, "variables": {}}
    document["sites"][branch.name]["labels"] = {"ring": "pilot" if branch.name == "b1" else "main"}
    if branch.private:
        document["sites"][branch.name]["network"] = "private"
    if is_example := naming.is_example(document):
        document["sites"][branch.name] |= example.inherited(servers)
    document["structure"][branch.name] = {server: [] for server in servers}
    for server in servers:
        document["servers"][server] = {"interfaces": {"lan": address(branch, server)}}
    for order, server in enumerate(servers[: branch.relays], 1):
        place(document, f"ic-{server}", server, {"type": "ic", "order": order})
    for server in servers[: branch.shops]:
        place(document, f"shop-{server}", server, {"like": "shop"})
    for server in servers[: branch.printers]:
        place(document, f"printer-{server}", server, {"like": "printer"})
    for server in servers[: branch.signs]:
        place(document, f"sign-{server}", server, {"like": "sign"})
    for_jobs, for_databases = (servers[:2][::-1], servers) if is_example else (servers, servers[::-1])
    for server in for_jobs[: branch.jobs]:
        place(document, f"report-{server}", server, {"like": "report"})
    for order, server in enumerate(for_databases[: branch.databases], 1):
        add_database(document, server, order)


def remove_branch(document, site):
    for server, roles in document["structure"].pop(site).items():
        del document["servers"][server]
        for role in roles:
            del document["roles"][role]
    del document["sites"][site]


def add_database(document, server, order):
    """Add an instance to the database of a site. With its second instance, the database becomes a standby group."""
    site = site_of(document, server)
    place(document, f"db-{server}", server, {"like": "db", "order": order})
    instances = roles_like(document, "db", site)
    for role in instances if len(instances) > 1 else ():
        document["roles"][role]["group"] = f"db-{site}"
        document["roles"][role].setdefault("params", {}).update(
            standby=[f"{BIN}/db", "{active}"],
            **{one: [f"{BIN}/{one}"] for one in ("synced", "promote", "position")},
        )


def connect(document, chain):
    """Give each database its disk, each shop the address of its site's database, and each sign the port of the
    shop that it calls, if the chain has them.
    """
    placed = places(document)
    for site in document["sites"]:
        databases = roles_like(document, "db", site)
        for role in databases if chain.directory else ():
            params, disk = document["roles"][role].setdefault("params", {}), f"{DISKS}/{placed[role][1]}"
            if not params.get("directory", "").startswith(f"{disk}/"):
                params["directory"] = disk
        for role in roles_like(document, "shop", site) if chain.clients else ():
            environment = document["roles"][role].setdefault("params", {}).setdefault("environment", {})
            references = [f"{{address:{one}}}" for one in databases]
            if environment.get("DB") not in references:
                environment.pop("DB", None)
                environment.update({"DB": references[0]} if references else {})
        for role in roles_like(document, "sign", site) if chain.calls else ():
            environment = document["roles"][role].setdefault("params", {}).setdefault("environment", {})
            called = called_server(chain, placed[role][1])
            shops = [one for one in roles_like(document, "shop", site) if placed[one][1] == called]
            environment.pop("SHOP_PORT", None)
            environment.update({"SHOP_PORT": f"{{port:{shops[0]}}}"} if shops else {})


def called_server(chain, server):
    """Return the server whose shop the sign on a server calls. Neighbouring servers call each other in pairs."""
    return server[:-1] + "badcf"[shapes.LETTERS.index(server[-1])] if chain.calls == 2 else server


def shop_port(document):
    return document["templates"]["shop"]["params"]["ready"]["tcp"]


def set_shop_port(document, port):
    params = document["templates"]["shop"]["params"]
    params["ready"]["tcp"], params["environment"]["PORT"] = port, str(port)


def place(document, role, server, definition):
    document["roles"][role] = definition
    document["structure"][site_of(document, server)][server].append(role)


def remove_role(document, role):
    del document["roles"][role]
    site, server = places(document)[role]
    document["structure"][site][server].remove(role)


def site_of(document, server):
    return next((site for site, servers in document["structure"].items() if server in servers), None)


def places(document):
    """Return the site and the server of each role."""
    return {
        role: (site, server)
        for site, servers in document["structure"].items()
        for server, roles in servers.items()
        for role in roles
    }


def roles_like(document, template, site):
    placed = places(document)
    return [
        name for name, role in document["roles"].items() if role.get("like") == template and placed[name][0] == site
    ]


def programs(document, secrets):
    """Return, for each role that runs a program, its settings as numbers, and the rest of its definition as text."""
    found, placed, names = {}, places(document), naming.current(document)
    for name, (site, server) in placed.items():
        role = document["roles"][name]
        if role.get("like") not in SETTINGS:
            continue
        template = document["templates"][role["like"]]
        variables = document["variables"] | document["sites"][site].get("variables", {})
        sources = teams.SIGN_VARIABLES if role["like"] == "sign" else {}
        settings = {one: int(variables[sources.get(one, one)]) for one in SETTINGS[role["like"]]}
        if "secrets" in template["params"]:
            settings["password"] = secrets.get(password_name(document, role["like"], site), 0)
        rest = [role, template, server, document["servers"][server]]
        rest += [names.get(one) for one in (name, site, role.get("group"))]
        if "DB" in role.get("params", {}).get("environment", {}):
            databases = roles_like(document, "db", site)
            rest += [(names.get(one), document["servers"][placed[one][1]]["interfaces"]) for one in databases]
        if "SHOP_PORT" in role.get("params", {}).get("environment", {}):
            rest += [shop_port(document), *map(names.get, roles_like(document, "shop", site))]
        if role["like"] == "sign" and teams.SIGNS in teams.declared(document):
            rest.append(document["templates"].get(teams.STEP))  # the sign starts after its step
        found[name] = (settings, json.dumps(rest, sort_keys=True))
    return found


def password_name(document, program, site):
    """Return the name of the secret with a program's password, or None if the program has no password."""
    secrets = document["templates"][program]["params"].get("secrets")
    return secrets and secrets["password"]["from"].replace("{site}", site)


def secret_names(document, only_server=None):
    """The secrets that the operator must set or, with a server, all secrets that the server needs."""
    names = set()
    for name, (site, server) in places(document).items():
        if only_server not in {None, server}:
            continue
        params = document["templates"].get(document["roles"][name].get("like"), {}).get("params", {})
        names.update(re.sub("{site}", site, one["from"]) for one in params.get("secrets", {}).values())
        generated = document["roles"][name].get("params", {}).get("secrets", {}) if only_server else {}
        names.update(one["from"] for one in generated.values())
    return sorted(names)


def written(document):
    """Return the text of the operator's file."""
    flat = json.dumps({key: value for key, value in document.items() if key != naming.STYLE})
    result = json.loads(naming.translate(flat, naming.current(document)))
    teams.fold(result, teams.declared(document))
    if naming.is_example(document):
        example.fold(result)
    return json.dumps(result)


def edited(document, edit):
    result = copy.deepcopy(document)
    edit(result)
    return result
