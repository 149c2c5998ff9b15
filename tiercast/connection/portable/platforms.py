"""Names the operating system, because the clients also run where no server does."""

import sys

LINUX, WINDOWS = "Linux", "Windows"


def name() -> str:
    return {"linux": LINUX, "win32": WINDOWS, "darwin": "macOS"}.get(sys.platform, sys.platform)
