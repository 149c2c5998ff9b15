"""Finds the changed values that would not reach the programs which read their folder."""

from collections.abc import Mapping, Sequence

from coordinator.keyspace.stages import observations, selection
from tiercast import errors
from tiercast.api import readers
from tiercast.common import key_names, wording


def describe_unused(folder: str, differences: selection.Differences, programs: Sequence[readers.Reader]) -> list[str]:
    """Return a warning if every program that gets a new value ignores its key, as after a typo."""
    kinds = {(one.prefix, one.uses): one for one in programs if one.site in differences}.values()
    if not any(one.uses for one in kinds):
        return []
    names = {one.name for own in set(differences.values()) for one in own if one.value is not None}
    unused = [
        key
        for key in sorted(folder + name.decode(errors="replace") for name in names)
        if not key_names.is_type_marker(key)
        if any(key.startswith(one.prefix) for one in kinds) and not any(one.reads(key) for one in kinds)
    ]
    return [f"no running program uses {wording.listing(map(_format, unused))}"] * bool(unused)


def check_site_values(
    folder: str, differences: selection.Differences, base: Mapping[bytes, bytes], programs: Sequence[readers.Reader]
) -> None:
    """Raise `RefusedError` if a site's own value would miss a program there, because that reads the coordinator."""
    for one in (one for one in programs if not one.server and one.state in observations.REPORTING):
        for own in sorted(differences.get(one.needs_site, ()) if one.needs_site else (), key=lambda own: own.name):
            key = folder + own.name.decode(errors="replace")
            if own.value != base.get(own.name) and not key_names.is_type_marker(key) and one.reads(key):
                raise errors.RefusedError(
                    f"{observations.describe(one)} runs at site {one.needs_site}, but would not get that site's value "
                    f"for {_format(key)}, because it reads the coordinator",
                    hint="nothing was written; start the program with --local or `tiercast.Local()`, or with --base or "
                    "allow_base=True if the base is right for it",
                )


def _format(key: str) -> str:
    return wording.escape_line_breaks(key.removeprefix(key_names.ROOT))
