"""Turns a folder of keys into environment variables, for `kv exec` and for a role with `settings`.

Invariant: whoever writes the keys cannot set one of `_RUNS_CODE`.
"""

import abc
import json
import re
from collections.abc import Container, Iterator, Mapping

import msgspec

from tiercast import errors
from tiercast.common import key_names, key_secrets, key_tree, key_types, wording
from tiercast_core.settings import spring_lists

VARIABLE_BYTES = 128 * 1024 - 1  # Linux's limit for NAME=VALUE
TOTAL_BYTES = 1024 * 1024  # half of what Linux usually allows for the arguments and the environment
_NOT_ASCII = re.compile(r"[^\x00-\x7f]+")
_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)
_KEPT_NAME = re.compile(r"\w[\w.:/*\[\]-]*", re.ASCII)
_RUNS_CODE = re.compile(
    r"LD_(PRELOAD|AUDIT|(LIBRARY|ORIGIN|RUN)_PATH)(_32|_64)?|(DYLD|CORECLR|DOTNET_STARTUP|BASH_FUNC)_.*"
    r"|PYTHON(PATH|HOME|STARTUP|USERBASE|EXECUTABLE|PLATLIBDIR|PYCACHEPREFIX|BREAKPOINT|INSPECT|WARNINGS|_PRESITE)"
    r"|GIT_(SSH(_COMMAND)?|PROXY_COMMAND|ASKPASS|(SEQUENCE_)?EDITOR|PAGER|MAN_VIEWER|EXTERNAL_DIFF|EXEC_PATH|WORK_TREE"
    r"|(COMMON_|TEMPLATE_)?DIR|CONFIG(_.*)?|ALLOW_PROTOCOL|(DIFF|MERGE)_?TOOL.*|TEST_.*)"
    r"|(?i:npm_config_(?!(loglevel|production|omit|fund|audit|color|progress|update[-_]notifier)$).*)"
    r"|LUA_(INIT|C?PATH)(_.*)?|PERL5?(OPT|LIB|DB)|RUBY(OPT|LIB)"
    r"|PATH|HOME|SHELL|SHELLOPTS|PS4|IFS|BASH_ENV|ZDOTDIR|GCONV_PATH|GLIBC_TUNABLES|LOCPATH|CLASSPATH|GEM_(HOME|PATH)"
    r"|NODE_(OPTIONS|PATH)|_JAVA_OPTIONS|JAVA_(HOME|OPTS|TOOL_OPTIONS)|JDK_JAVA_OPTIONS|PHPRC|PHP_INI_SCAN_DIR"
    r"|OPENSSL_(CONF|ENGINES|MODULES)"
)
"""Well-known variables that make a loader or an interpreter run code. A folder such as `node/` can produce them.
Only npm ignores the case, and so many of its options load code that the harmless ones are listed instead.
"""


class UnusableError(errors.UsageError):
    """Keys cannot become variables. The `cause` and the `keys` identify the fault, whatever its size or wording."""

    def __init__(self, cause: str, message: str, *keys: str, hint: str = "") -> None:
        super().__init__(message, hint=hint)
        self.cause, self.keys = cause, keys


