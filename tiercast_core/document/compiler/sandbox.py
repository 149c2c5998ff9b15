"""Runs Jinja templates with limits on the work and the memory that they may use.

Jinja's sandbox blocks access to Python's internals but does not limit resources. This module adds a meter: every
loop iteration, call and intermediate value costs steps. The meter counts steps instead of seconds, so the validity
of a document does not depend on the machine's speed. If an operation's result can be far larger than its input, the
operation is checked before it runs.
"""

import contextvars
import functools
import re
from collections.abc import Callable, Iterable, Iterator, KeysView, Mapping
from typing import Any

import jinja2
from jinja2 import nodes, runtime, visitor

from tiercast.common import limits
from tiercast_core.document.compiler import (
    failed_conversions,
    late_values,
    template_dialect,
    template_filters,
    template_values,
)

FILTERS = (
    *("abs", "b64decode", "b64encode", "bool", "capitalize", "count", "d", "default", "dictsort", "first", "float"),
    *("format", "fromjson", "indent", "int", "items", "join", "last", "length", "list", "lower", "map", "max", "min"),
    *("reject", "rejectattr", "replace", "reverse", "round", "select", "selectattr", "sort", "string", "title"),
    *("tojson", "trim", "unique", "upper", "urlencode"),
)  # fmt: skip
METHODS = frozenset(
    ("items", "keys", "values", "get", "startswith", "endswith", "lower", "upper", "split", "strip", "cycle")
)
STEPS = 1_000_000  # under a second; a loop over all roles of the largest system fits
STEPS_PER_DOCUMENT = 10_000_000  # a short loop in each of the most roles that a document may have
FILE_NAME = "<file template>"
LARGEST_STEPS, LARGEST_SIZE = 25_000_000, 64 * 1024 * 1024  # however much data a template has read
_LONGEST_ITEMISED = 4 * 1024 * 1024  # characters that become items, each of which needs far more memory
_SEARCHED = 32  # the lists and maps that keep an index for `in`
_SHORT = 16  # items that are not worth an index
_ITEMISING = frozenset({"join", "list", "map", "max", "min", "reject", "select", "sort", "unique"})
_AT_CONSTANT_COST = frozenset({"count", "d", "default", "defined", "length", "mapping", "none", "undefined"})
"""The filters and tests that neither visit the items of a list or a map nor build a value."""
_CONTAINERS: Any = (list, tuple, dict, type({}.items()), type({}.values()), type({}.keys()))
_CHARACTERS_PER_STEP = 64
_LARGEST_NUMBER = 2**63
_WIDE_FORMAT = re.compile(r"%(\([^%]*\))?[-+ #0]*(\d{0,3}\.)?(\*|\d{4})")


class LimitExceededError(Exception):
    """A template has used more than its limit of steps or has built too large a value."""


class StepCounter:
    """Counts the evaluation steps that rendering one template has used."""

    def __init__(self, size_limit: int = limits.STRING_BYTES) -> None:
        self.steps = 0
        self.size_limit = size_limit
        """The most characters in the result, and in each value."""
        self.step_limit = STEPS
        self.indexes: dict[int, tuple[object, frozenset[str] | None]] = {}
        """For the identity of a list or a map, the object itself and the index of `_search`."""

    def extend(self, steps: int, characters: int) -> None:
        """Raise the limits, because the template has read data that it must process."""
        self.step_limit = min(self.step_limit + steps, LARGEST_STEPS)
        self.size_limit = min(self.size_limit + characters, LARGEST_SIZE)

    def spend(self, steps: int) -> None:
        """Count `steps` more evaluation steps for the template being rendered. Raises `LimitExceededError` if the total
        exceeds the limit.
        """
        self.steps += steps
        if self.steps > self.step_limit:
            raise LimitExceededError(
                f"the file template needs too many evaluation steps (limit {self.step_limit:,} steps)"
            )


METER: contextvars.ContextVar[StepCounter] = contextvars.ContextVar("meter")


