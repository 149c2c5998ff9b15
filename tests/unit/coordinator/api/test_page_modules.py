"""The web UI's modules become one script, unless that would change their meaning."""

import pytest

from coordinator.api.http import page_modules


def test_each_module_runs_once_after_its_imports_and_keeps_its_own_names():
    sources = {
        "main.js": b'import { b } from "./b.js";\nimport { A as first } from "./a.js";\nb(first);',
        "b.js": b'import { A } from "./a.js";\nexport async function b() {}',
        "a.js": b"const own = 1;\nexport const A = own;",
        "unused.js": b"export default 1;",
    }
    assert list(filter(None, page_modules.join("main.js", sources).decode().splitlines())) == [
        "const $modules = {};",
        '$modules["a.js"] = (() => {',
        "const own = 1;",
        "const A = own;",
        "return { A };",
        "})();",
        '$modules["b.js"] = (({ A }) => {',
        "async function b() {}",
        "return { b };",
        '})($modules["a.js"]);',
        '$modules["main.js"] = (({ b }, { A: first }) => {',
        "b(first);",
        "return {  };",
        '})($modules["b.js"], $modules["a.js"]);',
    ]


@pytest.mark.parametrize(
    ("other", "problem"),
    [
        (b'import { main } from "./main.js";', "main.js imports itself through a.js"),
        (b"export const B = 1;", "main.js imports A, which a.js does not export"),
        (b"export let A = 1;", "a.js has an unsupported import or export: export let"),
        (b'import * as all from "./b.js";', "a.js has an unsupported import or export: import"),
    ],
)
def test_a_form_whose_meaning_would_change_is_rejected(other, problem):
    with pytest.raises(ValueError, match=problem):
        page_modules.join("main.js", {"main.js": b'import { A } from "./a.js";', "a.js": other})