class Converter(abc.ABC):
    """A `live.Converter` from keys to environment variables."""

    ignores_types = False

    def uses(self, name: str) -> bool:
        return not key_names.is_type_marker(name)

    def list_used(self) -> None:
        """Only the program knows which variables it reads."""
        return

    def declares(self, name: str) -> bool:  # noqa: ARG002 the protocol's parameter
        """Only the program knows which variables it needs."""
        return False

    @abc.abstractmethod
    def convert(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> dict[str, str]: ...

    @abc.abstractmethod
    def warnings(self, texts: Mapping[str, str], settings: object) -> list[str]: ...

    def find_errors(self, texts: Mapping[str, str]) -> Iterator[UnusableError]:
        """Yield the reasons why `convert` fails."""
        try:
            self.convert(texts)
        except UnusableError as error:
            yield error
        except errors.UsageError as error:
            yield UnusableError(
                "not_nested", error.message, *key_tree.list_misplaced(key_tree.drop_placeholders(texts))
            )


class Variables(Converter):
    """Gives each key a variable of its own, unless the key is null."""

    ignores_types = True

    def __init__(self, name_prefix: str, separator: str = "_", *, keeps_names: bool = False) -> None:
        self._name_prefix, self._separator, self._keeps_names = name_prefix, separator, keeps_names

    def warnings(self, texts: Mapping[str, str], settings: object) -> list[str]:  # noqa: ARG002 the protocol's parameter
        found = spring_lists.describe_mappings(texts)
        texts = {} if self._keeps_names else key_tree.drop_placeholders(texts)
        if foreign := wording.listing(key for key in sorted(texts) if not key.isascii()):
            found.append(f"the variables of these keys have _ in place of each character outside ASCII: {foreign}")
        return found + [
            f"the program will read other levels in the key {key}, because its name contains {self._separator}"
            for key in sorted(texts)
            if self._separator != "_" and self._to_name(key).split(self._separator) != _to_parts(key)
        ]

    def _to_name(self, key: str) -> str:
        if self._keeps_names:
            return key_tree.unescape(key.replace("/", self._separator))
        return self._separator.join(_to_parts(key))

    def convert(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> dict[str, str]:
        for error in self.find_errors(texts, secret_names):
            raise error
        types = key_types.Types(texts)
        return {
            name: text
            for key, name, text in self._list_variables(texts, secret_names)
            if key in secret_names or types.type_of(key, texts[key]) != key_types.NULL
        }

    def _list_variables(self, texts: Mapping[str, str], secret_names: Container[str]) -> Iterator[tuple[str, str, str]]:
        """Yield the key, the name and the text of each variable."""
        if spring_lists.is_for_spring(texts):
            entries = spring_lists.expand(texts, secret_names, keeps_names=self._keeps_names)
        else:
            entries = ((key, key, text) for key, text in sorted(key_tree.drop_placeholders(texts).items()))
        return ((key, self._name_prefix + self._to_name(name), text) for key, name, text in entries)

    def find_errors(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> Iterator[UnusableError]:
        keys, total_bytes = dict[str, str](), 0
        for key, name, text in self._list_variables(texts, secret_names):
            if name in keys:
                message = f"the keys {keys[name]} and {key} would both set {name}"
                yield UnusableError("same_name", message, keys[name], key, hint="rename one")
            keys.setdefault(name, key)
            if not (_KEPT_NAME if self._keeps_names else _NAME).fullmatch(name):
                hint = "rename the key" if self._keeps_names else "give an --env-prefix"
                yield UnusableError("invalid_name", f"the key {key} has no valid name as a variable", key, hint=hint)
            if _RUNS_CODE.fullmatch(name):
                hint = "rename the key, or choose another --env-prefix"
                yield UnusableError(
                    "runs_code", f"the key {key} would set {name}, which can run other code", key, hint=hint
                )
            if "\0" in text:
                yield UnusableError("nul_byte", f"the value of {key} has a NUL byte, which a variable cannot hold", key)
            if (size_bytes := len(f"{name}={text}".encode())) > VARIABLE_BYTES:
                yield _too_large(key, size_bytes, key)
            total_bytes += size_bytes
        if total_bytes > TOTAL_BYTES:
            yield UnusableError("too_large", f"the variables are too large: {total_bytes} bytes (limit {TOTAL_BYTES})")
        if not keys:
            yield _no_keys()


class JsonVariable(Converter):
    """Passes the folder as one nested object, with the types and the order of its files."""

    def __init__(self, name: str) -> None:
        """Raises `UsageError` if the folder's writers must not control a variable with this name."""
        if not _NAME.fullmatch(name):
            raise errors.UsageError(f"invalid name for a variable: {name[:80]!r}", hint="use letters, digits and _")
        if _RUNS_CODE.fullmatch(name):
            raise errors.UsageError(f"the settings must not be passed in {name}, which can run other code")
        self._name = name
        self._secret_names: Container[str] = ()

    def convert(self, texts: Mapping[str, str], secret_names: Container[str] = ()) -> dict[str, str]:
        kept, self._secret_names = key_tree.drop_placeholders(texts).items(), secret_names
        types, typed = key_types.Types(texts), key_secrets.list_secrets(texts)  # these secrets come from a file too
        values = {
            key: text if key in secret_names and key not in typed else types.to_json(key, text) for key, text in kept
        }
        if not values:
            raise _no_keys()
        whole = msgspec.json.encode(key_tree.unescape_names(types.arrange(key_tree.nest(values)))).decode()
        whole = _NOT_ASCII.sub(lambda match: json.dumps(match[0])[1:-1], whole)  # no locale can damage an escape
        if (size_bytes := len(f"{self._name}={whole}")) > VARIABLE_BYTES:
            raise _too_large("the folder's JSON", size_bytes)
        return {self._name: whole}

    def warnings(self, texts: Mapping[str, str], settings: object) -> list[str]:  # noqa: ARG002 the protocol's parameter
        kept = key_tree.drop_placeholders(texts).items()
        return key_types.Types(texts).describe_misfits(
            {key: text for key, text in kept if key not in self._secret_names}
        )


def _too_large(subject: str, size_bytes: int, *keys: str) -> UnusableError:
    message = f"{subject} is too large for a variable: {size_bytes} bytes (limit {VARIABLE_BYTES})"
    return UnusableError("too_large", message, *keys)


def _no_keys() -> UnusableError:
    return UnusableError("no_keys", "the folder has no keys", hint="check the prefix")


def _to_parts(key: str) -> list[str]:
    return re.sub(r"[^A-Za-z0-9/]", "_", key.replace(key_tree.SLASH, "_")).upper().split("/")


def choose_names(
    prefix: str, env_prefix: str | None = None, separator: str = "_", *, keeps_names: bool = False
) -> Variables:
    """Return the converter for a folder. By default, the names begin with the folder's name, as in SHOP_DB_PORT."""
    if keeps_names and not env_prefix:
        env_prefix = ""
    elif env_prefix is None:
        folder = "_".join(_to_parts(key_names.absolute(prefix).removeprefix(key_names.ROOT))).strip("_")
        if not (env_prefix := f"{folder}_")[0].isalpha():
            hint = "name a folder, such as shop/, or give an --env-prefix"
            raise errors.UsageError(f"PREFIX cannot begin the name of a variable: {prefix!r}", hint=hint)
    elif env_prefix and not _NAME.fullmatch(env_prefix):
        raise errors.UsageError(f"--env-prefix cannot begin the name of a variable: {env_prefix!r}")
    if not (separator and _NAME.fullmatch(f"_{separator}")):
        raise errors.UsageError(f"--separator must consist of letters, digits or underscores: {separator!r}")
    return Variables(env_prefix, separator, keeps_names=keeps_names)


def choose_for_role(folder: str, json_name: str | None, *, keeps_names: bool = False) -> Converter:
    """Return the converter for the parameters `settings`, `settings_json` and `settings_keep_names`."""
    return choose_names(folder, keeps_names=keeps_names) if json_name is None else JsonVariable(json_name)
