"""Joins the web UI's JavaScript modules into one script.

A browser has only six connections to an HTTP/1.1 server, so every six files would cost a first visit one round trip.
Each module becomes a function that takes its imports and returns its exports. That keeps the meaning of named imports
without cycles, and of exported constants, functions and classes. The modules must use no other forms.
"""

import re
from collections.abc import Mapping
from typing import Final

_IMPORT: Final = re.compile(r'^import \{([^}]*)\} from "\./(\w+\.js)";$', re.MULTILINE)
_EXPORT: Final = re.compile(r"^export (?=(?:const|class|function|async function) ([\w$]+))", re.MULTILINE)
_OTHER_FORM: Final = re.compile(r"^(?:import|export)\b.*", re.MULTILINE)


def join(entry: str, sources: Mapping[str, bytes]) -> bytes:
    """Return a script that runs a module after all that it imports, in the order in which a browser would run them.
    Raises `ValueError` for a cycle, for a name that is not exported, and for any other form of import or export.
    """
    exports: dict[str, list[str]] = {}
    parts = ["const $modules = {};\n"]

    def add(name: str, importers: tuple[str, ...]) -> None:
        if name in importers:
            raise ValueError(f"{name} imports itself through {importers[-1]}")
        if name in exports:
            return
        text, imports = sources[name].decode(), []
        for listed, other in _IMPORT.findall(text):
            add(other, (*importers, name))
            if missing := {one.split()[0] for one in listed.split(",") if one.strip()}.difference(exports[other]):
                raise ValueError(f"{name} imports {min(missing)}, which {other} does not export")
            imports.append((f"{{{listed.replace(' as ', ': ')}}}", f'$modules["{other}"]'))
        exports[name], body = _EXPORT.findall(text), _EXPORT.sub("", _IMPORT.sub("", text))
        if line := _OTHER_FORM.search(body):
            raise ValueError(f"{name} has an unsupported import or export: {line[0]}")
        parameters, arguments = (", ".join(one[side] for one in imports) for side in (0, 1))
        result = f"return {{ {', '.join(exports[name])} }};"
        parts.append(f'$modules["{name}"] = (({parameters}) => {{\n{body}\n{result}\n}})({arguments});\n')

    add(entry, ())
    return "".join(parts).encode()
