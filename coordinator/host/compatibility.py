"""Implements the compatibility mode, which keeps the behaviour of release 0.1.0 wherever release 0.2.0 changed it.
docs/compatibility.md lists the differences.

The mode is a system-wide setting, and reaches each component as follows:

- The coordinator publishes the mode in the target, which is the signed object that names the active revision.
- Each server agent records the mode in a file in the server's directory. The worker processes read that file.
- The web role passes the mode to commands in a response header.

`TIERCAST_COMPAT=0.1` turns the mode on for one command or one server.
"""

import pathlib
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from coordinator import errors
from coordinator.host import settings

if TYPE_CHECKING:
    from coordinator.config import expansion

MODE: Final = "0.1"
"""The value of `TIERCAST_COMPAT`, of the response header and of the API's fields while the compatibility mode is
on.
"""
VARIABLE: Final = "TIERCAST_COMPAT"
HEADER: Final = "Tiercast-Compat"
MARKER: Final = "compatibility"
"""The file in a server's directory that records whether the compatibility mode is on. It contains `MODE` or `off`,
and is missing if the server has never run release 0.1.0 and has never been in the mode.
"""
_PLACEHOLDERS = ("files", "server", "address", "role", "site")
_BRACED = rf"\{{(?:{'|'.join(_PLACEHOLDERS)})\}}"
_DIFFERING = re.compile(rf"(?<![{{$%])\{{state\}}|[$%]{_BRACED}|\{{{_BRACED}\}}")


def requested(environment: Mapping[str, str]) -> bool:
    """Return whether `TIERCAST_COMPAT` turns the compatibility mode on. Raises `UsageError` if the variable has an
    unknown value.
    """
    value = settings.variable(environment, VARIABLE).strip()
    if value not in {"", MODE, f"{MODE}.0"}:
        raise errors.UsageError(
            f"{VARIABLE} has the unknown value {value[:32]!r}",
            hint=f"set {VARIABLE} to {MODE}, or unset the variable",
        )
    return bool(value)


def recorded(directory: str | pathlib.Path) -> bool | None:
    """Return the compatibility mode (on or off) that is recorded in a server's directory. Return None if the server
    agent has not recorded a mode.
    """
    try:
        return pathlib.Path(directory, MARKER).read_bytes() == MODE.encode()
    except OSError:
        return None


def on_server(directory: str | pathlib.Path, *, default: bool = False) -> bool:
    """Return whether the compatibility mode is on for the server in `directory`, or `default` if no mode is
    recorded there.
    """
    mode = recorded(directory)
    return default if mode is None else mode


def update_server(layout: settings.Layout, *, explicit: bool, published: bool | None) -> bool:
    """Decide whether a server runs in the compatibility mode, record the decision and return it. Raises `OSError`
    on failure.

    The first of these rules that applies decides:

    - If `explicit` is set, the mode is on.
    - If the coordinator has published a mode (`published`), the server follows it. A configuration that release
      0.1.0 issued contains no mode.
    - If the server has recorded a mode before, it keeps that mode.
    - Otherwise, the mode is on unless the server has already run release 0.2.0.
    """
    marker, before = layout.root / MARKER, recorded(layout.root)
    fallback_mode = not _ran_later_release(layout) if published is None and before is None else before
    enabled = bool(explicit or (fallback_mode if published is None else published))
    never_concerned = before is None and published is False and not enabled
    if enabled != before and not never_concerned:
        temporary = marker.with_suffix(".new")
        temporary.write_text(MODE if enabled else "off", encoding="utf-8")
        temporary.replace(marker)
    return enabled


def _ran_later_release(layout: settings.Layout) -> bool:
    """Return whether the server has files that 0.1.0 never wrote: a program's files in `state/`, or a role's
    readiness file.
    """
    marks = (node / "ready" / node.name.partition("@")[0].split("+")[0] for node in layout.nodes.glob("*@*"))
    return any(layout.state.glob("*/files/*")) or any(mark.is_file() for mark in marks)


def fill(text: str, values: Mapping[str, str]) -> str:
    """Replace the placeholders in `text` by the rules of release 0.1.0. That release had only five placeholders,
    and replaced them even inside other braces or after `$` and `%`.
    """
    for name in _PLACEHOLDERS:
        text = text.replace(f"{{{name}}}", values[name])
    return text


def sharing(node: Sequence["expansion.PlacedRole"]) -> list["expansion.PlacedRole"]:
    """Return the programs that share one working directory in the compatibility mode. `node` lists the roles of one
    worker process, and the shared directory is the folder of that process.
    """
    programs = [role for role in node if role.type == "process" and not role.params.get("user")]
    return programs if len(programs) > 1 else []


def differing_placeholders(role: "expansion.PlacedRole") -> list[str]:
    """Return the placeholders in a role's parameters whose meaning changes in the compatibility mode, such as
    `{state}`.
    """
    from coordinator.config import references  # noqa: PLC0415 every command imports this module, and few need that one

    texts = references.texts(role.params) if role.type == references.PROCESS else ()
    placeholders = {match[0] for _path, text in texts for match in _DIFFERING.finditer(text)}
    return sorted(placeholders.union(f"{{{reference}}}" for reference in role.references))


def affected(node: Sequence["expansion.PlacedRole"]) -> Sequence["expansion.PlacedRole"]:
    """Return the roles that restart when the compatibility mode is switched on or off. `node` lists the roles of
    one worker process. These roles restart together or not at all.
    """
    return node if sharing(node) or any(map(differing_placeholders, node)) else ()
