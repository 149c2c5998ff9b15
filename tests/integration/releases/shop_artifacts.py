"""Builds and uploads versions of the artifact `shop`."""

from bench.artifacts import releases

DATA_BYTES = 800_000


def put(system, version, seed):
    folder = releases.build(system.world.root / f"build{version}", version, DATA_BYTES, seed=seed)
    system.run("artifact", "put", str(folder), "--name", f"shop/{version}")
    return folder
