"""The two teams of a chain. One releases the signs, and the other one everything else.

Steps and the checker always see all templates and variables at the top level of the operator's document. `STYLE` notes
which applications are declared, with their own settings, and `fold` writes them.
"""

import copy

from tests.simulation.chain import naming

SHOP, SIGNS = "shop", "signs"
APPLICATIONS = {SIGNS: ("sign",), SHOP: ("shop", "db", "report")}
"""The templates of each application, in the order in which a chain declares the applications."""
ACCOUNT = "signs-ci"
"""The account of the token that may only deploy the signs."""
SIGN_VARIABLES = {"version": "sign_version", "banner": "banner"}
"""The variable behind each setting of a sign."""
STEP = "step"
"""The template of the signs' migration step, which is written only while the signs are declared."""


def of_program(program):
    return SIGNS if program in {"sign", STEP} else SHOP


def declared(document):
    """Return the `rollout` and the `window` of each application that a document declares."""
    return document.get(naming.STYLE, {}).get("applications", {})


def application_of(document, program):
    return next((name for name in declared(document) if program in APPLICATIONS[name]), "default")


def declare(document, count):
    known = declared(document)
    applications = {name: known.get(name, {}) for name in list(APPLICATIONS)[:count]}
    document.setdefault(naming.STYLE, {})["applications"] = applications


def fold(document, applications):
    """Move the templates of the applications, and the variables of the signs, into the section `applications`."""
    if (step := document["templates"].pop(STEP, None)) and SIGNS in applications:
        document["templates"]["sign"]["params"]["start_after"] = [STEP]
    for name, settings in applications.items():
        templates = {one: document["templates"].pop(one) for one in APPLICATIONS[name]}
        templates |= {STEP: step} if step and name == SIGNS else {}
        document.setdefault("applications", {})[name] = {**settings, "templates": templates}
    if SIGNS in applications:
        if user := document["applications"][SIGNS]["templates"]["sign"]["params"].get("user"):
            document["grants"] = {SIGNS: {"users": [user]}}
        sites = {name: _take_sign_variables(site) for name, site in document["sites"].items()}
        document["applications"][SIGNS] |= {
            "variables": _take_sign_variables(document),
            "sites": {name: {"variables": own} for name, own in sites.items() if own},
        }


def _take_sign_variables(section):
    variables = section.get("variables", {})
    return {name: variables.pop(name) for name in SIGN_VARIABLES.values() if name in variables}


def as_seen_by(document, team):
    """Return the document as if only one team existed. The other team's roles keep their places."""
    result = copy.deepcopy(document)
    own = declared(document).get(team, {})
    result.get(naming.STYLE, {}).pop("applications", None)
    for template in list(result["templates"]):
        if of_program(template) != team:
            del result["templates"][template]
    for section in (result, *result["sites"].values()):
        of_signs = _take_sign_variables(section)
        if team == SIGNS:
            section["variables"] = {
                setting: of_signs[name] for setting, name in SIGN_VARIABLES.items() if name in of_signs
            }
        if "window" in own:
            section.pop("window", None)
    result["rollout"] = result.get("rollout", {}) | own.get("rollout", {})
    result["rollout"] |= {"window": own["window"]} if "window" in own else {}
    return result
