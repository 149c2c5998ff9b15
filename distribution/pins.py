"""Reads and checks the lock files of `make dist`, which have the format of `sha256sum`."""

import hashlib
import pathlib


def read(lock: pathlib.Path) -> dict[str, str]:
    """Return the SHA-256 digest of each file that a lock file names."""
    lines = lock.read_text(encoding="utf-8").splitlines()
    return {line.split()[1]: line.split()[0] for line in lines if line and not line.startswith("#")}


def digest(path: pathlib.Path) -> str:
    return hashlib.sha256(path.read_bytes()).hexdigest()


def verify(path: pathlib.Path, wanted: str, lock: pathlib.Path) -> None:
    """Raise `SystemExit` and delete the file unless it has the wanted digest."""
    if digest(path) != wanted:
        path.unlink()
        raise SystemExit(f"error: {path.name} does not have the digest in distribution/{lock.name}")
