"""The names that Tiercast sees.

Steps and the checker always call a site, a role or a group by its first name. A rename is only noted under `STYLE` in
the operator's document, and the names are translated in the files, arguments and output of the commands.
"""

import re

STYLE = "style"
"""The key of the operator's document that says how the document is written. Tiercast never sees this key."""


def rename(document, name, number):
    document.setdefault(STYLE, {}).setdefault("suffixes", {})[name] = f"n{number}"


def is_example(document):
    return document.get(STYLE, {}).get("example", False)


def current(document):
    """Return the written name for each first name that differs from it."""
    suffixes = document.get(STYLE, {}).get("suffixes", {})
    names = {name: name + suffix for name, suffix in suffixes.items()}
    for site, servers in document["structure"].items() if is_example(document) else ():
        prefix = f"{names.get(site, site)}-db"
        names[f"db-{site}"] = prefix + suffixes.get(f"db-{site}", "")
        for role in (role for roles in servers.values() for role in roles if role.startswith("db-")):
            names[role] = f"{prefix}{ord(role[-1]) - ord('a') + 1}{suffixes.get(role, '')}"
    return names


def translate(text, names):
    return re.sub(r"[\w-]+", lambda word: names.get(word[0], word[0]), text) if names else text
