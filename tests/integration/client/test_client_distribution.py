"""The distribution `tiercast-client`: its files and its dependencies, and programs that have nothing else."""

import importlib.metadata
import json
import subprocess
import sys
import tomllib
import zipfile

import pytest
from hatchling.builders import sdist, wheel

from distribution import client_wheel
from tests.support import installation, small_client
from tiercast_core import program

CHECKOUT = small_client.CHECKOUT


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    return small_client.install(tmp_path_factory.mktemp("small"))


def run(small, directory, code, **variables):
    (directory / "app.py").write_text(code)
    done = subprocess.run(
        [small.python, "app.py"], cwd=directory, env=variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


def contents(path):
    with zipfile.ZipFile(path) as archive:
        return {name: archive.read(name) for name in archive.namelist()}


def test_the_wheel_has_one_package_and_needs_only_the_msgspec_of_the_full_package(small):
    information = f"tiercast_client-{program.VERSION}.dist-info"
    assert {name.partition("/")[0] for name in contents(small.wheel)} == {"tiercast", information}
    full = tomllib.loads((CHECKOUT / "pyproject.toml").read_text())["project"]
    distribution = importlib.metadata.Distribution.at(small.packages / information)
    required, parser = (
        next(one for one in full["dependencies"] if one.startswith(name)) for name in ("msgspec", "prometheus_client")
    )
    assert distribution.requires == [required, f"{parser.replace('_', '-')}; extra == 'metrics'"]
    assert distribution.metadata["Requires-Python"] == ">=3.11"  # programs need not have the Python of the server
    assert distribution.read_text("licenses/LICENSE") == (CHECKOUT / "LICENSE").read_text()
    assert not distribution.entry_points


def test_the_wheel_has_the_same_files_as_the_checkout(small):
    paths = [path for path in (CHECKOUT / "tiercast").rglob("*") if path.is_file() and "__pycache__" not in path.parts]
    packed = {name: data for name, data in contents(small.wheel).items() if name.startswith("tiercast/")}
    assert packed == {path.relative_to(CHECKOUT).as_posix(): path.read_bytes() for path in paths}


def test_uv_watches_every_source_of_the_wheel(small):
    folder = CHECKOUT / "client"
    tools = tomllib.loads((folder / "pyproject.toml").read_text())["tool"]
    watched = {path.resolve() for key in tools["uv"]["cache-keys"] for path in folder.glob(key["file"])}
    sources = {CHECKOUT / name for name in contents(small.wheel) if name.endswith(".py")}
    assert watched >= {*sources, folder / "pyproject.toml", (folder / tools["hatch"]["version"]["path"]).resolve()}


def test_a_wheel_from_the_source_distribution_is_the_same(small, tmp_path):
    (archive,) = sdist.SdistBuilder(str(CHECKOUT / "client")).build(directory=str(tmp_path))
    subprocess.run(["tar", "-xf", archive], cwd=tmp_path, check=True)
    builder = wheel.WheelBuilder(archive.removesuffix(".tar.gz"))
    (rebuilt,) = builder.build(directory=str(tmp_path), versions=["standard"])
    first, second = contents(rebuilt), contents(small.wheel)
    (record,) = (name for name in first if name.endswith("/RECORD"))
    assert sorted(first.pop(record).splitlines()) == sorted(second.pop(record).splitlines())  # Hatch has two orders
    assert first == second


@pytest.mark.parametrize(("version", "expected"), [("0.9.1+2", "0.9.1+2"), ("0.9.1-hotfix", program.VERSION)])
def test_the_wheel_has_the_version_of_the_archive_if_pip_accepts_it(tmp_path, version, expected):
    assert client_wheel.build(CHECKOUT, version, tmp_path).name == f"tiercast_client-{expected}-py3-none-any.whl"


def test_every_module_loads_without_import_hooks_or_the_constants_of_linux(small, tmp_path):
    (tmp_path / "coordinator.py").write_text("raise SystemExit('the client imported a module of the program')")
    code = """if True:
        import importlib, os, pkgutil, sys
        del os.O_PATH
        hooks = list(sys.meta_path)
        import tiercast
        for module in pkgutil.walk_packages(tiercast.__path__, "tiercast."):
            if not module.name.endswith(".yaml_edit"):
                importlib.import_module(module.name)
        print(sys.meta_path == hooks, "tiercast.aio" in sys.modules)
    """
    assert run(small, tmp_path, code) == "True True\n"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (json.dumps({"current": "a", "contexts": {"b": {"server": "https://127.0.0.1:1"}}}), "known contexts: b"),
        ("", "no system is configured"),
        ("current: a\n", "only if PyYAML or the full package is installed"),
    ],
)
def test_a_saved_context_is_read_or_the_error_names_the_missing_package(small, tmp_path, text, expected):
    (tmp_path / "contexts").touch(0o600)
    (tmp_path / "contexts").write_text(text)
    code = "import tiercast\ntry: tiercast.Client()\nexcept tiercast.UsageError as error: print(error)"
    assert expected in run(small, tmp_path, code, TIERCAST_CONTEXT_FILE="contexts")


def test_the_schema_of_a_dataclass_needs_only_the_client(small, tmp_path):
    (tmp_path / "shop.py").write_text(
        "import dataclasses\nprint(1)\n@dataclasses.dataclass\nclass Shop:\n  port: int\n"
    )
    code = """if True:
        import runpy, sys
        sys.path.append(".")
        sys.argv[1:] = ["shop:Shop"]
        runpy.run_module("tiercast.schema", run_name="__main__")
    """
    assert json.loads(run(small, tmp_path, code))["$defs"]["Shop"]["properties"] == {"port": {"type": "integer"}}


def test_the_errors_and_results_of_the_full_package_have_the_same_classes(small, tmp_path):
    dump = """if True:
        import pickle, sys, tiercast
        from tiercast import errors; from tiercast_core import names
        values = errors.ConflictError("taken", hint="retry"), tiercast.InvalidDocumentError, names.Version(1, 2)
        sys.stdout.buffer.write(pickle.dumps(values))
    """
    (tmp_path / "dumped").write_bytes(subprocess.check_output([sys.executable, "-W", "error", "-c", dump]))
    code = """if True:
        import pathlib, pickle, tiercast
        error, invalid, version = pickle.loads(pathlib.Path("dumped").read_bytes())
        print(type(error) is tiercast.ConflictError, error.hint, invalid is tiercast.InvalidDocumentError, version)
    """
    assert run(small, tmp_path, code) == "True retry True r2\n"


def test_mypy_knows_the_types_of_the_client(small, tmp_path):
    (tmp_path / "app.py").write_text(
        "import tiercast\nfrom tiercast import aio\n"
        "async def read() -> bytes:\n    return (await aio.Client().get_prefix('a'))[0].data\n"
        "wrong: int = tiercast.Client().get_prefix('a')[0].text\n"
    )
    command = [sys.executable, "-m", "mypy", "--strict", "--python-executable", small.python, "app.py"]
    lines = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stdout.splitlines()
    assert [line.partition(": ")[0] for line in lines if ": error" in line] == ["app.py:5"], lines


def test_a_server_for_tests_needs_only_the_command_on_the_path(small, tmp_path):
    code = """if True:
        import tiercast.testing
        try:
            with tiercast.testing.server() as client:
                client.put("a", "stored")
                print(tiercast.Client().get("a").text)
        except tiercast.UsageError as error:
            print(error)
    """
    assert "needs the full package" in run(small, tmp_path, code, PATH=str(tmp_path))
    assert run(small, tmp_path, code, PATH=str(installation.command().parent)) == "stored\n"
