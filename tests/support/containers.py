"""Runs Podman without touching the machine's own containers."""

import contextlib
import os
import pathlib
import re
import shutil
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


def _add_busybox_and_glibc(root):
    for folder in ("bin", "tmp"):
        (root / folder).mkdir(parents=True)
    shutil.copy(shutil.which("busybox"), root / "bin")
    for applet in set(subprocess.check_output(["busybox", "--list"], text=True).split()) - {"busybox"}:
        (root / "bin" / applet).symlink_to("busybox")
    libraries = re.findall(r"/\S+", subprocess.check_output(["ldd", shutil.which("ls")], text=True))
    (libc,) = (pathlib.Path(one) for one in libraries if "/libc.so" in one)
    others = (
        "libm.so.6",
        "libdl.so.2",
        "libpthread.so.0",
        "librt.so.1",
        "libutil.so.1",
        "libgcc_s.so.1",
        "libstdc++.so.6",
    )
    for library in (*libraries, *map(libc.with_name, others)):
        target = root / pathlib.Path(library).relative_to("/")
        target.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(library, target)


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

    def import_image(self, root, name, variables=("PATH=/usr/bin:/bin",), *, is_bare=False):
        """Create an image from BusyBox, this machine's glibc and the files in `root`, which are then deleted. A bare
        image has only those files.
        """
        if not is_bare:
            _add_busybox_and_glibc(root)
        subprocess.run(["chmod", "-R", "a+rX", root], check=True)
        subprocess.run(["tar", "-C", root, "-cf", root.with_suffix(".tar"), "."], check=True)
        self("import", *(f"--change=ENV {variable}" for variable in variables), root.with_suffix(".tar"), name)
        shutil.rmtree(root)
