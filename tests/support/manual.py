"""The Python examples of the manual."""

import pathlib
import re

DOCS = pathlib.Path(__file__).parents[2] / "docs"
_PYTHON = re.compile(r"^```python\n(.*?)^```", re.MULTILINE | re.DOTALL)


def python_examples(page):
    """Return the text of each Python example on a page, which is given relative to `docs`."""
    return _PYTHON.findall((DOCS / page).read_text(encoding="utf-8"))
