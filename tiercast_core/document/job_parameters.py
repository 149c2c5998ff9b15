"""Defines the parameters that a job declares, and checks the values that a request gives for them. The module is pure.

The coordinator checks the values before it signs a request, and the server checks them again with its own document.
A value reaches the program unchanged, and only as an environment variable.
"""

import re
from collections.abc import Collection, Mapping
from typing import Annotated, Any

import msgspec

from tiercast import errors
from tiercast.common import limits, wording

_NAME = re.compile(r"[A-Za-z][A-Za-z0-9_-]{0,63}")
_VARIABLE = re.compile(r"[A-Za-z_][A-Za-z0-9_]{0,99}")
_OF_THE_SYSTEM = re.compile(r"PATH|HOME|USER|LOGNAME|SHELL|LANG|IFS|ENV|(BASH|LD|LC)_.*|PYTHON.*|NODE_OPTIONS")
"""The variables that change how a program is loaded or run. A parameter sets one only if the document names it."""


class Parameter(msgspec.Struct, frozen=True, forbid_unknown_fields=True, kw_only=True):
    """A value that a user passes to one run of a job."""

    default: Annotated[
        str | int | None,
        msgspec.Meta(description="The value if the request gives none. Without a default, a value is required."),
    ] = None
    environment: Annotated[
        str | None,
        msgspec.Meta(
            description=(
                "The environment variable that receives the value. The default is the parameter's name in upper case."
            )
        ),
    ] = None


Declared = tuple[str, ...] | Mapping[str, Parameter]
"""The `parameters` of a job as they are written. A list of names declares required parameters."""


def by_name(declared: Declared) -> Mapping[str, Parameter]:
    return dict.fromkeys(declared, Parameter()) if isinstance(declared, tuple) else declared


def of_role(params: Mapping[str, Any]) -> Declared:
    """Return the parameters that a job in a valid document declares."""
    declared: Declared = msgspec.convert(params.get("parameters", ()), Declared)
    return declared


def validate_declarations(declared: Declared, variables: Collection[str], *, is_scheduled: bool) -> None:
    """Raise `ValueError` if a job's declarations are invalid. `variables` are the job's other environment variables."""
    if len(declared) > limits.JOB_PARAMETERS:
        raise ValueError(f"too many parameters: {len(declared)} (limit {limits.JOB_PARAMETERS})")
    taken = set(variables)
    for name, parameter in by_name(declared).items():
        if _NAME.fullmatch(name) is None:
            raise ValueError(
                f"invalid parameter name {name[:80]!r}: use at most 64 letters, digits, '_' and '-', "
                "and begin with a letter"
            )
        variable = _environment_variable_name(name, parameter)
        if _VARIABLE.fullmatch(variable) is None or variable.startswith("TIERCAST_"):
            raise ValueError(
                f"parameters.{name}.environment must be the name of a variable that does not begin with TIERCAST_"
            )
        if parameter.environment is None and _OF_THE_SYSTEM.fullmatch(variable):
            raise ValueError(
                f"the parameter {name} would replace the system's variable {variable}; rename the parameter, or set "
                f"parameters.{name}.environment"
            )
        if variable in taken:
            raise ValueError(f"the environment variable {variable} is set twice")
        taken.add(variable)
        if parameter.default is not None:
            if problem := _problem(name, str(parameter.default)):
                raise ValueError(problem)
        elif is_scheduled:
            raise ValueError(f"the parameter {name} must have a default, because the job has a schedule")


def environment(declared: Declared, values: Mapping[str, str]) -> dict[str, str]:
    """Return the environment variables for one run. Raises `RefusedError` for an undeclared, missing or
    invalid value.
    """
    parameters = by_name(declared)
    for name, value in values.items():
        if name not in parameters:
            known = f"its parameters are {wording.listing(parameters, limits.JOB_PARAMETERS)}"
            raise errors.RefusedError(
                f"the job has no parameter {name[:64]!r}; {known if parameters else 'it declares no parameters'}"
            )
        if problem := _problem(name, value):
            raise errors.RefusedError(problem)
    if missing := [name for name, one in parameters.items() if one.default is None and name not in values]:
        raise errors.RefusedError(f"the job requires a value for {wording.listing(missing, limits.JOB_PARAMETERS)}")
    return {
        _environment_variable_name(name, one): values.get(name, str(one.default)) for name, one in parameters.items()
    }


def _environment_variable_name(name: str, parameter: Parameter) -> str:
    return name.upper().replace("-", "_") if parameter.environment is None else parameter.environment


def _problem(name: str, value: str) -> str:
    if len(value) > limits.JOB_VALUE_CHARACTERS:
        return f"the value of {name} is too long: {len(value)} characters (limit {limits.JOB_VALUE_CHARACTERS})"
    return f"the value of {name} contains a NUL character, which is not allowed" if "\0" in value else ""
