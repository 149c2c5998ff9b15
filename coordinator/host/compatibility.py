"""Implements the compatibility modes, which keep the behaviour of a release wherever a later release changed it. Mode
0.1 includes mode 0.2. Mode 0.3 stands apart: it concerns only file templates, which the earlier releases did not have,
so only the compiler reads it. The *recent* modes are 0.5 and 0.6, of which the first includes the second. A system can
be in a recent mode and in an earlier one at once. docs/old-releases.md lists the differences.

The mode is a system-wide setting, and reaches each component as follows:

- The coordinator publishes the mode in the target, which is the signed object that names the active revision.
- Each server agent records the mode in a file in the server's directory. The worker processes read that file.
- The web role passes the mode to commands in a response header.

`TIERCAST_COMPAT` turns a mode on for one command or one server. A command sends that mode in a request header.
"""

import pathlib
import re
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from tiercast import errors
from tiercast.common import atomic_file, compatibility_modes, settings

if TYPE_CHECKING:
    from coordinator.config import expansion

MODE: Final = compatibility_modes.MODE
MODE_0_2: Final = compatibility_modes.MODE_0_2
MODE_0_3: Final = "0.3"
MODE_0_5: Final = "0.5"
MODE_0_6: Final = "0.6"
COMMANDS_0_6: Final = "0.6-commands"
"""Keeps the results of `rollout abort --app` and of a `send` with an ID. It is independent of all other modes."""
OFF: Final = compatibility_modes.OFF
RECENT_MODES: Final = (MODE_0_5, MODE_0_6)
VARIABLE: Final = "TIERCAST_COMPAT"
HEADER: Final = compatibility_modes.HEADER
MARKER: Final = "compatibility"
"""The file in a server's directory that records the compatibility mode. It contains a mode or `off`, and is missing
if the server has never been in a mode.
"""
_PLACEHOLDERS = ("files", "server", "address", "role", "site")
_BRACED = rf"\{{(?:{'|'.join(_PLACEHOLDERS)})\}}"
_DIFFERING = re.compile(rf"(?<![{{$%])\{{state\}}|[$%]{_BRACED}|\{{{_BRACED}\}}")

oldest = compatibility_modes.oldest


def combined_recent_mode(*modes: str) -> str:
    """Return the recent mode that includes all recent modes among `modes`, or `OFF` if there is none."""
    return next((mode for mode in RECENT_MODES if mode in modes), OFF)


def parse_mode(value: str) -> str:
    """Return the mode of this name, or `OFF` for an unknown name."""
    return value if value in {MODE_0_3, COMMANDS_0_6, *RECENT_MODES} else oldest(value)


def requested_mode(environment: Mapping[str, str]) -> str:
    """Return the mode that `TIERCAST_COMPAT` turns on. Raises `UsageError` if the variable has an unknown value."""
    value = settings.variable(environment, VARIABLE).strip()
    mode = parse_mode(value.removesuffix(".0"))
    if value and not mode:
        raise errors.UsageError(
            f"{VARIABLE} has the unknown value {value[:32]!r}",
            hint=f"set {VARIABLE} to {MODE}, {MODE_0_2}, {MODE_0_3}, {MODE_0_5}, {MODE_0_6} or {COMMANDS_0_6}, or "
            "unset the variable",
        )
    return mode


def recorded_mode(directory: str | pathlib.Path) -> str | None:
    """Return the mode that is recorded in a server's directory. Return None if the server agent has not recorded a
    mode.
    """
    try:
        with open(f"{directory}/{MARKER}", "rb") as file:  # noqa: PTH123 cheaper, and the web role asks for every response
            return oldest(file.read().decode(errors="replace"))
    except OSError:
        return None


def server_mode(directory: str | pathlib.Path, *, default: str = OFF) -> str:
    """Return the mode of the server in `directory`, or `default` if no mode is recorded there."""
    mode = recorded_mode(directory)
    return default if mode is None else mode


def is_server_in_mode_0_1(directory: str | pathlib.Path, *, default: bool = False) -> bool:
    """Return whether the server in `directory` is in mode 0.1, or `default` if no mode is recorded there."""
    return server_mode(directory, default=MODE if default else OFF) == MODE


def decide_and_record_mode(layout: settings.ServerDirectoryLayout, *, explicit: str, published: str | None) -> str:
    """Decide in which mode a server runs, record the decision and return it. Raises `OSError` on failure.

    The mode includes `explicit`. Apart from that, the first of these rules that applies decides:

    - If the coordinator has published a mode (`published`), the server follows it. A configuration that release
      0.1.0 issued contains no mode.
    - If the server has recorded a mode before, it keeps that mode.
    - Otherwise, the mode is 0.2 if the server has already run release 0.2.0, and 0.1 if it has not.
    """
    before = recorded_mode(layout.root)
    known = before if published is None else published
    if known is None:
        known = MODE_0_2 if _ran_later_release(layout) else MODE
    mode = oldest(explicit, known)
    if mode != (before or OFF):
        atomic_file.replace(layout.root, MARKER, (mode or "off").encode(), durable=False, mode=0o644)
    return mode


def _ran_later_release(layout: settings.ServerDirectoryLayout) -> bool:
    """Return whether the server has files that 0.1.0 never wrote: a program's files in `state/`, or a role's
    readiness file.
    """
    marks = (node / "ready" / node.name.partition("@")[0].split("+")[0] for node in layout.nodes.glob("*@*"))
    return any(layout.state.glob("*/files/*")) or any(mark.is_file() for mark in marks)


def fill_placeholders_0_1(text: str, values: Mapping[str, str]) -> str:
    """Replace the placeholders in `text` by the rules of release 0.1.0. That release had only five placeholders,
    and replaced them even inside other braces or after `$` and `%`.
    """
    for name in _PLACEHOLDERS:
        text = text.replace(f"{{{name}}}", values[name])
    return text


def roles_sharing_directory(node: Sequence["expansion.PlacedRole"]) -> list["expansion.PlacedRole"]:
    """Return the programs that share one working directory in mode 0.1. `node` lists the roles of one
    worker process, and the shared directory is the folder of that process.
    """
    programs = [role for role in node if role.type == "process" and not role.params.get("user")]
    return programs if len(programs) > 1 else []


def differing_placeholders(role: "expansion.PlacedRole") -> list[str]:
    """Return the placeholders in a role's parameters whose meaning changes in mode 0.1, such as
    `{state}`.
    """
    from coordinator.config import references  # noqa: PLC0415 every command imports this module, and few need that one

    texts = references.referencing_strings(role.params) if role.type == references.PROCESS else ()
    placeholders = {match[0] for _path, text in texts for match in _DIFFERING.finditer(text)}
    return sorted(placeholders.union(f"{{{reference}}}" for reference in role.references))


def roles_restarted_by_switch(node: Sequence["expansion.PlacedRole"]) -> Sequence["expansion.PlacedRole"]:
    """Return the roles that restart when mode 0.1 is switched on or off. `node` lists the roles of
    one worker process. These roles restart together or not at all.
    """
    return node if roles_sharing_directory(node) or any(map(differing_placeholders, node)) else ()
