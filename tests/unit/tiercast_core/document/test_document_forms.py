"""One document gives one result in every form that editors, consoles, other systems and our own commands save it in."""

import json
import os
import pathlib
import re
from collections.abc import Callable, Mapping
from typing import Any

import pytest
import yaml

from tests.support import builders, terminal
from tiercast import errors
from tiercast.api import base
from tiercast_cli.console.output import document_text
from tiercast_core.document import model, reading
from tiercast_core.formats import notation

MAKEFILE = "\tall:\n\t\tcc\nx \n"
PARTS = ("general", "domains", "sites", "servers", "roles", "structure")


def system() -> Any:
    plain = builders.written(builders.document())
    plain["sites"]["central"]["description"] = "Werkstatt 🔧 \U0002000b, Gärtnerei"
    plain["roles"]["web1"]["params"] = {"command": ["/bin/web"], "files": {"Makefile": MAKEFILE}}
    return plain


def as_yaml(plain: Any) -> str:
    """As a person would: comments, and a text with tabs as a block."""
    text = str(yaml.safe_dump(plain, allow_unicode=True, width=999))
    block = "Makefile: |\n          \tall:\n          \t\tcc\n          x \n"
    return "# all of it\n" + re.sub(r"Makefile: .*\n", lambda _match: block, text)


def as_json(plain: Any) -> str:
    return json.dumps(plain, indent=2)


def windows(text: str) -> str:
    return text.replace("\n", "\r\n")


FORMS: Mapping[str, Callable[[Any], bytes]] = {
    "YAML": lambda plain: as_yaml(plain).encode(),
    "YAML with a mark": lambda plain: as_yaml(plain).encode("utf-8-sig"),
    "YAML of PowerShell": lambda plain: b"\xff\xfe" + windows(as_yaml(plain)).encode("utf-16-le"),
    "YAML, the other byte first": lambda plain: b"\xfe\xff" + as_yaml(plain).encode("utf-16-be"),
    "YAML in UTF-16 without a mark": lambda plain: as_yaml(plain).encode("utf-16-le"),
    "YAML in UTF-32": lambda plain: b"\xff\xfe\0\0" + as_yaml(plain).encode("utf-32-le"),
    "YAML with lines of Windows": lambda plain: windows(as_yaml(plain)).encode(),
    "YAML with lines of an old Mac": lambda plain: as_yaml(plain).replace("\n", "\r").encode(),
    "YAML without a last line end": lambda plain: as_yaml(plain).rstrip("\n").encode(),
    "YAML between marks": lambda plain: f"%YAML 1.2\n---\n{as_yaml(plain)}...\n# the end\n".encode(),
    "YAML in braces": lambda plain: yaml.safe_dump(plain, default_flow_style=True, width=80).encode(),
    "YAML of several documents": lambda plain: "".join(
        f"---\n{as_yaml({key: value})}" for key, value in plain.items()
    ).encode(),
    "JSON": lambda plain: as_json(plain).encode(),
    "JSON in a line": lambda plain: json.dumps(plain).encode(),
    "JSON with a mark": lambda plain: as_json(plain).encode("utf-8-sig"),
    "JSON of PowerShell": lambda plain: b"\xff\xfe" + windows(as_json(plain)).encode("utf-16-le"),
    "JSON with a comma too many": lambda plain: (
        json.dumps(plain, indent=2, ensure_ascii=False).removesuffix("\n}") + ",\n}"
    ).encode(),
    "several files as one": lambda plain: notation.join_yaml_files(
        [(f"{key}.json", json.dumps({key: value})) for key, value in plain.items()]
    ).encode(),
}


@pytest.mark.parametrize("form", FORMS)
def test_a_document_is_the_same_in_every_form(form: str) -> None:
    read = reading.check([reading.Source("it", FORMS[form](system()))], builders.CATALOGUE)
    assert read.findings == ()
    assert read.document is not None
    assert json.loads(model.canonical(read.document)) == system()


@pytest.mark.parametrize("form", FORMS)
def test_a_fault_has_its_place_in_every_form(form: str) -> None:
    plain = system()
    plain["structure"]["north"]["n1"] = ["icn7", "web1"]
    read = reading.check([reading.Source("it", FORMS[form](plain))], builders.CATALOGUE)
    (found,) = read.findings
    assert found.hint == "did you mean 'icn1'?"
    assert read.texts["it"].split("\n")[found.line - 1][found.column - 1 :].lstrip("'\"").startswith("icn7")


def test_what_fmt_prints_is_readable_and_reads_the_same() -> None:
    read = reading.read([reading.Source("it", as_json(system()).encode())])
    assert read.document is not None
    text = document_text.yaml_text(read.document)
    assert "Werkstatt 🔧 \U0002000b, Gärtnerei" in text
    assert "\n          \t\tcc\n" in text
    assert yaml.safe_load(text) == system()


