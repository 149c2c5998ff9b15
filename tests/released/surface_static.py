"""What an installed program declares to its callers, as JSON. Run by the Python of that program, without arguments.

Commands with options and arguments, the OpenAPI document, exit codes, the contract of roles, entry points, environment
variables.
"""

import enum
import importlib
import importlib.metadata
import inspect
import json
import pathlib
import re
import typing
from typing import Any

import click
import msgspec

from coordinator.api import openapi
from coordinator.api.responses import statuses
from tiercast.common import settings
from tiercast_cli import main as cli
from tiercast_cli.console import exits

CONTRACT = ("tiercast_core.role", "tiercast_core.effects", "tiercast_core.names", "nodeagent.testing")
GROUPS = ("nodeagent.roles", "tiercast.commands", "tiercast.server")


def command(found: click.Command, context: click.Context | None) -> dict[str, Any]:
    made: dict[str, Any] = {"parameters": [parameter(one) for one in found.params if "--help" not in one.opts]}
    if isinstance(found, click.Group):
        inner = click.Context(found, info_name=found.name, parent=context)
        named = {name: found.get_command(inner, name) for name in found.list_commands(inner)}
        made["commands"] = {name: command(one, inner) for name, one in named.items() if one is not None}
    return made


def parameter(one: click.Parameter) -> dict[str, Any]:
    made: dict[str, Any] = {
        "kind": one.param_type_name,
        "names": sorted([*one.opts, *one.secondary_opts]),
        "required": one.required,
        "nargs": one.nargs,
        "type": one.type.name,
    }
    if isinstance(one.type, click.Choice):
        made["choices"] = [str(getattr(choice, "value", choice)) for choice in one.type.choices]
    if isinstance(one, click.Option):
        plain = isinstance(one.default, str | int | float | bool) and not isinstance(one.default, enum.Enum)
        made |= {"flag": one.is_flag, "multiple": one.multiple, "default": one.default if plain else None}
    return made


def member(found: Any) -> dict[str, Any]:
    """One name of a module of the contract."""
    if isinstance(found, type) and issubclass(found, enum.Enum):
        return {"enumeration": {one.name: one.value for one in found}}
    if isinstance(found, type) and issubclass(found, msgspec.Struct):
        return {"fields": [[one.name, named(one.type), one.required] for one in msgspec.structs.fields(found)]}
    if isinstance(found, type):
        methods = {name: one for name, one in vars(found).items() if inspect.isfunction(one) and name[0] != "_"}
        return {"methods": {name: str(inspect.signature(one)) for name, one in methods.items()}}
    return {"value": named(found)}


def named(found: Any) -> str:
    """A type or value as text, without addresses in memory, and with the members of a set in order."""
    if isinstance(found, set | frozenset):
        return f"set of {sorted(map(str, found))}"
    return re.sub(r"0x[0-9a-f]+", "", str(found)).replace("typing.", "").replace("<class '", "").replace("'>", "")


def module(name: str) -> dict[str, Any]:
    own = vars(importlib.import_module(name)).items()
    public = {key: one for key, one in own if key[0] != "_" and not inspect.ismodule(one) and not hasattr(typing, key)}
    return {
        key: member(one) for key, one in public.items() if getattr(one, "__module__", name) in {name, "typing", "types"}
    }


def environment() -> list[str]:
    """Variables that the program reads."""
    fields = "\n".join(settings.PREFIX + one.upper() for one in settings.Settings.__struct_fields__)
    packages = map(importlib.import_module, ("coordinator", "nodeagent", "tiercast", "tiercast_cli", "tiercast_core"))
    roots = [pathlib.Path(str(package.__file__)).parent for package in packages]
    texts = [file.read_text(encoding="utf-8") for root in roots for file in sorted(root.rglob("*.py"))]
    return sorted(set(re.findall(r"TIERCAST_[A-Z]+(?:_[A-Z]+)*", "\n".join((fields, *texts)))))


def main() -> None:
    found = {
        "commands": command(cli.root, None),
        "openapi": openapi.document(),
        "exits": {
            "codes": {one.name: one.value for one in exits.Exit},
            "of_errors": {key: int(one) for key, one in exits.BY_CODE.items()},
        },
        "http": {key: row.status for key, row in statuses.BY_CODE.items()},
        "contract": {name: module(name) for name in CONTRACT},
        "entry_points": {
            group: sorted(one.name for one in importlib.metadata.entry_points(group=group)) for group in GROUPS
        },
        "environment": environment(),
    }
    print(json.dumps(found))


if __name__ == "__main__":
    main()
