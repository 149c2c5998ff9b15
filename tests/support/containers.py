"""Runs Podman without touching the machine's own containers."""

import contextlib
import os
import pathlib
import subprocess

SHARED_STATE = pathlib.Path("/run/containers")
"""Where Podman records the addresses of containers, whatever its configuration says."""


@contextlib.contextmanager
def private_shared_state():
    SHARED_STATE.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "none", SHARED_STATE], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", SHARED_STATE], check=True)


class Podman:
    """A Podman that keeps its files in one folder. A reboot empties the subfolder `run`."""

    def __init__(self, folder):
        self.folder = folder
        (folder / "run").mkdir(parents=True)
        settings = {
            "CONTAINERS_STORAGE_CONF": (
                f'[storage]\ndriver="vfs"\ngraphroot="{folder}/images"\nrunroot="{folder}/run/storage"\n'
            ),
            "CONTAINERS_CONF": f'[engine]\nruntime="runc"\ntmp_dir="{folder}/run/engine"\n'
            'lock_type="file"\nevents_logger="none"\n'
            f'[network]\nnetwork_config_dir="{folder}/networks"\n'
            '[containers]\ndefault_ulimits=["nofile=1024:1024", "nproc=4096:4096"]\n',  # a sandbox may not raise them
        }
        for name, text in settings.items():
            (folder / name).write_text(text)
        self.environment = {name: str(folder / name) for name in settings}

    def __call__(self, *words):
        done = subprocess.run(
            ["podman", *map(str, words)],
            env=os.environ | self.environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.strip()
