"""Fills in the variables, references and other placeholders in the parameters of one role.

A reference to another role is not resolved here. It only gets the role's full name, so that `{address:pg}` becomes
`{address:b001-pg}`. The server resolves the reference later, so the value can follow the active instance of a
standby group. A placeholder with an error is left unchanged.
"""

import collections
import functools
import re
from collections.abc import Callable, Collection, Hashable
from typing import Any

import msgspec

from tiercast.api import findings
from tiercast.common import limits
from tiercast_core.document import references, render_check
from tiercast_core.document.compiler import counted_roles, layout, parameters, placeholders, running, source

Path = findings.Path
Filler = placeholders.FillingComponent
VALUES = 5_000_000  # fifty for each of the most roles that a document may have
_ESCAPE = "to pass the braces to the program, write {{literal:{0}}}"


class SiteUsage(msgspec.Struct, eq=False):
    """What the roles of one site have used up of the compiler's limits, and the sites on which they depend."""

    values: int = 0
    template_steps: int = 0
    texts: dict[Hashable, str] = {}
    consulted: set[str | None] = set()
    """The sites on which the roles have looked something up. None stands for the whole system."""
    granted_work: collections.Counter[tuple[str, str]] = msgspec.field(default_factory=collections.Counter)
    """The `steps` and the `values` of each application that has a grant."""


class SharedState:
    """The state that all roles of one compilation share."""

    def __init__(
        self,
        document: source.SourceDocument,
        generated: layout.Layout,
        collector: findings.Findings,
        numbers: source.Numbers | None = None,
        system: running.RunningSystemLookup | None = None,
    ) -> None:
        self.system = system or running.RunningSystemLookup(running.NONE)
        self.numbers = numbers or {}
        self.document = document
        self.layout = generated
        self.collector = collector
        self.has_counts = any(role.index for role in generated.roles.values())
        self.omitted = {key for role in generated.omitted for key in ((role.site, role.definition.key), role.name)}
        """The full names of the roles whose `count` is 0, and their sites with their short names."""
        self.scanner = parameters.PlaceholderScanner()
        self.account = SiteUsage()
        """The account of the site whose roles are being filled in."""
        self._texts: dict[Hashable, str] = {}
        self._characters = 0
        self._values = 0
        self.template_steps = 0
        self.sample_steps = 0
        """The steps for rendering file templates with sample values, which count only for granted applications."""
        self.granted_work = collections.Counter[tuple[str, str]]()

    def add(self, account: SiteUsage) -> None:
        """Count the work of an earlier compilation against the limits. A text may then be counted twice."""
        self._values += account.values
        self.template_steps += account.template_steps
        self.granted_work.update(account.granted_work)
        self._characters += sum(len(text) for key, text in account.texts.items() if key not in self._texts)
        self._texts |= account.texts

    def record_site_dependency(self, site: layout.Site | None) -> None:
        """Note that the current role depends on a site, or on the whole system if `site` is None."""
        self.account.consulted.add(None if site is None else site.name)

    def join(self, text: placeholders.Text, values: tuple[str, ...], path: Callable[[], Path]) -> str:
        """Return the text with its placeholders filled in. Equal results share one string. Raises `LimitError` if
        the document grows too large.
        """
        key = (text, values)
        result = self._texts.get(key)
        if result is None:
            pieces = [values[piece] if isinstance(piece, int) else piece for piece in text.pieces]
            self._charge(sum(map(len, pieces)), path)
            result = self._texts[key] = "".join(pieces)
        self.account.texts[key] = result
        return result

    def count(self, values: int, path: Callable[[], Path]) -> None:
        """Count `values` more placeholders or items against the compiler's limit. Call this method before
        processing them. Raises `LimitError` if the total exceeds the limit.
        """
        self._values += values
        self.account.values += values
        if self._values > VALUES:
            message = (
                "the document's roles contain too many placeholders, list items and map entries in "
                f"total (limit {VALUES:,})"
            )
            raise layout.LimitError(
                path(),
                message,
                "use fewer placeholders or shorter lists in the templates that many roles share",
            )

    def intern(self, text: str, path: Callable[[], Path]) -> str:
        """Return one shared string object for equal outputs of file templates, to save memory. Raises `LimitError`
        if the document grows too large.
        """
        if text not in self._texts:
            self._charge(len(text), path)
        result = self._texts.setdefault(text, text)
        self.account.texts[result] = result
        return result

    def _charge(self, characters: int, path: Callable[[], Path]) -> None:
        """Count a new text against the size limit before the text is built. Raises `LimitError` above the limit."""
        self._characters += characters
        if characters > limits.STRING_BYTES:
            message = (
                f"the text is too long after its placeholders are filled in: {characters:,} characters (limit "
                f"{limits.STRING_BYTES:,})"
            )
            raise layout.LimitError(path(), message, "keep large content outside the document")
        if self._characters > 2 * limits.DOCUMENT_BYTES:  # a text may be counted before and after it is filled in
            raise too_large_error(path())


