"""Recognises the roles and groups that were generated from a short name in a site or a site template."""


def is_qualified_name(short_name: str, name: str, server: str, site: str) -> bool:
    """Return whether `name` is `short_name` combined with the name of its site or its server, in either order."""
    return any(
        name in {f"{place}-{short_name}", f"{short_name}-{place}"} for place in (site, server) if place
    )


def is_numbered_name(short_name: str, name: str, server: str, site: str) -> bool:
    """Return whether `name` is `short_name`, or a copy of it, followed by a number such as `count` appends."""
    stem, _, number = name.rpartition("-")
    return number.isdecimal() and (stem == short_name or is_qualified_name(short_name, stem, server, site))
