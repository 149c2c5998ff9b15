"""Recognises the roles and groups that were generated from a short name in a site or a site template."""


def is_qualified_name(short_name: str, name: str, server: str, site: str) -> bool:
    """Return whether `name` is `short_name` combined with the name of its site or its server, in either order."""
    return any(name in {f"{place}-{short_name}", f"{short_name}-{place}"} for place in (site, server) if place)


def is_numbered_name(short_name: str, name: str, server: str, site: str) -> bool:
    """Return whether `name` is `short_name`, or a copy of it, followed by a number such as `count` appends."""
    stem, _, number = name.rpartition("-")
    return number.isdecimal() and (stem == short_name or is_qualified_name(short_name, stem, server, site))


def companion_name(anchor: str, template: str) -> str:
    """Return the name of the role that a template with `runs_with` has beside the role `anchor`."""
    return f"{anchor}--{template}"


def is_companion_name(template: str, name: str) -> bool:
    """Return whether `name` is that of a role that `runs_with` has generated from this template."""
    return name.endswith(companion_name("", template))
