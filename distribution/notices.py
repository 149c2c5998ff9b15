"""Collects the licences of everything in a release into one file."""

import email
import importlib.metadata
import pathlib
import re
from collections.abc import Iterable

from tiercast_core import _own_client

FILE = "NOTICES.txt"
_LICENCE = re.compile(r"licen[sc]e|copying|notice", re.IGNORECASE)
_EMBEDDED = pathlib.Path(__file__).with_name("licences")
"""The licences of libraries that a wheel or the manual contains without their licence."""
_RULE = "=" * 79


def _text(path: pathlib.Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace").strip()


def write(folder: pathlib.Path, others: Iterable[pathlib.Path]) -> None:
    """Write the notice of the release in `folder`. `others` are the licence files of what is not a wheel."""
    sections = {path.name: _text(path) for path in others}
    sections |= {f"{path.stem} (embedded)": _text(path) for path in _EMBEDDED.iterdir()}
    mkdocs = importlib.metadata.distribution("mkdocs")  # its search script is part of the manual
    sections[f"mkdocs {mkdocs.version}"] = (mkdocs.read_text("licenses/LICENSE") or "").strip()
    for package in sorted(folder.glob("lib/*/*.dist-info")):
        about = email.message_from_string(_text(package / "METADATA"))
        files = [path for path in sorted(package.rglob("*")) if path.is_file()]
        texts = [_text(path) for path in files if _LICENCE.search(str(path.relative_to(package)))]
        name = about["License-Expression"] or about["License"]
        sections[f"{about['Name']} {about['Version']}"] = "\n\n".join([f"License: {name}", *texts] if name else texts)
    for path in sorted(
        path for name in ("tiercast", *_own_client.PACKAGES) for path in folder.glob(f"lib/any/{name}/**/*")
    ):
        if path.is_file() and _LICENCE.search(path.name) and path.suffix != ".py":
            sections[str(path.relative_to(folder))] = _text(path)
    parts = [f"{_RULE}\n{title}\n{_RULE}\n\n{text}\n" for title, text in sorted(sections.items())]
    heading = "This release contains the following software, under these licences.\n"
    (folder / FILE).write_text("\n".join([heading, *parts]), encoding="utf-8")