class Function:
    """A function that a template may call. If it `counts_steps` itself, its result is not charged."""

    def __init__(self, function: Callable[..., Any], *, counts_steps: bool = False) -> None:
        self._function, self._counts_steps = function, counts_steps

    def __call__(self, *args: object, **kwargs: object) -> object:
        return self._function(*args, **kwargs)

    def __repr__(self) -> str:
        return "<function>"


def _check_size(size: int, *, is_text: bool = True) -> None:
    """Reject a value that is too large. A meter can raise the limit only for text, whose characters cost
    little memory.
    """
    if size > limits.STRING_BYTES:
        meter = METER.get(None)
        limit = meter.size_limit if meter is not None and is_text else limits.STRING_BYTES
        if size > limit:
            raise LimitExceededError(f"the file template builds a value that is too large (limit {limit:,} characters)")


def _charge_size(value: Any) -> Any:  # noqa: ANN401 any value of a template
    """Count the size of a value towards the file template's limit on evaluation steps, and return the value. Raises
    `LimitExceededError` if the value is too large.
    """
    if isinstance(value, Iterator):
        value = list(value)
    characters, items, waiting = 0, 0, [value]
    while waiting:
        item = waiting.pop()
        items += 1
        if isinstance(item, str):
            characters += len(item)
        elif isinstance(item, _CONTAINERS):
            waiting += item.items() if isinstance(item, dict) else item
        elif isinstance(item, int) and abs(item) > _LARGEST_NUMBER:
            raise LimitExceededError("the file template computes a number that does not fit into 64 bits")
        elif isinstance(item, failed_conversions.Withheld):
            waiting.append(item.value)
        _check_size(characters + items - 1)
    METER.get().spend(items + characters // _CHARACTERS_PER_STEP)
    return value


def _charge_search_cost(text: str, arguments: Iterable[object]) -> None:
    """Count the work of searching a text for other texts or characters, which grows with the product of their
    lengths.
    """
    for argument in arguments:
        if isinstance(argument, tuple):
            _charge_size(argument)
        elif isinstance(argument, str):
            METER.get().spend(
                len(text) * len(argument) // _CHARACTERS_PER_STEP**2 + len(argument) // _CHARACTERS_PER_STEP
            )


def _search(item: object, items: Any) -> bool | None:  # noqa: ANN401 any value of a template
    """Return whether a text is in a long list or map of plain texts, at a cost that does not depend on its length.
    Return None for any other values, which need the ordinary comparison. A template cannot modify a list or a map, so
    the index stays valid.
    """
    if not isinstance(items, list | dict | KeysView) or len(items) <= _SHORT or not _is_plain_text(item):
        return None
    if isinstance(items, KeysView):
        return _charge_size(item) in items
    meter = METER.get()
    if (entry := meter.indexes.pop(id(items), None)) is None:
        entry = items, frozenset(_charge_size(list(items))) if all(map(_is_plain_text, items)) else None
    meter.indexes[id(items)] = entry
    if len(meter.indexes) > _SEARCHED:
        del meter.indexes[next(iter(meter.indexes))]
    return None if entry[1] is None else _charge_size(item) in entry[1]


def _is_plain_text(value: object) -> bool:
    return isinstance(value, str) and not late_values.find_unresolved_placeholders(value)


def _contains(context: runtime.Context, item: object, operator: str, items: object) -> object:
    """Evaluate `in` or `not in`."""
    if (is_found := _search(item, items)) is not None:
        return is_found == (operator == "in")
    return template_dialect.FILTERS["_compared"](context, _charge_size(item), (operator,), _charge_size(items))


def _metered_loop(items: Iterable[object], steps: int) -> Iterator[object]:
    meter = METER.get()
    if isinstance(items, str):
        items = str(late_values.fill_placement(items))
        late_values.warn_if_placeholder("a loop", items)
    for item in items:
        meter.spend(steps)
        yield item


def _check_format(text: object, values: object) -> None:
    if isinstance(text, str):
        if _WIDE_FORMAT.search(text):
            raise LimitExceededError(
                "a format string in the file template has a field width that is too large (limit 999)"
            )
        _check_size(text.count("%(") * len(str(values)))


def _check_growth(name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any]) -> None:
    """Reject a filter call that would expand its arguments beyond the size limit."""
    value, *others = (*args, *kwargs.values())
    if name in {"trim", "replace"}:
        _charge_search_cost(str(value), others[:1])
    if name in _ITEMISING and isinstance(value, str) and len(value) > _LONGEST_ITEMISED:
        raise LimitExceededError(f"the text for `{name}` is too long (limit {_LONGEST_ITEMISED:,} characters)")
    if name == "format":
        _check_format(str(value), others)
    elif name == "replace":
        old = kwargs.get("old", args[1] if args[1:] else "")
        new = kwargs.get("new", args[2] if args[2:] else "")
        _check_size(str(value).count(str(old)) * (len(str(new)) - len(str(old))))
    elif name in {"join", "indent", "tojson"}:
        width = max((other if isinstance(other, int) else len(str(other)) for other in others), default=0)
        repeats = (
            len(value) if name == "join" else len(str(value).splitlines()) if name == "indent" else len(str(value))
        )
        _check_size(max(repeats, 1) * width)


