"""The Python of a release has everything that the product takes from the standard library.

That Python was built against older kernel headers than most, and the release leaves some of its modules out.
"""

import ast
import importlib
import json
import subprocess
import sys

from tests.support import installation, packages, release_builds

REPLACED = {
    ("tiercast_core/support/syscalls.py", "os.memfd_create"),
    ("tiercast_core/support/syscalls.py", "os.pidfd_open"),
    ("tiercast_core/support/syscalls.py", "signal.pidfd_send_signal"),
}
"""What the release's Python lacks, by the file that makes the system call itself instead."""
SET_LATER = {("tiercast/settings/process_end.py", "sys.last_value")}
"""What every Python has only after an uncaught exception."""
PRINT_MISSING = """
import json, pkgutil, sys
def is_missing(name):
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        return True
    return False
print(json.dumps(list(filter(is_missing, json.load(sys.stdin)))))
"""


def imports(nodes):
    """Return what each imported name stands for, and the dotted names of everything that is imported."""
    imported, names = {}, set()
    for node in nodes:
        if isinstance(node, ast.Import):
            names.update(alias.name for alias in node.names)
            for alias in node.names:
                top = alias.name.partition(".")[0]
                imported[alias.asname or top] = alias.name if alias.asname else top
        elif isinstance(node, ast.ImportFrom) and not node.level:
            imported.update({alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names})
    return imported, names | set(imported.values())


def standard_names(source):
    """Return the dotted names of the standard library that a module imports, uses or looks up."""
    nodes = list(ast.walk(ast.parse(source)))
    imported, names = imports(nodes)

    def dotted(node):
        if isinstance(node, ast.Attribute):
            return (owner := dotted(node.value)) and f"{owner}.{node.attr}"
        return imported.get(node.id) if isinstance(node, ast.Name) else None

    texts = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    for node in nodes:
        if isinstance(node, ast.Attribute):
            names.add(dotted(node))
        elif isinstance(node, ast.Call) and node.args:
            first, function = node.args[0], dotted(node.func) or getattr(node.func, "id", "")
            if function == "importlib.import_module" and isinstance(first, ast.Constant):
                names.add(first.value)
            elif function in {"getattr", "hasattr"} and is_standard(owner := dotted(first)):
                names.update(f"{owner}.{name}" for name in looked_up(owner, node.args[1], texts))
    return set(filter(is_standard, names))


def looked_up(module, argument, texts):
    """Return the attributes that a lookup may ask for. A variable may hold any string in its file."""
    if isinstance(argument, ast.Constant):
        return {argument.value}
    return texts & set(dir(importlib.import_module(module)))


def is_standard(name):
    return bool(name) and name.partition(".")[0] in sys.stdlib_module_names


def missing_in(python, names):
    command = [python, "-I", "-c", PRINT_MISSING]
    return set(json.loads(subprocess.check_output(command, input=json.dumps(sorted(names)), text=True)))


def test_imports_attributes_and_lookups_are_found():
    source = """
import os.path, socket as network, yaml
from importlib import import_module
from signal import SIGHUP
network.SOL_TCP, yaml.load, import_module("curses"), hasattr(network, "ANY")
[getattr(network, name, None) for name in ("TCP_NODELAY", "no option")]
"""
    assert standard_names(source) == {
        *("os", "os.path", "importlib.import_module", "signal.SIGHUP", "curses"),
        *("socket", "socket.SOL_TCP", "socket.ANY", "socket.TCP_NODELAY"),
    }


def test_the_python_of_a_release_has_every_standard_name_that_the_product_uses():
    used = {
        (str(path.relative_to(release_builds.CHECKOUT)), name)
        for package in packages.SHIPPED
        for path in (release_builds.CHECKOUT / package).rglob("*.py")
        for name in standard_names(path.read_bytes())
    }
    missing = missing_in(installation.release_python(), {name for _, name in used})
    absent = {(file, name) for file, name in used if name in missing}
    assert absent == REPLACED | SET_LATER
