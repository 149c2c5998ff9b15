"""Programs written against a release import modules, classes and functions by the names that it had."""

import collections
import importlib
import inspect
import pathlib
import subprocess
import sys

import pytest

from coordinator._former import loader
from coordinator.cli import session
from tests.released import python_names, releases, signatures

RELEASED = sorted({name for release in releases.WITH_INTERNAL_NAMES for name in python_names.modules(release)})


def test_every_released_module_is_a_file_or_has_a_line_in_the_table():
    root = pathlib.Path(__file__).parents[3]
    packages = loader.former_packages()
    gone = [
        name
        for name in RELEASED
        if name not in loader.moved_modules()
        and name not in packages
        and not (root / name.replace(".", "/")).with_suffix(".py").exists()
        and not (root / name.replace(".", "/")).is_dir()
    ]
    assert not gone


def test_every_public_class_and_function_of_a_release_can_be_imported():
    missing = python_names.missing()
    assert not missing, "\n".join((*missing, python_names.HOW_TO_KEEP))


def test_everything_that_a_release_documented_keeps_its_signature():
    assert [line for line in python_names.documented() if not python_names.is_kept(line)] == []


def test_every_released_signature_still_binds():
    broken = {line for line in python_names.released_signatures() if not python_names.is_kept(line)}
    new = sorted(broken - python_names.changed_signatures())
    assert not new, "\n".join((*new, python_names.HOW_TO_KEEP))


@pytest.mark.parametrize(
    ("current", "compatible"),
    [
        (lambda a, b=0, *, c: None, True),
        (lambda a, b=0, d=0, c=0: None, True),
        (lambda *arguments, **options: None, True),
        (lambda a, b, *, c: None, False),
        (lambda x, b=0, *, c: None, False),
        (lambda a, d=0, b=0, *, c: None, False),
        (lambda a, *, b=0, c: None, False),
        (lambda a, b=0: None, False),
        (lambda a, b=0, *, c, d: None, False),
    ],
)
def test_a_signature_may_only_gain_optional_parameters_at_its_end(current, compatible):
    assert signatures.binds(current, ["a", "b=", ":c"]) is compatible


def test_every_former_attribute_is_the_current_object():
    for module in loader.NAME_SECTIONS:
        for former, current in loader.former_names(module).items():
            if "." not in former:
                found = python_names.find(f"{module}:{former}")
                successor = python_names.find(current if ":" in current else f"{module}:{current}")
                is_translated = former in loader.former_keywords(module)
                assert (found.__wrapped__ if is_translated else found) is successor is not None, (
                    module,
                    former,
                )


def test_every_former_keyword_leads_to_a_parameter_and_hides_none():
    for module in loader.KEYWORD_SECTIONS:
        for name, keywords in loader.former_keywords(module).items():
            found = python_names.find(f"{module}:{name}")
            parameters = inspect.signature(found).parameters.keys()
            assert signatures.former_keywords(found) == keywords, (module, name)
            assert parameters >= set(keywords.values()), (module, name)
            assert parameters.isdisjoint(keywords), (module, name)
            assert not inspect.isclass(getattr(found, "__wrapped__", None)), "give the class's current name"


@pytest.mark.parametrize("table", ["modules.txt", "names.txt", "keywords.txt"])
def test_no_table_repeats_a_section_or_an_entry(table):
    """The later one would silently replace the earlier one."""
    keys, section = [], ""
    for line in pathlib.Path(loader.__file__).with_name(table).read_text(encoding="utf-8").splitlines():
        section = line if line.startswith("[") else section
        if line and not line.startswith("#"):
            keys.append((section, line.partition("=")[0]))
    assert [key for key, count in collections.Counter(keys).items() if count > 1] == []


def test_every_line_of_the_table_leads_to_a_module():
    root = pathlib.Path(__file__).parents[3]
    paths = [root / new.replace(".", "/") for new in loader.moved_modules().values()]
    assert [
        path for path in paths if not path.with_suffix(".py").exists() and not (path / "__init__.py").exists()
    ] == []


@pytest.mark.parametrize("old", ["coordinator.tiers.requests", "nodeagent.servershell.crew", "coordinator.cli.client"])
def test_an_old_name_is_the_present_module_and_says_so(old):
    sys.modules.pop(old, None)
    with pytest.warns(DeprecationWarning, match=loader.moved_modules()[old]):
        found = importlib.import_module(old)
    assert found is importlib.import_module(loader.moved_modules()[old])
    assert found.__spec__.name == loader.moved_modules()[old]


