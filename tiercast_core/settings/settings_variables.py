"""Turns a folder of keys into environment variables, for `kv exec` and for a role with `settings`.

Invariant: whoever writes the keys cannot set one of `_RUNS_CODE`.
"""

import abc
import json
import re
from collections.abc import Container, Iterator, Mapping, Sequence

import msgspec

from tiercast import errors
from tiercast.common import key_names, key_shapes, key_tree, wording

VARIABLE_BYTES = 128 * 1024 - 1  # Linux's limit for NAME=VALUE
TOTAL_BYTES = 1024 * 1024  # half of what Linux usually allows for the arguments and the environment
_EXACT_INTEGER = 2**53  # JavaScript rounds a larger one
_JSON_TYPES = frozenset({"null", "boolean", "integer", "number", "string", "array", "object"})
_NOT_ASCII = re.compile(r"[^\x00-\x7f]+")
_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)
_RUNS_CODE = re.compile(
    r"(LD|DYLD|GIT|NPM_CONFIG|LUA|CORECLR|DOTNET_STARTUP|BASH_FUNC)_\w*|PYTHON([A-Z]+)|PERL5?(OPT|LIB|DB)|RUBY(OPT|LIB)"
    r"|PATH|HOME|SHELL|SHELLOPTS|PS4|IFS|BASH_ENV|ZDOTDIR|GCONV_PATH|GLIBC_TUNABLES|LOCPATH|CLASSPATH|GEM_(HOME|PATH)"
    r"|NODE_(OPTIONS|PATH)|_JAVA_OPTIONS|JAVA_(HOME|OPTS|TOOL_OPTIONS)|JDK_JAVA_OPTIONS|PHPRC|PHP_INI_SCAN_DIR"
    r"|OPENSSL_(CONF|ENGINES|MODULES)"
)
"""Well-known variables that make a loader or an interpreter run code. A folder such as `node/` can produce them."""


