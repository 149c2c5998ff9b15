"""What a caught exception says reaches people through `tiercast.common.redaction` alone: its own text may quote a
secret.
"""

import ast
import re
from collections.abc import Iterator

from tests.tidy import tree

QUOTED_ON_PURPOSE = {
    "tiercast/common/redaction.py": "it decides",
    "tiercast/common/decoding.py": "it tells where the text ends, and nothing of it",
    "tiercast/schema.py": "it quotes only the errors of an import and of syntax, which concern the user's own code",
    "tiercast/settings/model_schemas.py": "it describes a class before any value has been read",
    "tiercast/settings/reasons.py": "it passes on only a text that matches a pattern without values",
    "tiercast_core/formats/": "syntax errors quote the text that the user has given",
    "tiercast_core/document/": "findings quote the document, which every server may read and which holds no secrets",
    "coordinator/api/etcd/json_messages.py": "the client that sent the field is told what is wrong with it",
    "nodeagent/installer/": "it cannot import the product, and its errors name only files and addresses",
    "nodeagent/supervision/role_errors.py": "a role type decides what it tells its operators",
}
SHOWN_BY = {"str", "repr", "format", "ascii"}
TEXTS = {"args", "strerror", "object", "doc"}
FOREIGN = re.compile(r"(?!errors\.|click\.)[\w.]*(Exception|Error)")
"""A parameter with one of these types is as good as caught; ours and click's say what we or the caller wrote."""


def shown(node: ast.AST, name: str) -> bool:
    """Whether it makes text of the exception called `name`."""
    match node:
        case ast.FormattedValue(value=ast.Name(id=found)):
            return found == name
        case ast.Call(func=ast.Name(id=act), args=[ast.Name(id=found), *_]):
            return act in SHOWN_BY and found == name
        case ast.Attribute(value=ast.Name(id=found), attr=part):
            return found == name and part in TEXTS
    return False


def caught(source: ast.AST) -> Iterator[tuple[str, ast.AST]]:
    """The name of an exception, and where it has it."""
    for node in ast.walk(source):
        if isinstance(node, ast.ExceptHandler) and node.name:
            yield node.name, node
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            for given in (*node.args.args, *node.args.kwonlyargs):
                if given.annotation is not None and FOREIGN.match(ast.unparse(given.annotation)):
                    yield given.arg, node


def texts(source: ast.AST) -> Iterator[int]:
    """Lines where an exception is shown."""
    for name, where in caught(source):
        for node in ast.walk(where):
            if shown(node, name):
                yield node.lineno


def test_no_text_of_a_caught_exception_is_shown_as_it_is() -> None:
    found = [
        tree.place(path, line)
        for path in tree.python_files(*tree.PRODUCT)
        if not tree.place(path).startswith(tuple(QUOTED_ON_PURPOSE))
        for line in texts(tree.syntax(path))
    ]
    assert not found, "say redaction.reason(...), or redaction.summary(...) of what nobody expected"


def test_the_rule_detects_every_form_of_printing_an_exception() -> None:
    variants = ("f'{e}'", "f'{e!r}'", "str(e)", "repr(e)", "e.args[0]", "e.strerror")
    for variant in variants:
        assert list(texts(ast.parse(f"try: x()\nexcept ValueError as e: told({variant})")))
    assert list(texts(ast.parse("def told(e: OSError): return str(e)")))
    assert not list(texts(ast.parse("try: x()\nexcept ValueError as e: told(reason(e), e.errno)")))


def test_every_exception_to_the_rule_is_needed() -> None:
    places = {tree.place(path): path for path in tree.python_files(*tree.PRODUCT)}
    for prefix in QUOTED_ON_PURPOSE:
        paths = [path for place, path in places.items() if place.startswith(prefix)]
        assert paths, prefix
        assert prefix.endswith("redaction.py") or any(list(texts(tree.syntax(path))) for path in paths), prefix
