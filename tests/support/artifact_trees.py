"""Builds folders, packs and stores for the tests of artifacts."""

import pathlib
import stat

from tiercast_core.artifacts import content, manifest, pack, sources, worker


def write_tree(root, files):
    """`files` maps a path to bytes, to (bytes, mode), or to a string, which is the target of a link."""
    root.mkdir(parents=True)
    for name, value in files.items():
        path = root / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if isinstance(value, str):
            path.symlink_to(value)
        else:
            data, mode = value if isinstance(value, tuple) else (value, 0o644)
            path.write_bytes(data)
            path.chmod(mode)
    return root


def read_tree(root):
    """The inverse of `write_tree`; every file is given with its mode."""
    return {
        str(path.relative_to(root)): str(path.readlink())
        if path.is_symlink()
        else (path.read_bytes(), stat.S_IMODE(path.stat().st_mode))
        for path in pathlib.Path(root).rglob("*")
        if path.is_symlink() or path.is_file()
    }


def digest_of(source):
    return manifest.digest(manifest.encode(source.entries))


def write_pack(path, source, base=None):
    with path.open("wb") as output:
        pack.write(output, source, base)
    return path


def stored(artifacts, folder, name):
    """Import a folder into a store, and return its digest."""
    source = sources.read(folder)
    path = write_pack(folder.with_name(f"{folder.name}.pack"), source)
    content.import_pack(artifacts, path, digest_of(source), name)
    return digest_of(source)


def overwrite(path, data):
    """Change a write-protected file in place, as a failing disk would."""
    mode = path.stat().st_mode
    path.chmod(0o600)
    path.write_bytes(data)
    path.chmod(mode)


async def in_this_process(artifacts, task):
    """Stand in for `worker.run`, which takes a tenth of a second to start a process."""
    return worker.run_in_process(artifacts, task)
