"""`examples/watch_keys.py`: keys and values that are no text, over several pages."""

import base64
import importlib.util
import itertools
import pathlib
from typing import Any

PATH = pathlib.Path(__file__).parents[3] / "examples" / "watch_keys.py"
PAIRS = [(b"/kv/a", b"\xff"), (b"/kv/b\xff", b""), (b"/kv/c", b"text")]


def coded(data: bytes) -> str:
    return base64.b64encode(data).decode()


def test_the_example_reads_every_page_and_change_as_bytes() -> None:
    spec = importlib.util.spec_from_file_location("watch_keys", PATH)
    assert spec is not None
    assert spec.loader is not None
    example = importlib.util.module_from_spec(spec)
    spec.loader.exec_module(example)
    items = [{"key": coded(key), "value": coded(value)} for key, value in PAIRS]

    class Answered(example.Keys):  # type: ignore[misc, name-defined]
        def __init__(self) -> None:
            self.has_gap = False

        def get(self, path: str, **query: str) -> dict[str, Any]:
            assert base64.b64decode(query["key"]) == b"/kv/"
            if path == "watch" and query["revision"] == "10":
                self.has_gap = True
                return {"revision": 20, "reset": True, "events": []}
            if self.has_gap:
                return {"revision": 20, "items": items[2:], "more": False}
            if path == "watch":
                return {"revision": 9, "reset": False, "events": [{"type": "delete", "item": items[1]}]}
            after = base64.b64decode(query.get("after", ""))
            rest = [item for item, (key, _) in zip(items, PAIRS, strict=True) if key > after]
            return {"revision": 8, "items": rest[:1], "more": len(rest) > 1}

    reported = list(itertools.islice(Answered().changes(b"/kv/"), 6))
    assert reported == [*PAIRS, (b"/kv/b\xff", None), (b"/kv/a", None), PAIRS[2]]