def _metered(name: str, function: Any) -> Callable[..., Any]:  # noqa: ANN401 a filter or test of any signature
    skipped = int(hasattr(function, "jinja_pass_arg"))  # the environment or context that Jinja passes first

    @functools.wraps(function)
    def metered(*args: Any, **kwargs: Any) -> object:  # noqa: ANN401 any value of a template
        if name == "in" and len(args) == 2 and not kwargs and (is_found := _search(*args)) is not None:
            return is_found
        if name in _AT_CONSTANT_COST and isinstance(args[skipped], _CONTAINERS):
            _charge_size((args[skipped + 1 :], kwargs))
            return function(*args, **kwargs)
        _charge_size((args[skipped:], kwargs))
        _check_growth(name, args[skipped:], kwargs)
        return _charge_size(function(*args, **kwargs))

    return metered


class _Namespace(jinja2.utils.Namespace):
    def __repr__(self) -> str:
        return "<namespace>"


def _range(*args: int) -> list[int]:
    numbers = range(*args)
    _check_size(len(numbers), is_text=False)
    return list(numbers)


class _StepCountInserter(visitor.NodeTransformer):
    """Rewrites a template's syntax tree so that rendering it counts evaluation steps on the `StepCounter`. Steps are
    counted for every loop, and for every value that the template builds, compares or prints.
    """

    def generic_visit(self, node: nodes.Node, *args: object, **kwargs: object) -> nodes.Node:
        if isinstance(node, nodes.Extends | nodes.Include | nodes.Import | nodes.FromImport | nodes.Block):
            raise jinja2.TemplateSyntaxError(
                "a file template cannot include, import or extend another template", node.lineno
            )
        if isinstance(node, nodes.Filter) and node.name.startswith("_") and not _is_spelled_number(node):
            raise jinja2.TemplateAssertionError(f"No filter named {node.name!r}.", node.lineno)
        if isinstance(node, nodes.For) and node.recursive:
            raise jinja2.TemplateSyntaxError("recursive loops are not supported; use a macro instead", node.lineno)
        if isinstance(node, nodes.Compare) and [operand.op for operand in node.ops] in (["in"], ["notin"]):
            item, items = self.visit(node.expr), self.visit(node.ops[0].expr)
            return template_dialect.apply_filter("_contained", item, nodes.Const(node.ops[0].op), items)
        node = super().generic_visit(node, *args, **kwargs)
        if isinstance(node, nodes.For):
            node.iter = template_dialect.apply_filter("_looped", node.iter, nodes.Const(_step_cost(node)))
        elif isinstance(node, nodes.Macro | nodes.CallBlock):
            node.body.insert(0, nodes.ExprStmt(template_dialect.apply_filter("_spend", nodes.Const(_step_cost(node)))))
        elif isinstance(node, nodes.Output | nodes.Concat):
            node.nodes = [template_dialect.apply_filter("_weighed", child) for child in node.nodes]
        elif isinstance(node, nodes.Operand | nodes.Compare):
            node.expr = template_dialect.apply_filter("_weighed", node.expr)
        if isinstance(node, nodes.Concat | nodes.Literal | nodes.Getitem) and _builds_a_value(node):
            return template_dialect.apply_filter("_weighed", node)
        return node


