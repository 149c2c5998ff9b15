"""The habits of code that no linter of ours knows: sizes, names, words and calls that stay out."""

import ast
import pathlib
import re
from collections.abc import Iterator

from tests.support import packages
from tests.tidy import tree

FUNCTION_LINES = 60
VAGUE_NAMES = {"utils", "util", "helpers", "helper", "manager", "handler", "common", "misc"}
UNFINISHED = re.compile(r"\b(?:TO(?:DO)|FIX(?:ME)|X{3}|NotImplemented(?:Error))\b")
RUNS_WHAT_IT_READS = {"pickle", "cPickle", "dill", "cloudpickle", "shelve"}


def functions(path: pathlib.Path) -> Iterator[ast.FunctionDef | ast.AsyncFunctionDef]:
    for node in tree.nodes(path):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            yield node


def imported(node: ast.AST) -> list[str]:
    if isinstance(node, ast.Import):
        return [alias.name for alias in node.names]
    return [node.module or ""] if isinstance(node, ast.ImportFrom) else []


def test_no_function_is_longer_than_a_screen() -> None:
    long = [
        f"{tree.place(path, function.lineno)} {function.name}: {length} lines"
        for path in tree.python_files(*tree.PRODUCT)
        for function in functions(path)
        if (length := (function.end_lineno or function.lineno) - function.lineno + 1) > FUNCTION_LINES
    ]
    assert not long


def test_no_module_has_a_name_that_could_hold_anything() -> None:
    files = tree.python_files(*tree.PRODUCT, "tests")
    vague = {tree.place(path) for path in files if path.stem in VAGUE_NAMES}
    vague |= {tree.place(path.parent) for path in files if path.parent.name in VAGUE_NAMES}
    # what the client and the server have in common, and its tests; the import rules limit its content
    vague -= {"tiercast/common", "tests/unit/tiercast/common"}
    assert not vague


def test_every_package_has_a_docstring() -> None:
    folders = {path.parent for path in tree.python_files(*tree.PRODUCT, "distribution")}
    undocumented = [
        tree.place(path)
        for path in sorted(folder / "__init__.py" for folder in folders)
        if not (path.exists() and ast.get_docstring(tree.syntax(path)))
    ]
    assert not undocumented, "say in the docstring what belongs in the package"


def test_no_field_of_a_struct_hides_a_name_in_its_annotations() -> None:
    """Python evaluates them when the struct is first decoded, and finds the field in place of the module."""
    hidden = []
    for path in tree.python_files(*tree.PRODUCT):
        for node in tree.nodes(path):
            if isinstance(node, ast.ClassDef) and {ast.unparse(base) for base in node.bases} - {"Protocol"}:
                fields = [one for one in node.body if isinstance(one, ast.AnnAssign)]
                own = {ast.unparse(one.target) for one in fields}
                own |= {one.name for one in node.body if isinstance(one, ast.FunctionDef)}
                used = {n.id for one in fields for n in ast.walk(one.annotation) if isinstance(n, ast.Name)}
                hidden += [f"{tree.place(path, node.lineno)} {name}" for name in own & used]
    assert not hidden


def test_nothing_is_left_for_later_in_the_code() -> None:
    left = [
        f"{tree.place(path, number)}: {line.strip()}"
        for path in tree.python_files(*tree.PRODUCT, "tests")
        for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), start=1)
        if UNFINISHED.search(line)
    ]
    assert not left


def test_no_format_that_runs_what_it_reads_is_imported() -> None:
    found = [
        tree.place(path, getattr(node, "lineno", None))
        for path in tree.python_files(*tree.PRODUCT, "tests")
        for node in tree.nodes(path)
        if any(name.partition(".")[0] in RUNS_WHAT_IT_READS for name in imported(node))
    ]
    assert not found


def test_the_library_that_our_store_is_held_against_is_for_the_tests_alone() -> None:
    found = [
        tree.place(path, getattr(node, "lineno", None))
        for path in tree.python_files(*tree.PRODUCT)
        for node in tree.nodes(path)
        if any(name.partition(".")[0] == "pysyncobj" for name in imported(node))
    ]
    assert not found


def test_a_test_that_stops_a_program_waits_until_it_has_stopped() -> None:
    """A signal sent is not its effect: on a busy machine the program goes on for a while."""
    found = {
        tree.place(path)
        for path in tree.python_files("tests", "bench")
        for node in tree.nodes(path)
        if isinstance(node, ast.Attribute) and node.attr == "SIGSTOP"
    }
    assert found == {"tests/support/conditions.py", "bench/kv/failover.py"}  # both wait for the effect


def test_no_command_goes_through_a_shell() -> None:
    found = [
        tree.place(path, node.value.lineno)
        for path in tree.python_files(*tree.PRODUCT, "tests")
        for node in tree.nodes(path)
        if isinstance(node, ast.keyword) and node.arg == "shell"
        if not (isinstance(node.value, ast.Constant) and node.value.value is False)
    ]
    assert not found


def test_no_setting_of_the_product_reaches_the_plain_transport() -> None:
    """The product imports nothing of the bench, and opens no listener and no dial of a network without TLS."""
    for path in tree.python_files(*packages.PRODUCT):
        for node in tree.nodes(path):
            if isinstance(node, ast.Import):
                assert not any(alias.name.split(".")[0] == "bench" for alias in node.names), path
            if isinstance(node, ast.ImportFrom):
                assert (node.module or "").split(".")[0] != "bench", path
            if isinstance(node, ast.Constant) and isinstance(node.value, str):
                assert "PlainDriver" not in node.value, path
