"""The full package in a fresh interpreter: what importing the client does, and how the server finds the client."""

import os
import pathlib
import re
import shutil
import subprocess
import sys

import pytest

from tests.tidy import tree

COMMAND = "from tiercast_cli.start import main; main()"


def run(code, *words, python=(), **variables):
    command = [sys.executable, "-P", "-W", "error", *python, "-c", code, *words]
    return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True, check=False)


def output(code, *words, **variables):
    done = run(code, *words, **variables)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


@pytest.fixture
def local_client(tmp_path):
    """Return a folder like /opt/tiercast/lib."""
    shutil.copytree(tree.ROOT / "tiercast/connection/portable", tmp_path / "tiercast")
    return str(tmp_path)


def test_importing_the_client_changes_nothing_in_the_interpreter():
    output("""if True:
        import builtins, sys, traceback, msgspec  # traceback loads a module that `stdlib_module_names` lacks
        def state(): return list(sys.meta_path), list(sys.path_hooks), list(sys.path), dict(vars(builtins))
        before, modules = state(), dict(sys.modules)
        import tiercast
        from tiercast import *
        from tiercast import aio, testing
        assert state() == before
        assert all(sys.modules[name] is module for name, module in modules.items())
        for name in set(sys.modules) - set(modules):
            package = name.partition(".")[0]
            assert package in {"tiercast", "msgspec", *sys.stdlib_module_names}, name
            if package == "tiercast":
                assert sys.modules[name].__name__ == name
                assert vars(sys.modules[name])["__builtins__"] is vars(builtins)
    """)


def test_the_package_lists_its_names_and_has_its_modules_as_attributes():
    output("""if True:
        import tiercast
        assert set(dir(tiercast)) >= set(tiercast.__all__)
        assert tiercast.client.Client is tiercast.Client
        assert not hasattr(tiercast, "missing") and not hasattr(tiercast, "Missing")
    """)


@pytest.mark.parametrize(
    "start",
    [
        ("-m", "nodeagent", "--help"),
        ("-m", "tiercast_core.artifacts.worker"),
        (str(pathlib.Path(sys.executable).with_name("tiercast")), "--version"),
    ],
)
def test_an_own_process_does_not_load_the_client(start):
    done = subprocess.run([sys.executable, "-vP", *start], input="", capture_output=True, text=True, check=False)
    loaded = re.findall(r"^import '(.+)' #", done.stderr, re.MULTILINE)
    assert "tiercast" in loaded
    assert not {"tiercast.client", "tiercast.transport", "tiercast.connection.https"}.intersection(loaded)


def test_a_worker_process_loads_the_client_only_for_a_role_type_of_the_user():
    output("""if True:
        import sys
        sys.argv[0] = "tiercast"
        import nodeagent.main.node
        from tiercast_core.host import own_packages, role_types
        for kind in role_types.load().values():
            own_packages.prepare_for(kind.load.__module__, kind.params.__module__)
        assert not {"tiercast.client", "tiercast.transport", "tiercast.connection.https"}.intersection(sys.modules)
        own_packages.prepare_for("shop.roles")
        assert "tiercast.client" in sys.modules
    """)


def test_a_contexts_file_in_yaml_needs_no_later_import(tmp_path):
    file = tmp_path / "contexts.yaml"
    file.write_text("current: a\ncontexts:\n  a: {server: 'https://127.0.0.1:1', token: t}\n")
    file.chmod(0o600)
    code = """if True:
        import sys, tiercast
        before = set(sys.modules)
        try:
            tiercast.Client()
        except tiercast.UsageError as error:
            assert "no CA certificate" in error.message, error
        assert set(sys.modules) == before
    """
    output(code, TIERCAST_CONTEXT_FILE=str(file))


@pytest.mark.parametrize("first", ["tiercast", "coordinator.role", "nodeagent"])
def test_naming_the_public_names_imports_nothing(first):
    output(f"""if True:
        import sys, {first}, tiercast
        before = set(sys.modules)
        from tiercast import *
        assert set(sys.modules) == before
    """)


def test_a_program_that_uses_the_local_client_can_start_commands_and_servers(local_client):
    command = [sys.executable, "-P", "-c", COMMAND]
    done = run(COMMAND, "dev", "--no-discovery", "--", *command, "kv", "put", "a", "1", PYTHONPATH=local_client)
    assert done.returncode == 0, done.stderr


def test_a_program_that_has_imported_the_local_client_can_import_the_server(local_client):
    code = "import tiercast, nodeagent.testing; print(tiercast.__file__)"
    assert output(code, PYTHONPATH=local_client).startswith(local_client)


def test_the_command_says_how_to_restore_the_files_of_an_uninstalled_client(tmp_path):
    for package in ("tiercast_cli", "tiercast_core"):
        (tmp_path / package).symlink_to(tree.ROOT / package)
    (tmp_path / "tiercast/__pycache__").mkdir(parents=True)
    done = run(COMMAND, "status", python=["-S"], PYTHONPATH=str(tmp_path))
    assert done.returncode == 1
    assert done.stderr.startswith(f"error: the files in {tmp_path}/tiercast are missing")
    assert "pip install --force-reinstall" in done.stderr
