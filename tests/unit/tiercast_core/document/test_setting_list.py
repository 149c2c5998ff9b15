"""Which settings of a schema count as missing."""

import pytest

from tiercast.common import key_shapes
from tiercast_core.document.key_schemas import setting_list

ADDRESS = {"properties": {"host": {"type": "string"}, "port": {"type": "integer"}}, "required": ["host"]}
SCHEMA = {
    "properties": {
        "db": ADDRESS,
        "mirror": ADDRESS,
        "limits": {"type": "object"},
        "level": {"type": "string", "default": "info"},
        "password": {"type": "string", "writeOnly": True},
    },
    "required": ["db", "limits", "level", "password"],
}


@pytest.mark.parametrize(
    ("stored", "missing"),
    [
        ((), ["db/host", "limits"]),
        (("db/host", "limits/a"), []),
        (("db/host", "limits", "mirror/port"), ["mirror/host"]),
    ],
)
def test_a_setting_is_missing_only_if_nothing_else_can_give_a_required_value(stored, missing):
    found = setting_list.find(key_shapes.Shape(SCHEMA), "", dict.fromkeys(stored, b"1"))
    assert [one.key for one in found if one.is_missing] == missing
