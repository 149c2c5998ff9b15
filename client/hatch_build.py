"""Builds the files of the distribution `tiercast-client` from the source of the full package.

The files are the package `tiercast` and the modules of `coordinator` that it imports, directly or indirectly. Those
modules are placed in `tiercast._coordinator`, and the import statements are changed to match. The result is ordinary
source code, so type checkers and debuggers need no help. The build fails if that code needs an undeclared dependency.
"""

import ast
import importlib.util
import os
import pathlib
import re
import shutil
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from typing import Any

from hatchling.builders.hooks.plugin import interface

PACKAGE, SHARED, PRIVATE = "tiercast", "coordinator", "tiercast._coordinator"
DEPENDENCIES = frozenset({"msgspec"})
IMPORT_RULE = "the Python client needs only msgspec"
"""The contract in the full package's pyproject.toml. Its exceptions are imports that the client can do without."""


def _file_of(checkout: pathlib.Path, module: str) -> pathlib.Path | None:
    folder = checkout.joinpath(*module.split("."))
    # A file system that ignores case would otherwise take the class `Client` for the module `client`.
    candidates = (folder / "__init__.py", folder.with_suffix(".py")) if module.islower() else ()
    return next((path for path in candidates if path.is_file()), None)


def _module_of(path: pathlib.Path) -> str:
    return ".".join(path.with_suffix("").parts).removesuffix(".__init__")


def _optional_imports(checkout: pathlib.Path) -> list[str]:
    contracts = tomllib.loads((checkout / "pyproject.toml").read_text("utf-8"))["tool"]["importlinter"]["contracts"]
    (rule,) = (contract for contract in contracts if contract["name"] == IMPORT_RULE)
    return list(rule["ignore_imports"])


def _imports(checkout: pathlib.Path, source: str, package: str) -> Iterator[str]:
    """Yield the modules that the source imports, also inside functions. `package` resolves relative imports."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            parent = importlib.util.resolve_name("." * node.level + (node.module or ""), package)
            for alias in node.names:
                yield f"{parent}.{alias.name}" if _file_of(checkout, f"{parent}.{alias.name}") else parent


def _redirect_imports(source: str, module: str) -> str:
    """Return the source with its imports of `coordinator` changed to the private copy. Line numbers stay the same."""
    lines = source.split("\n")
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom):
            lines[node.lineno - 1] = re.sub(rf"\bfrom {SHARED}\b", f"from {PRIVATE}", lines[node.lineno - 1], count=1)
        elif isinstance(node, ast.Import) and any(alias.name.partition(".")[0] == SHARED for alias in node.names):
            raise ValueError(f"{module}, line {node.lineno}: the client must use `from {SHARED}... import NAME`")
    return "\n".join(lines)


def collect(checkout: pathlib.Path) -> dict[str, str]:
    """Return the text of each file of the distribution, by its path. Raises `ValueError` if a module imports a package
    that the distribution does not depend on.
    """
    optional = _optional_imports(checkout)
    private_folder = PRIVATE.replace(".", "/")
    files = {
        f"{PACKAGE}/py.typed": "",
        f"{PACKAGE}/isolation.py": (checkout / "client" / "isolation.py").read_text("utf-8"),
        # The original installs import hooks for former names, which the private copy never had.
        f"{private_folder}/__init__.py": '"""The modules that the client shares with the rest of Tiercast."""\n',
    }
    visited = {SHARED, f"{PACKAGE}.isolation"}
    pending = {_module_of(path.relative_to(checkout)) for path in (checkout / PACKAGE).rglob("*.py")}
    while pending := pending - visited:
        visited.add(module := pending.pop())
        path = _file_of(checkout, module)
        if path is None:
            raise ValueError(f"the client imports {module}, which does not exist")
        source, relative = path.read_text("utf-8"), path.relative_to(checkout)
        files[re.sub(rf"^{SHARED}\b", private_folder, relative.as_posix())] = _redirect_imports(source, module)
        pending.add(module.rpartition(".")[0] or module)
        for imported in _imports(checkout, source, _module_of(relative.parent)):
            top = imported.partition(".")[0]
            if f"{module} -> {imported}" in optional or top in sys.stdlib_module_names or top in DEPENDENCIES:
                continue
            if top not in {PACKAGE, SHARED}:
                raise ValueError(f"{module} imports {imported}, which is not a dependency of tiercast-client")
            pending.add(imported)
    return files


class ClientHook(interface.BuildHookInterface[Any]):
    """Adds the collected files to a wheel or a source distribution."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:  # noqa: ARG002 the signature is hatchling's
        root = pathlib.Path(self.root).resolve()
        self._scratch = pathlib.Path(tempfile.mkdtemp())
        if (root / "PKG-INFO").exists():  # a source distribution already has the collected files
            shutil.copytree(root / PACKAGE, self._scratch / PACKAGE)
        else:
            for name, text in collect(root.parent).items():
                (self._scratch / name).parent.mkdir(parents=True, exist_ok=True)
                (self._scratch / name).write_text(text, "utf-8")
        # The licence is a symbolic link, which would lead nowhere in a source distribution.
        included = {os.path.realpath(source): target for source, target in build_data["force_include"].items()}
        build_data["force_include"] = included | {str(self._scratch / PACKAGE): PACKAGE}

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:  # noqa: ARG002 as above
        shutil.rmtree(self._scratch)