def too_large_error(path: Path) -> layout.LimitError:
    """Return the error for a document that expands beyond the size limit."""
    return layout.LimitError(
        path,
        "the document is too large after its templates and variables are expanded (limit "
        f"{limits.DOCUMENT_BYTES:,} bytes)",
        "move the lines that differ between roles into a small file, so that the roles can share the rest",
    )


def as_text(value: object) -> str:
    """Convert a scalar to the string that replaces its placeholder. Numbers and booleans are written as in JSON."""
    return value if isinstance(value, str) else msgspec.json.encode(value).decode()


class PlaceholderFiller:
    """Fills in the placeholders in the parameters of one role."""

    def __init__(
        self,
        shared: SharedState,
        role: layout.Role,
        params: parameters.Params,
        kind: str = "",
        *,
        quiet: bool = False,
    ) -> None:
        self.shared = shared
        self.role = role
        self.params = params
        """The role's merged parameters, before their placeholders are filled in."""
        self._kind = kind
        self.path: Callable[[], Path] = tuple
        """Returns the place in the source of the value that is being evaluated."""
        self.used: dict[str, Path] = {}
        """The variables that were read, with the places of their definitions."""
        self.mentioned: set[str] = set()
        """The names that were looked up as variables, or that a file template may look up."""
        self.quiet = quiet
        self.is_rendered = False
        """Whether the current text was rendered from a file template. Such a text may deliberately refer to roles
        of other sites.
        """
        self.check_has_references = False
        """Whether `restart_when.exec` refers to another role; see `references.RESTART_CHECK`."""
        self._scopes: layout.Scopes | None = None
        self._variables: dict[tuple[str, Filler], Any] = {}
        self._evaluating: list[str] = []

    @property
    def scopes(self) -> layout.Scopes:
        """Return the variables that are in scope for the role, starting with the most specific ones."""
        if self._scopes is None:
            self._scopes = layout.scopes_of(self.role, self.shared.document)
        return self._scopes

    def value(self, value: Any, filler: Filler, *, typed: bool = False) -> Any:  # noqa: ANN401 plain data
        """Fill in the placeholders in every string of a value, including those in nested lists and maps. If `typed`
        is set, a string that consists only of `{var:name}` is replaced with the variable's value and takes its
        type.
        """
        if isinstance(value, str):
            return self.text(value, filler, typed=typed) if "{" in value else value
        if isinstance(value, list | dict):
            self.shared.count(len(value), self.path)
        if isinstance(value, list):
            return [self.value(item, filler, typed=typed) for item in value]
        if isinstance(value, dict):
            return {key: self.value(item, filler, typed=typed) for key, item in value.items()}
        return value

    def text(self, text: str, filler: Filler, *, typed: bool = False) -> Any:  # noqa: ANN401 any type if `typed`
        """Return a string with its placeholders filled in. If `typed` is set and the string consists only of
        `{var:name}`, return the variable's value with its own type.
        """
        parsed = self.shared.scanner.text(text, filler)
        if not parsed.slots:
            return text
        self.shared.count(len(parsed.slots), self.path)
        if typed and parsed.pieces == (0,) and parsed.slots[0].kind == placeholders.VARIABLE:
            return self._fill_variable(parsed.slots[0], filler)
        return self.shared.join(
            parsed, tuple([self._fill_placeholder(slot, filler) for slot in parsed.slots]), self.path
        )

    def variable(self, name: str, filler: Filler) -> Any:  # noqa: ANN401 plain data
        """Return the filled-in value of a variable, or `msgspec.UNSET` if the variable is not in scope for the
        role.
        """
        if (name, filler) in self._variables:
            return self._variables[name, filler]
        self.mentioned.add(name)
        for scope, variables in self.scopes:
            if name in variables:
                path = self.used[name] = (*scope, name)
                result = self._variables[name, filler] = self._evaluate(name, variables[name], path, filler)
                return result
        return msgspec.UNSET

    def _evaluate(self, name: str, value: Any, path: Path, filler: Filler) -> Any:  # noqa: ANN401 plain data
        if not isinstance(value, list | dict) and not self.shared.scanner.has_placeholders(value, filler):
            return value
        if name in self._evaluating:
            cycle = " -> ".join((*self._evaluating[self._evaluating.index(name) :], name))
            self.error(f"{{var:{name}}}", f"variables refer to each other in a cycle: {cycle}")
            return ""
        if len(self._evaluating) >= limits.NESTING:
            raise layout.LimitError(
                path, f"the chain of references between variables is too long (limit {limits.NESTING})"
            )
        outer, self.path = self.path, lambda: path
        self._evaluating.append(name)
        result = self.value(value, filler)
        self._evaluating.pop()
        self.path = outer
        return result

    def variable_names(self) -> Collection[str]:
        """Return the names of all variables that are in scope for the role."""
        return sorted({name for _path, variables in self.scopes for name in variables})

    def find_role(self, name: str) -> layout.Role | None:
        """Resolve the name of a role: on the role's own server first, then on its site, then in the whole system."""
        if role := self._find_in_application(name):
            return role
        server, site = self.role.server, self.role.site
        role = (server.selected.get(name) if server else None) or (site.roles.get(name) if site else None)
        if role is None:
            role = self.shared.layout.roles.get(name)
            self.shared.record_site_dependency(None if role is None else role.site)
        return role

    def _find_in_application(self, name: str) -> layout.Role | None:
        nearby = self.shared.layout.short_names.get(self.role, ())
        return next((roles[name] for roles in nearby if name in roles), None)

    def expand_short_names(self, key: str, value: Any) -> Any:  # noqa: ANN401 the static rules report other types
        """Replace the short role names in `start_after` and `follows`, or the short server name in `standby_on`, with
        the full generated names.
        """
        if key == parameters.ROLE_NAMES and isinstance(value, list):
            return [full for name in value for full in self._full_names(name)]
        if key == parameters.ROLE_NAME and isinstance(value, str) and (role := self.find_role(value)):
            return role.name
        site = self.role.site
        if key == parameters.SERVER_NAME and isinstance(value, str) and site and value in site.servers:
            return site.servers[value].name
        return value

    def _full_names(self, name: object) -> list[object]:
        """Return the full name of a role, or those of all its copies if it has a `count`."""
        if not isinstance(name, str):
            return [name]
        if role := self._find_in_application(name):
            return [role.name]
        first = self.find_role(counted_roles.copy_name(name, 1)) if self.shared.has_counts else None
        is_omitted = (self.role.site, name) in self.shared.omitted
        if first is not None and first.index and (first.site is self.role.site or not is_omitted):
            base = counted_roles.name_without_index(first)
            return [counted_roles.copy_name(base, index) for index in range(1, first.copies + 1)]
        role = self.find_role(name)
        if role is not None and (role.site is self.role.site or not is_omitted):
            return [role.name]
        return [] if is_omitted or name in self.shared.omitted else [name]

    def count(self) -> int:
        """Return the number of copies for a role whose `count` is a variable, or 1 after an error."""
        definition, reports = self.role.definition, self.shared.collector.reports
        self.path = functools.partial(definition.path, "count")
        text = as_text(self.text(definition.field("count"), Filler.COMPILER, typed=True))
        if re.fullmatch(r"[0-9]{1,9}", text) and int(text) <= source.COPIES:
            return int(text)
        if reports == self.shared.collector.reports:
            where = "".join(f" in {findings.format_path(path)}" for path in list(self.used.values())[:1])
            message = f"`count` must be a whole number from 0 to {source.COPIES}, but it is {text[:40]!r}{where}"
            self.error(definition.field("count"), message)
        return 1

    def error(self, word: str, message: str, hint: str = "", *, severity: str = "error") -> str:
        """Report a validation error that points to `word` within the value that is being evaluated. Return `word`,
        so that the caller can leave the faulty placeholder unchanged.
        """
        if not self.quiet:
            finding = findings.WordFinding("S08", severity, self.path(), message, hint, word=word)
            self.shared.collector.add(finding, error_subject_of(self.role))
        return word

    def _fill_placeholder(self, slot: placeholders.Placeholder, filler: Filler) -> str:
        kind = slot.kind
        if slot.argument is None:
            return self._fill_argumentless(slot, filler)
        if kind == placeholders.VARIABLE:
            value = self._fill_variable(slot, filler)
            if isinstance(value, list | dict):
                message = f"{slot.word} is a list or map, so it cannot be inserted into a text"
                return self.error(slot.word, message, "use a loop in a file template to insert the variable's items")
            return as_text(value)
        if kind == placeholders.LITERAL:
            return self._fill_literal(slot, filler)
        if kind not in placeholders.REFERENCES and kind not in placeholders.PASSED_ON:
            return self._report_unknown_placeholder(slot, f"{kind}:")
        is_directory = kind == "artifact" and str(self.params.get("directory")).startswith(slot.word)
        if filler is Filler.COMPILER and not is_directory:
            return self._check_server_filled(slot)
        self.check_has_references |= filler is Filler.RESTART_CHECK and kind in placeholders.REFERENCES
        return (
            self._fill_role_reference(slot) if kind in placeholders.REFERENCES else self._check_declared_argument(slot)
        )

    def _fill_argument(self, slot: placeholders.Placeholder) -> str:
        argument = slot.argument or ""
        return self.text(argument, Filler.COMPILER) if "{" in argument else argument

    def _fill_argumentless(self, slot: placeholders.Placeholder, filler: Filler) -> str:
        if slot.kind == placeholders.MALFORMED:
            hint = (
                "write the placeholder as {var:NAME} or {address:ROLE}, without spaces; for a plain opening brace, "
                "write {literal:(}"
            )
            return self.error(slot.word, f"the placeholder {slot.word} is malformed", hint)
        if slot.kind == placeholders.INDEX:
            hint = f"give the role a `count`; {_ESCAPE.format(placeholders.INDEX)}"
            return str(self.role.index or self.error(slot.word, "{index} requires a role with `count`", hint))
        if slot.kind in placeholders.OF_THE_PLACE:
            owner = {"site": self.role.site, "server": self.role.server, "role": self.role}[slot.kind]
            return owner.name if owner else slot.word
        if slot.kind in placeholders.OF_THE_SERVER:
            is_filled = slot.kind != "active" and filler is Filler.RESTART_CHECK
            return slot.word if is_filled else self._check_server_filled(slot)
        if slot.word == render_check.FILE and render_check.is_in(self.params.get("command")):
            return slot.word
        return self._report_unknown_placeholder(slot, slot.kind)

    def _check_server_filled(self, slot: placeholders.Placeholder) -> str:
        if self._kind and self._kind not in parameters.PROGRAM_TYPES:
            types = " or ".join(sorted(parameters.PROGRAM_TYPES - {references.BUILTIN_JOB}))
            message = (
                f"{slot.word} can be used only in a role of type {types}, but this role has the type {self._kind!r}"
            )
            hint = findings.suggest(self._kind, parameters.PROGRAM_TYPES, _ESCAPE.format(slot.word[1:-1]))
            return self.error(slot.word, message, hint)
        message = f"{slot.word} can be used only in the commands, environment and files of a program"
        return self.error(slot.word, message, _ESCAPE.format(slot.word[1:-1]))

    def _report_unknown_placeholder(self, slot: placeholders.Placeholder, name: str) -> str:
        hint = _ESCAPE.format(slot.word[1:-1])
        if any(name in variables for _path, variables in self.scopes):
            hint = f"did you mean {{var:{name}}}?"
        elif similar := _similar_placeholder(name):
            hint = f"did you mean {{{similar}{slot.argument or ''}}}? Otherwise, {hint}"
        return self.error(slot.word, f"{slot.word} is not a known placeholder", hint)

    def _fill_literal(self, slot: placeholders.Placeholder, filler: Filler) -> str:
        if filler is Filler.SERVER and slot.argument in placeholders.OF_THE_SERVER[:-1]:
            message = f"the server always fills in {{{slot.argument}}}, so {slot.word} has no effect"
            return self.error(slot.word, message, "put the text in a file with `placeholders: false`")
        return "{" if slot.argument == "(" else f"{{{slot.argument}}}"

    def _fill_variable(self, slot: placeholders.Placeholder, filler: Filler) -> Any:  # noqa: ANN401 plain data
        name = self._fill_argument(slot)
        value = self.variable(name, filler)
        if value is None:
            hint = 'set the variable for the site, server or role, or write "" for an empty string'
            return self.error(slot.word, f"the variable {name!r} has no value", hint)
        if value is msgspec.UNSET:
            hint = self.shared.collector.suggest(name, self.variable_names, "define the variable under `variables`")
            return self.error(slot.word, f"there is no variable named {name!r}", hint)
        return value

    def _fill_role_reference(self, slot: placeholders.Placeholder) -> str:
        name, site = self._fill_argument(slot), self.role.site
        target = self.find_role(name)
        if target is None:
            if "{" in name:  # the placeholder inside has been reported
                return slot.word
            hint = self.shared.collector.suggest(name, self._role_names, _ESCAPE.format(slot.word[1:-1]))
            return self.error(slot.word, f"{slot.word} refers to the role {name!r}, which does not exist", hint)
        if target is self.role and slot.kind == "address":
            return "{address}"
        if (
            not self.is_rendered
            and target.site is not site
            and target.of_site
            and site
            and target.definition.key in site.roles
        ):
            key = target.definition.key
            message = f"{slot.word} refers to a role on another site, although {site.name} has its own role {key}"
            self.error(
                slot.word,
                message,
                f"write {{{slot.kind}:{key}}} to refer to the role on the same site",
                severity="warning",
            )
        return f"{{{slot.kind}:{target.name}}}"

    def _role_names(self) -> Collection[str]:
        return [*(self.role.site.roles if self.role.site else ()), *self.shared.document.roles]

    def _check_declared_argument(self, slot: placeholders.Placeholder) -> str:
        name, parameter = self._fill_argument(slot), placeholders.PASSED_ON[slot.kind]
        declared = self.params.get(parameter)
        known = list(declared) if isinstance(declared, dict) else []
        if name not in known:
            hint = self.shared.collector.suggest(name, known, f"add {name} to `{parameter}` in the role's `params`")
            return self.error(slot.word, f"{slot.word} is not declared in the role's `{parameter}` parameter", hint)
        return f"{{{slot.kind}:{name}}}"


def server_context(shared: SharedState, server: layout.Server) -> PlaceholderFiller:
    """Return the context in which the settings of a server itself are filled in."""
    return PlaceholderFiller(shared, layout.Role("", layout.RoleDefinition("", ()), server.site, server), {})


def error_subject_of(role: layout.Role) -> findings.Subject:
    """Return the names of a role, its server and its site, for use in a validation error. The names allow identical
    errors in several roles to be merged into one.
    """
    return findings.Subject(role.site.name if role.site else "", role.server.name if role.server else "", role.name)


@functools.lru_cache(1024)
def _similar_placeholder(name: str) -> str:
    return findings.nearest(
        name, [known for known in placeholders.known_names() if known.endswith(":") == name.endswith(":")]
    )