def _is_spelled_number(node: nodes.Filter) -> bool:
    """Return whether the lexer has inserted a filter. A template must not call the other internal filters, because
    they are not metered and can take back steps.
    """
    return node.name == "_spelled" and all(isinstance(child, nodes.Const) for child in node.iter_child_nodes())


def _builds_a_value(node: nodes.Expr) -> bool:
    if isinstance(node, nodes.Getitem):
        return isinstance(node.arg, nodes.Slice)
    return not isinstance(node, nodes.Const | nodes.TemplateData) and getattr(node, "ctx", "load") == "load"


def _step_cost(node: nodes.Node) -> int:
    return 1 + sum(1 for _ in node.find_all(nodes.Node)) // 8


def _prevent_constant_folding(function: Callable[..., object]) -> Callable[..., object]:
    """Wrap a filter so that Jinja calls it only while rendering a template, and never while compiling the template."""
    return jinja2.pass_context(lambda _context, *args: function(*args))


def _concatenate(pieces: Iterable[str]) -> str:
    """Join the output of a macro or of a block."""
    pieces = list(pieces)
    if sum(map(len, pieces)) > LARGEST_SIZE:
        _check_size(LARGEST_SIZE + 1)
    return "".join(pieces)


class _Environment(template_dialect.Environment):
    concat = staticmethod(functools.partial(failed_conversions.join_pieces, _concatenate))

    def call_binop(self, context: runtime.Context, operator: str, left: Any, right: Any) -> Any:  # noqa: ANN401 any value of a template
        return failed_conversions.calculate(self._calculate, context, operator, left, right, is_deep=operator == "%")

    def _calculate(self, context: runtime.Context, operator: str, left: Any, right: Any) -> Any:  # noqa: ANN401 any value of a template
        if operator in {"-", "/", "//"}:  # the result is no larger than the operands
            return super().call_binop(context, operator, left, right)
        if operator == "%":
            _check_format(left, right)
        elif operator == "**" and isinstance(right, int) and right > 64:
            raise LimitExceededError("the file template computes a number that does not fit into 64 bits")
        elif operator == "*":
            for sequence, times in ((left, right), (right, left)):
                if isinstance(sequence, str | list | tuple) and isinstance(times, int):
                    _check_size(len(sequence) * times, is_text=isinstance(sequence, str))
        return _charge_size(super().call_binop(context, operator, _charge_size(left), _charge_size(right)))

    def call_filter(self, name: str, *args: Any, **kwargs: Any) -> Any:  # noqa: ANN401 any value of a template
        """Call the filter that a template has named in `map`."""
        if str(name).startswith("_"):
            raise jinja2.TemplateRuntimeError(f"No filter named {name!r}.")
        return super().call_filter(name, *args, **kwargs)

    def is_safe_callable(self, obj: object) -> bool:
        if isinstance(obj, Function | runtime.Macro | runtime.Undefined):
            return True
        return getattr(obj, "__name__", "") in METHODS and hasattr(obj, "__self__")

    def is_safe_attribute(self, obj: object, attr: str, value: object) -> bool:
        return super().is_safe_attribute(obj, attr, value) and (not callable(value) or self.is_safe_callable(value))

    def wrap_str_format(self, value: object) -> None:  # noqa: ARG002 `str.format` is not among the methods
        return None

    def call(__self, __context: runtime.Context, __obj: Any, *args: Any, **kwargs: Any) -> Any:  # noqa: ANN401, N805, PYI063 Jinja's signature
        owner = getattr(__obj, "__self__", None)
        if isinstance(owner, str):
            _charge_size(owner)
            _charge_search_cost(owner, (*args, kwargs.get("sep")))
        elif isinstance(__obj, runtime.Macro):  # what the macro does with a list or a map is charged there
            _charge_size(tuple(None if isinstance(argument, list | dict) else argument for argument in args))
        else:
            _charge_size(args)
        result = super().call(__context, __obj, *args, **kwargs)
        # The methods of a map return only what exists already.
        is_charged = isinstance(owner, dict) or (isinstance(__obj, Function) and __obj._counts_steps)  # noqa: SLF001 hidden from templates
        return result if is_charged else _charge_size(result)


