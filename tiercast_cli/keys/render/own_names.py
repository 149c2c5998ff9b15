"""Finds the provided names that a template of `kv render` uses as its own variables. The module is pure.

`server`, `site`, `env` or `dirs` stays undefined if the template assigns it, tests it, and never uses it in the
documented way. A test or a use does not count if it can only see a local variable, such as that of a loop.
"""

from collections.abc import Iterable, Iterator, Mapping

from jinja2 import nodes

_PLACES, _FUNCTIONS = frozenset({"server", "site"}), frozenset({"dirs", "env"})
NAMES = _PLACES | _FUNCTIONS
_TESTS = frozenset({"d", "default", "defined", "undefined"})
_ON_EACH_ITEM = frozenset({"map", "reject", "select"})


def find(tree: nodes.Template) -> frozenset[str]:
    """Return those of `NAMES` that are the template's own."""
    assigned = NAMES & (_targets(tree) | {macro.name for macro in tree.find_all(nodes.Macro)})
    if not assigned:
        return frozenset()
    unbound = {id(name) for name in _unbound_names([tree], frozenset())}
    sources: dict[str, list[nodes.Node]] = {}
    for target, value in _assignments(tree):
        sources.setdefault(target, []).append(value)

    def reaches(name: str, expressions: Iterable[nodes.Node | None]) -> bool:
        return any(one.name == name and id(one) in unbound for one in _origins(expressions, sources))

    checks: list[nodes.Filter | nodes.Test] = [*tree.find_all(nodes.Filter), *tree.find_all(nodes.Test)]
    tested, uses = [check.node for check in checks if _is_test_of_definition(check)], list(_documented_uses(tree))
    return frozenset(
        name
        for name in assigned
        if reaches(name, tested) and not reaches(name, (one for one in uses if one.name == name))
    )


def _targets(*roots: nodes.Node) -> frozenset[str]:
    """Return the names of the variables and parameters that the nodes assign."""
    every = (node for root in roots for node in (root, *root.find_all(nodes.Name)))
    return frozenset(node.name for node in every if isinstance(node, nodes.Name) and node.ctx != "load")


def _unbound_names(siblings: Iterable[nodes.Node], bound: frozenset[str]) -> Iterator[nodes.Name]:
    """Yield the places at which the template may read a name that it has not assigned."""
    for node in siblings:
        inner: frozenset[str] = frozenset()
        if isinstance(node, nodes.Name) and node.ctx == "load" and node.name not in bound:
            yield node
        elif isinstance(node, nodes.For):
            inner = _targets(node.target)
        elif isinstance(node, nodes.With):
            inner = _targets(*node.targets)
        elif isinstance(node, nodes.Macro | nodes.CallBlock):
            inner = _targets(*node.args)
            bound |= {node.name} if isinstance(node, nodes.Macro) else set()
        for field in node.fields:
            sees_inner = field in {"body", "test"}
            yield from _unbound_names(node.iter_child_nodes(only=[field]), bound | inner if sees_inner else bound)
        if isinstance(node, nodes.Assign | nodes.AssignBlock):
            bound |= _targets(node.target)


def _documented_uses(tree: nodes.Template) -> Iterator[nodes.Name]:
    """Yield the names in `server.name`, `site.name`, `env()` and `dirs()`."""
    for call in tree.find_all(nodes.Call):
        if isinstance(call.node, nodes.Name) and call.node.name in _FUNCTIONS:
            yield call.node
    lookups: list[nodes.Getattr | nodes.Getitem] = [*tree.find_all(nodes.Getattr), *tree.find_all(nodes.Getitem)]
    for node in lookups:
        field = node.attr if isinstance(node, nodes.Getattr) else getattr(node.arg, "value", "")
        if isinstance(node.node, nodes.Name) and node.node.name in _PLACES and field == "name":
            yield node.node


def _origins(expressions: Iterable[nodes.Node | None], sources: Mapping[str, list[nodes.Node]]) -> Iterator[nodes.Name]:
    """Yield the names whose values the expressions may have, directly or through the variables in `sources`."""
    waiting, unvisited = list(expressions), dict(sources)
    while waiting:
        node = waiting.pop()
        if isinstance(node, nodes.Name):
            yield node
            waiting += unvisited.pop(node.name, ())
        elif isinstance(node, nodes.CondExpr):
            waiting += node.expr1, node.expr2
        elif isinstance(node, nodes.And | nodes.Or):
            waiting.append(node.right)
        elif isinstance(node, nodes.List | nodes.Tuple):
            waiting += node.items
        elif isinstance(node, nodes.Filter) and node.name in _TESTS:
            waiting += node.node, *node.args[:1]


def _is_test_of_definition(node: nodes.Filter | nodes.Test) -> bool:
    is_on_each_item = node.name in _ON_EACH_ITEM and bool(node.args)
    return (getattr(node.args[0], "value", "") if is_on_each_item else node.name) in _TESTS


def _assignments(tree: nodes.Template) -> Iterator[tuple[str, nodes.Node]]:
    """Yield each variable and parameter with each expression from which it may get its value."""
    pairs: list[tuple[nodes.Node, nodes.Node]] = [(node.target, node.node) for node in tree.find_all(nodes.Assign)]
    pairs += [(loop.target, loop.iter) for loop in tree.find_all(nodes.For)]
    pairs += [pair for node in tree.find_all(nodes.With) for pair in zip(node.targets, node.values, strict=True)]
    macros = {macro.name: macro for macro in tree.find_all(nodes.Macro)}
    for macro in macros.values():
        pairs += zip(reversed(macro.args), reversed(macro.defaults), strict=False)
    for call in tree.find_all(nodes.Call):
        if isinstance(call.node, nodes.Name) and call.node.name in macros:
            pairs += zip(macros[call.node.name].args, call.args, strict=False)
            yield from ((keyword.key, keyword.value) for keyword in call.kwargs)
    yield from ((name, value) for target, value in pairs for name in _targets(target))
