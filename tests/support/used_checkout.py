"""Copies the checkout as a developer may have it after some use, with private files in many places."""

import shutil

from tests.support import packages, release_builds

FOLDERS = (*packages.SHIPPED, "client", "distribution", "examples")
FILES = (".dockerignore", ".gitignore", "Dockerfile", "LICENSE", "README.md", "pyproject.toml", "requirements.lock")
PRIVATE_TEXT = b"a private value of the used checkout"
PRIVATE_FILES = (
    ".env",
    "contexts.yaml",
    "system.backup",
    *(
        f"{parent}/data/{name}"
        for parent in (".", *FOLDERS, "examples/compose", "coordinator/api/pages")
        for name in ("server/identity/ca.key", "server/store.json", "client/token", "contexts.yaml")
    ),
)


def create(folder, line_ending=b"\n"):
    for name in FOLDERS:
        shutil.copytree(release_builds.CHECKOUT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    for name in FILES:
        shutil.copy(release_builds.CHECKOUT / name, folder)
    if line_ending != b"\n":
        for path in filter(lambda path: path.is_file(), folder.rglob("*")):
            path.write_bytes(path.read_bytes().replace(b"\n", line_ending))
    for name in PRIVATE_FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(PRIVATE_TEXT)
    return folder