@functools.cache
def _environment() -> _Environment:
    environment = _Environment(
        undefined=jinja2.StrictUndefined,
        keep_trailing_newline=True,
        optimized=False,
        finalize=functools.partial(failed_conversions.to_piece, template_values.to_output),
    )
    environment.filters = {
        name: failed_conversions.for_filter(name, _metered(name, template_filters.adapted_filter(environment, name)))
        for name in FILTERS
    }
    environment.filters |= {name: jinja2.pass_context(function) for name, function in template_dialect.FILTERS.items()}
    environment.filters |= {
        "_contained": jinja2.pass_context(_contains),
        "_weighed": _prevent_constant_folding(_charge_size),
        "_looped": _prevent_constant_folding(_metered_loop),
        "_spend": _prevent_constant_folding(lambda steps: METER.get().spend(steps)),
    }
    environment.tests = {
        name: failed_conversions.for_test(_metered(name, template_filters.adapted_test(name, test)))
        for name, test in environment.tests.items()
    }
    environment.globals = {"range": Function(_range), "namespace": Function(_Namespace)}
    return environment


def compile_template(text: str) -> jinja2.Template:
    """Compile a template. Raises `jinja2.TemplateSyntaxError` for invalid syntax, and `LimitExceededError` if the
    template is too complex.
    """
    _check_size(len(text))
    environment = _environment()
    try:
        tree = template_dialect.CheckInserter().visit(_StepCountInserter().visit(environment.parse(text)))
        code = environment.compile(tree.set_environment(environment), filename=FILE_NAME)
    except RecursionError, SyntaxError, MemoryError, ValueError:  # the limits of Python's own compiler
        raise LimitExceededError(
            "the file template is nested too deeply or contains an expression that is too long"
        ) from None
    return environment.template_class.from_code(environment, code, environment.globals)


def parse(text: str) -> nodes.Template:
    """Return the syntax tree of a valid template."""
    return _environment().parse(text)


def referenced_names(text: str) -> frozenset[str]:
    """Return the names that a valid template reads. A variable that is read through `vars` is listed as `vars.NAME`."""
    tree = parse(text)
    found = {node.name for node in tree.find_all(nodes.Name) if node.ctx == "load"}
    lookups: list[nodes.Getattr | nodes.Getitem] = [
        *tree.find_all(nodes.Getattr),
        *tree.find_all(nodes.Getitem),
    ]
    for node in lookups:
        if isinstance(node.node, nodes.Name) and node.node.name == "vars":
            key = node.attr if isinstance(node, nodes.Getattr) else getattr(node.arg, "value", "")
            found.add(f"vars.{key}")
    return frozenset(found)


def suspicious_comment_lines(text: str) -> tuple[int, ...]:
    """Return the lines of a valid template on which a comment starts that was probably meant as text."""
    return tuple(_environment().lexer.doubtful_comments(text))


def render(template: jinja2.Template, names: Mapping[str, object], meter: StepCounter) -> str:
    """Render a template. Raises `LimitExceededError` and whatever the template's expressions raise."""
    token = METER.set(meter)
    try:
        pieces, size = [], 0
        for piece in template.generate(names):
            size += len(failed_conversions.reject(piece))
            _check_size(size)
            pieces.append(piece)
        return "".join(pieces)
    except RecursionError:
        raise LimitExceededError("the macro calls in the file template are nested too deeply") from None
    finally:
        METER.reset(token)
