"""A program writes only the keys of its server, and only under the prefixes of its role."""

import types

import pytest

from nodeagent.servershell.local import local_keys
from tests.unit.nodeagent.servershell.writing_server import EVERYTHING, server
from tiercast import errors
from tiercast.api import kv
from tiercast.common import settings

pytestmark = pytest.mark.anyio


@pytest.mark.parametrize(
    ("kind", "key", "granted"),
    [
        ("send", "sales/", b"/kv/sales/"),
        ("put", "status/a1/till", b"/kv/status/a1/t"),
        ("delete", "status/a1/till", b"/kv/status/"),
    ],
)
async def test_a_role_with_its_own_user_writes_only_under_its_prefixes(tmp_path, kind, key, granted):
    writes = server(tmp_path)
    for allowed in ((), (b"/kv/flags/", b"/kv/status/a1/door")):
        with pytest.raises(errors.NotAllowedError):
            await writes.write(kind, key, b"1", allowed)
    assert not settings.ServerDirectoryLayout(tmp_path).outbox.exists()
    written, _is_committed = await writes.write(kind, key, b"1", (granted,))
    assert written.key.startswith(granted.decode())


async def test_a_program_reads_what_its_server_reports_instead_of_an_older_published_copy(tmp_path):
    writes = server(tmp_path)
    for name in ("door", "till"):
        await writes.write("put", f"status/a1/{name}", b"open", EVERYTHING)

    async def published(_selection):
        items = tuple(kv.Item(key=f"/kv/status/{name}", value="old") for name in ("a1/gone", "a1/till", "a2/till"))
        return kv.LocalKeys(generation=1, revision=7, age_s=0, items=items)

    async def read(key, allowed=EVERYTHING, *, prefix=True):
        found = await writes.read(
            local_keys.Selection(key, prefix, lambda: allowed), types.SimpleNamespace(read=published)
        )
        return {item.key.removeprefix("/kv/status/"): item.value for item in found.items}

    assert await read(b"/kv/status/") == {"a1/door": "open", "a1/till": "open", "a2/till": "old"}
    assert await read(b"/kv/status/a1/till", prefix=False) == {"a1/till": "open"}
    assert await read(b"/kv/status/a1/", (b"/kv/status/a1/d",)) == {"a1/door": "open"}


@pytest.mark.parametrize("kind", ["send", "put"])
@pytest.mark.parametrize("newest", [2, 3])
async def test_an_unknown_prefix_is_explained_by_a_waiting_revision(tmp_path, kind, newest):
    with pytest.raises(errors.UsageError) as raised:
        await server(tmp_path, newest).write(kind, "logs/a1/", b"1", EVERYTHING)
    assert ("revision 2" in raised.value.hint) is (newest == 3)