class Converter(abc.ABC):
    """A `live.Converter` from keys to environment variables."""

    def uses(self, name: str) -> bool:  # noqa: ARG002 the protocol's parameter
        return True

    def declares(self, name: str) -> bool:  # noqa: ARG002 as above
        """Only the program knows which variables it needs."""
        return False

    @abc.abstractmethod
    def convert(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> dict[str, str]: ...

    @abc.abstractmethod
    def warnings(self, texts: Mapping[str, str], settings: object) -> list[str]: ...

    def find_errors(self, texts: Mapping[str, str]) -> Iterator[errors.UsageError]:
        """Yield the reasons why `convert` fails."""
        try:
            self.convert(texts)
        except errors.UsageError as error:
            yield error


class Variables(Converter):
    """Gives each key a variable of its own."""

    def __init__(self, name_prefix: str, separator: str = "_") -> None:
        self._name_prefix, self._separator = name_prefix, separator

    def warnings(self, texts: Mapping[str, str], settings: object) -> list[str]:  # noqa: ARG002 the protocol's parameter
        nulls = wording.listing(key for key in sorted(texts) if texts[key] == "null")
        how = 'the text null, which pydantic-settings reads with env_parse_none_str="null"'
        found = [f"a variable cannot be null, so these keys are passed as {how}: {nulls}"] if nulls else []
        if foreign := wording.listing(key for key in sorted(texts) if not key.isascii()):
            found.append(f"the variables of these keys have _ in place of each character outside ASCII: {foreign}")
        return found + [
            f"the program will read other levels in the key {key}, because its name contains {self._separator}"
            for key in sorted(texts)
            if self._separator != "_" and self._to_name(key).split(self._separator) != _to_parts(key)
        ]

    def _to_name(self, key: str) -> str:
        return self._separator.join(_to_parts(key))

    def convert(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> dict[str, str]:  # noqa: ARG002 as above
        for error in self.find_errors(texts):
            raise error
        kept = sorted(key_tree.drop_placeholders(texts).items())
        return {self._name_prefix + self._to_name(key): text for key, text in kept}

    def find_errors(self, texts: Mapping[str, str]) -> Iterator[errors.UsageError]:
        keys, total_bytes = dict[str, str](), 0
        for key, text in sorted(key_tree.drop_placeholders(texts).items()):
            name = self._name_prefix + self._to_name(key)
            if keys.setdefault(name, key) != key:
                yield errors.UsageError(f"the keys {keys[name]} and {key} would both set {name}", hint="rename one")
            if not _NAME.fullmatch(name):
                yield errors.UsageError(f"the key {key} has no valid name as a variable", hint="give an --env-prefix")
            if _RUNS_CODE.fullmatch(name):
                hint = "rename the key, or choose another --env-prefix"
                yield errors.UsageError(f"the key {key} would set {name}, which can run other code", hint=hint)
            if "\0" in text:
                yield errors.UsageError(f"the value of {key} has a NUL byte, which a variable cannot hold")
            if (size_bytes := len(f"{name}={text}".encode())) > VARIABLE_BYTES:
                yield _too_large(key, size_bytes)
            total_bytes += size_bytes
        if total_bytes > TOTAL_BYTES:
            yield errors.UsageError(f"the variables are too large: {total_bytes} bytes (limit {TOTAL_BYTES})")
        if not keys:
            yield _no_keys()


class JsonVariable(Converter):
    """Passes the folder as one nested object. The types follow from the texts, because a server has no schemas."""

    def __init__(self, prefix: str, name: str) -> None:
        """Raises `UsageError` if the folder's writers must not control a variable with this name."""
        if not _NAME.fullmatch(name):
            raise errors.UsageError(f"invalid name for a variable: {name[:80]!r}", hint="use letters, digits and _")
        if _RUNS_CODE.fullmatch(name):
            raise errors.UsageError(f"the settings must not be passed in {name}, which can run other code")
        self._prefix, self._name = key_names.absolute(prefix).removesuffix("/") + "/", name
        self.shapes: Sequence[tuple[str, key_shapes.Shape]] = ()
        """The known schemas with their absolute prefixes. They affect only the warnings."""
        self._secret_names: Container[str] = ()

    def convert(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> dict[str, str]:
        kept, self._secret_names = key_tree.drop_placeholders(texts).items(), secret_names
        # A list keeps its own text, in which a number may have more digits than a float.
        values = {key: text if key in secret_names or _decode(text) is text else _to_json(text) for key, text in kept}
        if not values:
            raise _no_keys()
        whole = msgspec.json.encode(key_tree.nest(values)).decode()
        whole = _NOT_ASCII.sub(lambda match: json.dumps(match[0])[1:-1], whole)  # no locale can damage an escape
        if (size_bytes := len(f"{self._name}={whole}")) > VARIABLE_BYTES:
            raise _too_large("the folder's JSON", size_bytes)
        return {self._name: whole}

    def warnings(self, texts: Mapping[str, str], settings: object) -> list[str]:  # noqa: ARG002 the protocol's parameter
        keys = (key for key in sorted(texts) if key not in self._secret_names)
        differing = wording.listing(key for key in keys if self._differs_from_schema(key, texts[key]))
        why = "because the text of a value decides its type"
        return [f"these keys have another type in {self._name} than in the schema, {why}: {differing}"] * bool(
            differing
        )

    def _differs_from_schema(self, key: str, text: str) -> bool:
        name = self._prefix + key
        shapes = (shape.at(name.removeprefix(at).split("/")) for at, shape in self.shapes if name.startswith(at))
        return any(not one.is_untyped and one.decode(text) != _decode(text) for one in shapes)


def _decode(text: str) -> object:
    """Return the JSON value that a text stands for, or the text itself if a program could not read that unchanged."""
    value = key_tree.decode_as(text, _JSON_TYPES, frozenset())
    return text if isinstance(value, int) and abs(value) > _EXACT_INTEGER else value


def _to_json(text: str) -> msgspec.Raw:
    return msgspec.Raw(key_tree.YAML_WORDS.get(text, text))


def _too_large(subject: str, size_bytes: int) -> errors.UsageError:
    return errors.UsageError(f"{subject} is too large for a variable: {size_bytes} bytes (limit {VARIABLE_BYTES})")


def _no_keys() -> errors.UsageError:
    return errors.UsageError("the folder has no keys", hint="check the prefix")


def _to_parts(key: str) -> list[str]:
    return re.sub(r"[^A-Za-z0-9/]", "_", key).upper().split("/")


def choose_names(prefix: str, env_prefix: str | None = None, separator: str = "_") -> Variables:
    """Return the converter for a folder. By default, the names begin with the folder's name, as in SHOP_DB_PORT."""
    if env_prefix is None:
        folder = "_".join(_to_parts(key_names.absolute(prefix).removeprefix(key_names.ROOT))).strip("_")
        if not (env_prefix := f"{folder}_")[0].isalpha():
            hint = "name a folder, such as shop/, or give an --env-prefix"
            raise errors.UsageError(f"PREFIX cannot begin the name of a variable: {prefix!r}", hint=hint)
    elif env_prefix and not _NAME.fullmatch(env_prefix):
        raise errors.UsageError(f"--env-prefix cannot begin the name of a variable: {env_prefix!r}")
    if not (separator and _NAME.fullmatch(f"_{separator}")):
        raise errors.UsageError(f"--separator must consist of letters, digits or underscores: {separator!r}")
    return Variables(env_prefix, separator)


def choose_for_role(folder: str, json_name: str | None) -> Converter:
    """Return the converter for the parameters `settings` and `settings_json`."""
    return choose_names(folder) if json_name is None else JsonVariable(folder, json_name)