def test_a_revision_of_several_files_is_shown_as_one_document(tmp_path: pathlib.Path) -> None:
    """`tiercast show active --document | tiercast fmt -`."""
    cli = terminal.Terminal(tmp_path)
    files = tuple(base.File(f"{key}.yaml", as_yaml({key: value}).rstrip()) for key, value in system().items())
    cli.system.answers[base.Verb.SHOW] = base.Shown(None, files)
    shown = cli.run("show", "active", "--document").out
    assert shown.count("# all of it") == len(files)
    again = cli.run("fmt", "-", "-o", "json", stdin=shown.encode())
    assert (again.exit, json.loads(again.out)) == (0, system())


# --- folders ----------------------------------------------------------------------------------------------------------


def folder(place: pathlib.Path) -> pathlib.Path:
    """A section in each file, under every name that a document may have, one behind a link; and what others leave
    there.
    """
    names = ("a.yaml", "b.yml", "c.YAML", "d.Json", "behind/e.yaml", "behind/deep/f.yaml")
    conf = place / "conf"
    for name, section in zip(names, PARTS, strict=True):
        path = place / ("elsewhere" if "/" in name else "conf") / name.removeprefix("behind/")
        path.parent.mkdir(parents=True, exist_ok=True)
        head = "schema: tiercast/1\n" if name == "a.yaml" else ""
        text = json.dumps({section: system()[section]}) if "Json" in name else as_yaml({section: system()[section]})
        path.write_text(head + text, encoding="utf-8")
    (conf / "behind").symlink_to("../elsewhere")
    (place / "elsewhere" / "back").symlink_to("../conf")  # and so on for ever
    (conf / ".#a.yaml").symlink_to("me@host.1234:5678")
    (conf / "._a.yaml").write_bytes(b"\x00\x05\x16\x07")
    (conf / "..data").symlink_to("../elsewhere")
    for name in ("README.md", "a.yaml~", "b.yaml.bak"):
        (conf / name).write_text("no document", encoding="utf-8")
    os.mkfifo(conf / "pipe.yaml")
    return conf


def test_of_a_folder_everything_is_read_or_named(tmp_path: pathlib.Path) -> None:
    left_out: list[str] = []
    sources = reading.files([str(folder(tmp_path))], lambda: b"", left_out.append)
    read = reading.check(sources, builders.CATALOGUE)
    assert read.findings == ()
    assert read.document is not None
    assert json.loads(model.canonical(read.document)) == system()
    assert sorted(pathlib.Path(name).name for name in left_out) == [
        "README.md",
        "a.yaml~",
        "b.yaml.bak",
        "pipe.yaml",
    ]


def test_a_command_names_what_it_does_not_read(tmp_path: pathlib.Path) -> None:
    done = terminal.Terminal(tmp_path).run("validate", str(folder(tmp_path)))
    assert (done.exit, done.out) == (0, "valid: 2 sites, 2 servers, 6 roles\n")
    assert "note: skipped " in done.stderr
    assert "README.md" in done.stderr


def test_a_configmap_is_read_once(tmp_path: pathlib.Path) -> None:
    """As Kubernetes mounts it: a file leads through `..data` into a dated folder."""
    (tmp_path / "..2026").mkdir()
    (tmp_path / "..2026" / "site.yaml").write_text("a: 1", encoding="utf-8")
    (tmp_path / "..data").symlink_to("..2026")
    (tmp_path / "site.yaml").symlink_to("..data/site.yaml")
    (tmp_path / "same.yaml").symlink_to("site.yaml")
    assert [one.data for one in reading.files([str(tmp_path), str(tmp_path / "site.yaml")], lambda: b"")] == [b"a: 1"]


def test_a_document_that_leads_nowhere_is_named(tmp_path: pathlib.Path) -> None:
    (tmp_path / "a.yaml").write_text("a: 1", encoding="utf-8")
    (tmp_path / "north.yaml").symlink_to("gone")
    with pytest.raises(errors.UsageError, match=r"cannot read .*north\.yaml: no such file"):
        reading.files([str(tmp_path)], lambda: b"")


def test_a_text_that_is_broken_hides_no_fault_of_others_and_makes_none() -> None:
    whole = as_yaml(system())
    head, structure = whole.split("structure:\n")
    sources = [
        reading.Source("a.yaml", head.replace("general:", "general").encode()),
        reading.Source("b.yaml", f"structure:\n{structure}typo: 1\n".encode()),
    ]
    found = reading.check(sources, builders.CATALOGUE).findings
    assert [(one.file, one.message[:18]) for one in found] == [
        ("a.yaml", "syntax: a key has "),
        ("b.yaml", "unknown key 'typo'"),
    ]
