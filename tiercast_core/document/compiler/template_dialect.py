"""Defines the dialect of Jinja in which file templates are written: how names are looked up, and which expressions
are checked while a template is rendered. The module `sandbox` adds the limits on resources.

Invariant: outside of a call, an expression never evaluates to an attribute or method of a Python object.
"""

# ruff: noqa: ANN401 the arguments are any values of a template

import functools
from collections.abc import Callable, Mapping
from typing import Any

import jinja2
import jinja2.sandbox
from jinja2 import nodes, runtime, visitor

from tiercast_core.document.compiler import (
    failed_conversions,
    late_values,
    template_filters,
    template_lexer,
    template_values,
)

OWN_NAMES = ("site", "server", "role", "vars", "roles", "range", "namespace")
"""The names that Tiercast provides. A variable with the same name takes precedence."""
HIDDEN = "hidden names"
"""The key under which a template's context holds Tiercast's values for the names that variables have taken over."""
_WITH_DEFAULT = frozenset({"env", "get", "key"})
_WITH_ATTRIBUTES = (
    template_values.TemplateObject,
    runtime.LoopContext,
    jinja2.utils.Namespace,
    jinja2.Undefined,
)
_COMPARISONS: Mapping[str, Callable[[Any, Any], Any]] = {
    "eq": lambda left, right: left == right,
    "ne": lambda left, right: left != right,
    "lt": lambda left, right: left < right,
    "lteq": lambda left, right: left <= right,
    "gt": lambda left, right: left > right,
    "gteq": lambda left, right: left >= right,
    "in": lambda left, right: left in right,
    "notin": lambda left, right: left not in right,
}


class Environment(jinja2.sandbox.ImmutableSandboxedEnvironment):
    """A Jinja environment in which `value.name` and `value["name"]` find only data."""

    intercepted_binops = frozenset(("+", "-", "*", "/", "//", "**", "%"))

    @functools.cached_property
    def lexer(self) -> template_lexer.Lexer:
        return template_lexer.Lexer(self)

    def getattr(self, obj: Any, attribute: str) -> Any:
        return self.getitem(obj, attribute)

    def getitem(self, obj: Any, argument: Any) -> Any:
        obj = late_values.fill_placement(template_values.spelling_of(obj))
        key = late_values.fill_placement(failed_conversions.reject(argument))
        if isinstance(obj, str):
            late_values.warn_if_placeholder("an index", obj)
        if isinstance(obj, dict) and key not in obj:
            key = template_values.spelling_of(key)
            late_values.warn_if_placeholder("a lookup", key)
        try:
            return obj[key]
        except TypeError, LookupError:
            if isinstance(key, str) and isinstance(obj, _WITH_ATTRIBUTES):
                value = super().getattr(obj, key)
                if not hasattr(type(value), "__self__"):  # a method
                    return value
        return self.undefined(obj=obj, name=key)  # type: ignore[arg-type]  # as in Jinja, an index may be a number

    def method(self, owner: Any, name: str) -> Any:
        """Return what `owner.name(...)` calls. A key of a map does not hide the method, since data cannot be called."""
        owner = template_values.spelling_of(failed_conversions.reject(owner))
        return super().getattr(owner, name)

    def call_binop(self, context: runtime.Context, operator: str, left: Any, right: Any) -> Any:
        return super().call_binop(context, operator, *template_filters.check_operands(operator, left, right))

    def call(__self, __context: runtime.Context, __obj: Any, *args: Any, **kwargs: Any) -> Any:  # noqa: N805, PYI063 Jinja's signature
        owner = getattr(__obj, "__self__", None)
        if not isinstance(owner, str | dict) or not __self.is_safe_callable(__obj):
            return super().call(__context, __obj, *args, **kwargs)
        named = {name: value for name, value in kwargs.items() if name not in {"_loop_vars", "_block_vars"}}
        failed_conversions.reject(args[0] if args else None)
        if args and (isinstance(owner, str) or (__obj.__name__ == "get" and args[0] not in owner)):
            args = (late_values.fill_placement(template_values.spelling_of(args[0])), *args[1:])
        return template_filters.check_method(owner, __obj.__name__, (*args, *named.values()))(*args, **named)


def apply_filter(name: str, value: nodes.Node, *args: nodes.Expr) -> nodes.Expr:
    """Return an expression that passes `value` through the filter `name`."""
    return nodes.Filter(value, name, list(args), [], None, None, lineno=value.lineno)


