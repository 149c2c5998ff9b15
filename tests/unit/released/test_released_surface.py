"""Each change of commands, API, document or role contract that breaks a caller is reported; additions are not."""

import copy
import pathlib
import sys
from collections.abc import Callable
from typing import Any

import pytest

from tests.released import releases, surface, surface_diff

RELEASED = releases.PREVIOUS.read("surface")
APPLY = RELEASED["commands"]["commands"]["apply"]
CFG = "/api/admin/v1/cfg"


def reported(change: Callable[[Any], object]) -> list[str]:
    """After a change of the released surface."""
    new = copy.deepcopy(RELEASED)
    change(new)
    return sorted(set(surface_diff.differences(RELEASED, new)))


def option(described: Any, command: str, name: str) -> Any:
    parameters = described["commands"]["commands"][command]["parameters"]
    return next(one for one in parameters if name in one["names"])


def schema(described: Any, name: str) -> Any:
    return described["openapi"]["components"]["schemas"][name]


@pytest.mark.parametrize(
    ("change", "named"),
    [
        (lambda new: new["commands"]["commands"].pop("apply"), "tiercast apply: the command is removed"),
        (lambda new: option(new, "apply", "--dry-run")["names"].remove("--dry-run"), "--dry-run is removed"),
        (
            lambda new: option(new, "apply", "--wait").update(default="none"),
            "the default of --wait is 'none'",
        ),
        (
            lambda new: option(new, "apply", "--wait")["choices"].remove("none"),
            "apply: --wait none is removed",
        ),
        (lambda new: new["openapi"]["paths"].pop(f"{CFG}/status"), f"GET {CFG}/status is removed"),
        (lambda new: schema(new, "Applied")["properties"].pop("rollout"), "the field rollout is removed"),
        (lambda new: schema(new, "Apply")["required"].append("message"), "request.message is required"),
        (
            lambda new: new["document"]["$defs"]["Server"]["properties"].pop("labels"),
            "the field labels is removed",
        ),
        (lambda new: new["exits"]["codes"].update(CONFLICT=5), "exit codes CONFLICT: 5 (was 4)"),
        (lambda new: new["contract"]["tiercast_core.role"].pop("Role"), "tiercast_core.role.Role is removed"),
        (lambda new: new["environment"].remove("TIERCAST_SOCKET"), "TIERCAST_SOCKET is removed"),
        (lambda new: new["answers"]["status"]["keys"].pop(".digest"), "`status` -o json: .digest is removed"),
        (lambda new: new["answers"]["status"].update(exit=5), "`status` exits with 5 (was 0)"),
        (lambda new: new["view"].pop(".revision"), "TIERCAST_SOCKET: .revision is removed"),
        (lambda new: new["metrics"].clear(), "labels of the metric tiercast_http_requests_total: removed"),
    ],
)
def test_a_change_that_breaks_a_caller_is_reported(change: Callable[[Any], object], named: str) -> None:
    assert any(named in line for line in reported(change)), reported(change)


@pytest.mark.timeout(300)  # it imports every command
def test_commands_routes_schema_and_role_contract_of_the_previous_release_are_still_offered() -> None:
    declared = surface.static(str(pathlib.Path(sys.executable).with_name("tiercast")))
    assert not sorted(set(surface_diff.differences(RELEASED, RELEASED | declared)))


def test_additions_are_compatible() -> None:
    def add(new: Any) -> None:
        new["commands"]["commands"]["more"] = APPLY
        new["commands"]["commands"]["apply"]["parameters"].append(
            {**option(new, "apply", "--dry-run"), "names": ["--more"]}
        )
        schema(new, "Applied")["properties"]["more"] = {"type": "string"}
        schema(new, "Apply")["properties"]["more"] = {"type": "string", "default": ""}
        new["answers"]["status"]["keys"][".more"] = ["string"]

    assert reported(add) == []


@pytest.mark.parametrize(
    ("kinds", "is_compatible"), [(("string", "integer", "null"), True), (("integer", "null"), False)]
)
def test_a_document_key_may_gain_a_type_but_not_lose_one(kinds: tuple[str, ...], is_compatible: bool) -> None:
    def with_types(types: tuple[str, ...]) -> Any:
        return RELEASED | {"document": {"$defs": {"Count": {"anyOf": [{"type": one} for one in types]}}}}

    found = list(surface_diff.differences(with_types(("string", "null")), with_types(kinds)))
    assert (found == []) == is_compatible