def test_both_import_forms_work_in_a_fresh_process():
    program = (
        "from coordinator.tiers import requests, mic\n"
        "import nodeagent.main.local\n"
        "import coordinator.tiers.desk as desk\n"
        "from coordinator.mic.request import context\n"
        "assert desk is context and nodeagent.main.local.ask"
    )
    subprocess.run([sys.executable, "-c", program], check=True, timeout=60)


BIND_ALL = """
import builtins, importlib, warnings
from coordinator._former import loader
from tiercast.common import limits

def resolve_all():
    found = {(module, name): getattr(module, name) for module, name in names}
    return {key: (getattr(value, "__wrapped__", value), getattr(value, "former_keywords", None))
            for key, value in found.items()}

warnings.simplefilter("ignore")
modules = [importlib.import_module(name) for name in loader.NAME_SECTIONS]
names = [(module, name) for module in modules for name in loader.former_names(module.__name__) if "." not in name]
expected, hidden = resolve_all(), [vars(module).keys() & vars(builtins) for module in modules]
loader.bind_former_names()
assert "__getattr__" not in vars(limits)
assert resolve_all() == expected
assert [vars(module).keys() & vars(builtins) for module in modules] == hidden
"""
BIND_COORDINATOR = """
import sys
import coordinator.runtime.roles.mic
from coordinator._former import loader
from coordinator.store import commands, mvcc, port

loaded = set(sys.modules)
loader.bind_former_names()
assert set(sys.modules) == loaded
assert not any("__getattr__" in vars(module) for module in (commands, mvcc, port))
"""


def test_binding_keeps_every_former_name_and_hides_no_builtin():
    subprocess.run([sys.executable, "-c", BIND_ALL], check=True, timeout=120)


def test_binding_removes_the_hooks_of_the_store_without_an_import_or_a_warning():
    subprocess.run([sys.executable, "-W", "error", "-c", BIND_COORDINATOR], check=True, timeout=120)


def test_a_name_that_never_was_is_not_found():
    with pytest.raises(ModuleNotFoundError, match="never_was"):
        importlib.import_module("coordinator.tiers.never_was")


@pytest.mark.parametrize(
    ("module", "name", "fields"),
    [
        ("answers", "Problem", "code detail hint errors request_id"),
        ("answers", "StatusView", "version digest rollout sites parked coordinator"),
        ("answers_looking", "Drafts", "drafts"),
        ("answers_looking", "Servers", "next servers"),
        ("answers_looking", "Node", "node server site state roles"),
        ("answers_looking", "Nodes", "next total counts nodes"),
        ("answers_looking", "Role", "role type node server site state reason"),
        ("answers_looking", "Roles", "next total counts roles"),
        ("answers_people", "Person", "name domain role password tokens note made by"),
        ("answers_people", "People", "people"),
        ("answers_people", "Token", "id name domain role kind scopes note made by expires expired"),
        ("answers_people", "Tokens", "tokens"),
        ("answers_people", "Entity", "name role server note"),
        ("answers_people", "Domain", "domain fqdn master sites people administrators entities configured"),
        ("answers_people", "Domains", "domains"),
        (
            "answers_people",
            "Audited",
            "number at who source verb outcome detail request digest version",
        ),
        ("answers_people", "Audit", "entries first last next more"),
        ("preparing", "Prepared", "version base unchanged plan_text"),
        ("preparing", "Trouble", "role code message"),
        ("preparing", "Checked", "server site state troubles reason"),
        ("preparing", "Relayed", "role server site state reason"),
        ("preparing", "View", "version counts servers left_out relays"),
    ],
)
def test_the_types_of_answers_keep_name_and_fields(module: str, name: str, fields: str) -> None:
    """Commands of other packages decode answers with them."""
    sys.modules.pop(f"coordinator.cli.{module}", None)
    with pytest.warns(DeprecationWarning, match=f"coordinator.cli.{module} is "):
        found = importlib.import_module(f"coordinator.cli.{module}")
    assert set(fields.split()) <= set(getattr(found, name).__struct_fields__)


def test_a_session_still_tells(capsys: pytest.CaptureFixture[str]) -> None:
    """Commands of other packages call it so."""
    session.here().tell("told")
    assert capsys.readouterr().err == "told\n"
