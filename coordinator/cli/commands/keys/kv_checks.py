"""Has the coordinator check values against their schemas before a command asks for confirmation or writes anything."""

from collections.abc import Mapping, Sequence
from typing import Final

from coordinator.cli import session
from coordinator.cli.commands.keys import kv_requests
from tiercast import errors
from tiercast.api import kv
from tiercast.common import wording

NAMED: Final = 50  # problems in one error


class SchemaError(errors.TiercastError):
    """Keys would break their schema."""

    code = "invalid"


def check_folder(console: session.Session, usage: kv.Usage, folder: bytes, values: Mapping[bytes, bytes]) -> None:
    """Raise `SchemaError` unless a folder may have exactly these keys. This includes rules such as `required`."""
    problems: list[kv.SchemaProblem] = []
    for prefix in map(str.encode, usage.schema_prefixes):
        inside = {key: value for key, value in values.items() if key.startswith(prefix)}
        if inside or folder.startswith(prefix):
            problems += _request(console, max(prefix, folder, key=len), inside, is_complete=True)
    _raise_for(problems)


def check_each(console: session.Session, usage: kv.Usage, values: Mapping[bytes, bytes]) -> None:
    """Raise `SchemaError` unless each value may be written."""
    problems: list[kv.SchemaProblem] = []
    for prefix in map(str.encode, usage.schema_prefixes):
        inside = (key for key in values if key.startswith(prefix))
        for keys in kv_requests.batches(inside, values, usage.txn_conditions):
            folder = kv_requests.common_prefix(keys).rpartition(b"/")[0] + b"/"  # the token may have no wider scope
            problems += _request(console, folder, {key: values[key] for key in keys}, is_complete=False)
    _raise_for(problems)


def _request(
    console: session.Session, folder: bytes, values: Mapping[bytes, bytes], *, is_complete: bool
) -> Sequence[kv.SchemaProblem]:
    texts = {key[len(folder) :].decode(errors="replace"): data.decode(errors="replace") for key, data in values.items()}
    request = {"prefix": folder.decode(errors="replace"), "values": texts, "partial": not is_complete}
    return kv_requests.post(console, "check", request).as_(kv.Checked).problems


def _raise_for(problems: Sequence[kv.SchemaProblem]) -> None:
    if problems:
        lines = (wording.escape_line_breaks(f"{one.key}: {one.message}") for one in problems)
        listed = wording.listing(lines, NAMED, separator="\n  ")
        raise SchemaError(
            f"nothing was written, because the keys would break their schema:\n  {listed}",
            hint="the schema is under `keys.schemas` in the document",
        )