class CheckInserter(visitor.NodeTransformer):
    """Rewrites a template's syntax tree, so that the operations that Jinja leaves to Python pass through `FILTERS`."""

    def generic_visit(self, node: nodes.Node, *args: object, **kwargs: object) -> nodes.Node:
        node = super().generic_visit(node, *args, **kwargs)
        if isinstance(node, nodes.Compare):
            operators = nodes.Const(tuple(operand.op for operand in node.ops))
            others = (operand.expr for operand in node.ops)
            return apply_filter("_compared", node.expr, operators, *others)
        if isinstance(node, nodes.Concat):
            return apply_filter("_joined", *(apply_filter("_converted", child) for child in node.nodes))
        _mark_default(node)
        if isinstance(node, nodes.Call | nodes.Getattr | nodes.Getitem):
            node.node = _rewrite_operand(node)
        elif isinstance(node, nodes.Not):
            node.node = _checked_condition(node.node)
        elif isinstance(node, nodes.And):
            node.left = _checked_condition(node.left)
        if isinstance(node, nodes.If | nodes.CondExpr | nodes.For) and node.test is not None:
            node.test = _checked_condition(node.test)
        return node


def _mark_default(node: nodes.Node) -> None:
    """Mark the constant in `key(NAME, "")`, `map.get(NAME, "")`, `value | default("")` or `value or ""`."""

    def marked(value: nodes.Expr) -> nodes.Expr:
        return apply_filter("_defaulted", value) if isinstance(value, nodes.Const) else value

    if isinstance(node, nodes.Or):
        node.right = marked(node.right)
    elif isinstance(node, nodes.Filter) and node.name in {"d", "default"}:
        node.args[:1] = map(marked, node.args[:1])
    elif isinstance(node, nodes.Call) and getattr(node.node, "attr", getattr(node.node, "name", "")) in _WITH_DEFAULT:
        node.args[1:] = map(marked, node.args[1:])
        for keyword in node.kwargs:
            keyword.value = marked(keyword.value)


def _checked_condition(node: Any) -> nodes.Expr:
    return apply_filter("_tested", node)


def _rewrite_operand(node: nodes.Call | nodes.Getattr | nodes.Getitem) -> nodes.Expr:
    """Return the rewritten expression that a call, an attribute or an index applies to."""
    subject = node.node
    if isinstance(node, nodes.Getitem) and isinstance(node.arg, nodes.Slice):
        return apply_filter("_sliced", subject)
    if isinstance(node, nodes.Call) and isinstance(subject, nodes.Getattr):
        return apply_filter("_method", subject.node, nodes.Const(subject.attr))
    if isinstance(subject, nodes.Name) and subject.name in OWN_NAMES:
        key = node.attr if isinstance(node, nodes.Getattr) else getattr(getattr(node, "arg", None), "value", "")
        if isinstance(node, nodes.Call) or key:
            return apply_filter("_unhidden", subject, nodes.Const(subject.name), nodes.Const(key))
    return subject


def _resolve_shadowed(context: runtime.Context, value: Any, name: str, key: Any) -> Any:
    """Return Tiercast's value for a name such as `site` if the variable of that name cannot be meant, as in
    `site.labels` if the variable is text. `key` is empty for a call.
    """
    own = context[HIDDEN].get(name)
    if own is None or value is not context.get(name) or (isinstance(value, dict) and key in value):
        return value
    is_own = not key or not isinstance(context.environment.getitem(own, key), jinja2.Undefined)
    return own if is_own else value


def _compare(_context: runtime.Context, left: Any, operators: tuple[str, ...], *others: Any) -> bool:
    return all(
        _COMPARISONS[operator](*template_filters.check_comparison(operator, first, second))
        for operator, first, second in zip(operators, (left, *others), others, strict=False)
    )


def _check_slice(_context: runtime.Context, value: Any) -> Any:
    value = late_values.fill_placement(template_values.spelling_of(value))
    if isinstance(value, str):
        late_values.warn_if_placeholder("a slice", value)
    return value


FILTERS: Mapping[str, Callable[..., Any]] = {
    "_compared": _compare,
    "_method": lambda context, owner, name: context.environment.method(owner, name),
    "_converted": lambda _context, value: failed_conversions.to_piece(template_values.to_text, value),
    "_defaulted": lambda _context, value: template_values.as_default(value),
    "_joined": lambda _context, *pieces: failed_conversions.join_pieces("".join, pieces),
    "_sliced": _check_slice,
    "_spelled": lambda _context, number, spelling: template_values.with_spelling(number, spelling),
    "_tested": lambda _context, value: template_filters.check_condition(value),
    "_unhidden": _resolve_shadowed,
}
"""The filters that rewritten templates use. Each takes the template's context first."""
