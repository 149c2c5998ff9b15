"""Compiles the documents on standard input with the release that runs this script, and prints each program's
parameters.

The script imports nothing from `tests`, because the Python of an earlier release runs it.
"""

import json
import sys

from coordinator.config import expansion, reading


def parameters(text, *basis):
    """Return the parameters of each role of a document, or None if the document is rejected."""
    result = reading.read([reading.Source("document.yaml", text.encode())], *basis)
    if not result.valid:
        return None
    return json.loads(json.dumps({name: role.params for name, role in expansion.expand(result.document).roles.items()}))


if __name__ == "__main__":
    json.dump([parameters(text) for text in json.load(sys.stdin)], sys.stdout)
