"""The error of `kv apply` for a required field whose value should be a secret."""

import json

import anyio
import pytest

from tests.support import owned_world

pytestmark = pytest.mark.anyio
DATABASE = {"properties": {"host": {"type": "string"}, "password": {"type": "string"}}, "required": ["password"]}
SCHEMA = {"properties": {"name": {"type": "string"}, "db": DATABASE}, "required": ["db"]}


@pytest.mark.parametrize(
    ("text", "secret", "is_named"),
    [
        ("db: {host: a}", "shop/db/password", True),
        ("db: {host: a}", "production/db/password", True),
        ("name: a", "shop/db/password", True),
        ("db: {host: a}", "shop/signing", False),
    ],
)
async def test_a_missing_field_with_the_name_of_a_secret_gets_a_hint_to_keep_it_out(tmp_path, text, secret, is_named):
    await anyio.Path(schema := tmp_path / "schema.json").write_text(json.dumps(SCHEMA))
    async with (world := owned_world.World()).leader():
        assert (await world.tiercast("secret", "put", secret, "--generate")).exit == 0
        done = await world.tiercast("kv", "apply", "-", "shop/", "--schema", str(schema), stdin=text.encode())
    assert (done.exit, secret in done.stderr, "writeOnly" in done.stderr) == (3, is_named, is_named)
