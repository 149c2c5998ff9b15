"""Machines that boot a real systemd with systemd-nspawn. They need root.

Each machine has its own ext4 disk and network namespace. It borrows this machine's `/usr` read-only, so it needs no
image and no download.
"""

import contextlib
import fcntl
import os
import pathlib
import shutil
import signal
import struct
import subprocess
import tempfile

from tests.support import conditions

USER = "operator"
"""A user who may run every command with sudo."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin"
_SHUTDOWN, _WITHOUT_FLUSH = 0x8004587D, struct.pack("I", 2)  # EXT4_IOC_SHUTDOWN
_FOLDERS = ("usr", "root", "opt", "var/local/bin", "var/log/journal", "etc/systemd/system", "etc/pam.d")
_PACKAGE_FOLDERS = (
    *("var/overlay/usr", "var/overlay/work", "etc/apt/apt.conf.d", "etc/apt/preferences.d", "etc/apt/sources.list.d"),
    *("var/lib/dpkg/info", "var/lib/dpkg/updates", "var/lib/apt/lists/partial", "var/cache/apt/archives/partial"),
    "var/log/apt",
)
_PACKAGES = ("python3", "libc6", "libgcc-s1", "libstdc++6")
_STATUS = (
    "Package: ${Package}\nStatus: ${Status}\nVersion: ${Version}\nArchitecture: ${Architecture}\n"
    "Maintainer: none\nDescription: borrowed\n\n"
)
_FILES = {
    "etc/passwd": f"root:x:0:0::/root:/bin/sh\n{USER}:x:1000:1000::/tmp:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n",
    "etc/group": f"root:x:0:\n{USER}:x:1000:\nnogroup:x:65534:\n",
    "etc/sudoers": f"Defaults secure_path={PATH}\nroot ALL=(ALL) ALL\n{USER} ALL=(ALL) NOPASSWD: ALL\n",
    "etc/pam.d/other": "auth required pam_permit.so\naccount required pam_permit.so\nsession required pam_permit.so\n",
}
_BOOT = """
mount -t tmpfs none /run
mount -t cgroup2 none /sys/fs/cgroup
mount -o loop disk root
if [ -d root/var/overlay ]; then
  mount -t overlay -o lowerdir=/usr,upperdir=root/var/overlay/usr,workdir=root/var/overlay/work none root/usr
else
  mount --bind -o ro /usr root/usr
fi
mount --bind root/var/local root/usr/local
systemd-nspawn --boot --directory=root --register=no --keep-unit --console=read-only --link-journal=no \
  --timezone=off --resolv-conf=off "$@" -- systemd.unit=multi-user.target &
wait $!
"""


def _run(*words):
    done = subprocess.run(list(map(str, words)), capture_output=True, text=True, check=False)
    assert done.returncode == 0, (words, done.stderr)
    return done.stdout


def wait(what, condition, within_s=300):
    """Return the first true result of `condition`."""
    return conditions.until(condition, what, within_s, pause_s=0.5)


def _add_package_database(files):
    for name in _PACKAGE_FOLDERS:
        (files / name).mkdir(parents=True)
    (files / "var/lib/dpkg/status").write_text(_run("dpkg-query", "--show", f"--showformat={_STATUS}", *_PACKAGES))
    for name in _PACKAGES:
        (files / f"var/lib/dpkg/info/{name}.list").touch()


def _own_cgroup():
    mount = _run("findmnt", "--noheadings", "--first-only", "--types=cgroup2", "--output=TARGET").strip()
    lines = pathlib.Path("/proc/self/cgroup").read_text().splitlines()
    return mount + next(line[3:] for line in lines if line.startswith("0::"))


class Machine:
    """One machine. Use it as a context manager, which boots it and finally removes it.

    With `has_packages`, the machine can install a package, whose files go to an overlay of `/usr` on its own disk.
    """

    def __init__(self, directory, name, *, has_packages=False):
        self._has_packages = has_packages
        self.name, self.folder, self.network = name, directory / name, f"{name}-{os.getpid()}"
        self._nspawn = self._group = self._init = None

    def __enter__(self):
        files = self.folder / "root"
        for name in _FOLDERS:
            (files / name).mkdir(parents=True)
        for name in ("bin", "sbin", "lib", "lib64"):
            (files / name).symlink_to(f"usr/{name}")
        own = {
            "etc/hostname": self.name,
            "etc/hosts": f"127.0.0.1 localhost {self.name}\n",
            # Without an ID, systemd would enable every unit in /usr.
            "etc/machine-id": f"{os.urandom(16).hex()}\n",
        }
        for name, text in (_FILES | own).items():
            (files / name).write_text(text)
        if self._has_packages:
            _add_package_database(files)
        _run("chmod", "-R", "u=rwX,go=rX", files)
        _run("mkfs.ext4", "-q", "-d", files, self.folder / "disk", "4G")
        with contextlib.ExitStack() as on_failure:
            _run("ip", "netns", "add", self.network)
            on_failure.push(self)
            _run("ip", "-n", self.network, "link", "set", "lo", "up")
            self.boot()
            on_failure.pop_all()
        return self

    def __exit__(self, *_error):
        try:
            self._end()
        finally:
            _run("ip", "netns", "delete", self.network)
            (self.folder / "disk").unlink()

    def boot(self, *hidden):
        """Start the machine, on which the files `hidden` cannot be used."""
        self._group = pathlib.Path(tempfile.mkdtemp(prefix="tiercast-test-", dir=_own_cgroup()))
        self._group.chmod(0o755)
        words = ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', self._group]
        words += ["nsenter", f"--net=/run/netns/{self.network}", "unshare", "--mount", "--cgroup"]
        words += ["--pid", "--fork", "--mount-proc"]  # systemd-nspawn looks for the cgroup of process 1
        words += ["sh", "-ec", _BOOT, "sh", *(f"--bind-ro=/dev/null:{name}" for name in hidden)]
        environment = {"PATH": PATH, "SYSTEMD_NSPAWN_UNIFIED_HIERARCHY": "1"}
        with (self.folder / "console").open("ab") as console:
            self._nspawn = subprocess.Popen(
                words,
                cwd=self.folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=console,
                stderr=console,
            )
        self._init = wait(f"{self.name} has started systemd", self._find_init)
        wait(f"{self.name} has booted", lambda: self.succeeds("systemctl is-active basic.target"))

    def _find_init(self):
        assert self._nspawn.poll() is None, (self.folder / "console").read_text(errors="replace")
        with contextlib.suppress(FileNotFoundError):
            pids = (self._group / "payload" / "init.scope" / "cgroup.procs").read_text().split()
            names = {int(pid): pathlib.Path(f"/proc/{pid}/comm").read_text() for pid in pids}
            return min((pid for pid, name in names.items() if name == "systemd\n"), default=None)

    def _end(self):
        if self._nspawn.poll() is None:
            for path in self._group.rglob("cgroup.procs"):
                with contextlib.suppress(OSError):
                    for pid in path.read_text().split():
                        with contextlib.suppress(ProcessLookupError):
                            os.kill(int(pid), signal.SIGKILL)
        self._nspawn.wait(300)
        if self._group.exists():
            wait(
                "all processes have ended",
                lambda: "populated 0" in (self._group / "cgroup.events").read_text(),
            )
            for folder, _, _ in os.walk(self._group, topdown=False):
                pathlib.Path(folder).rmdir()
        wait("the disk is released", lambda: not _run("losetup", "--associated", self.folder / "disk"))

    def power_off(self):
        os.kill(self._init, signal.SIGRTMIN + 4)  # see systemd(1)
        self._nspawn.wait(300)
        self._end()

    def cut_power(self):
        """Stop the machine, and lose everything that it has not synced to its disk."""
        disk = os.open(self.path("/"), os.O_RDONLY)
        try:
            assert os.major(os.fstat(disk).st_dev) == 7, "this is not the machine's loop device"
            fcntl.ioctl(disk, _SHUTDOWN, _WITHOUT_FLUSH)
        finally:
            os.close(disk)
        self._end()

    def connect(self, address, other, other_address):
        """Lay a cable to another machine."""
        peer = ("peer", "name", "eth0", "netns", other.network)
        _run("ip", "-n", self.network, "link", "add", "eth0", "type", "veth", *peer)
        for machine, own in ((self, address), (other, other_address)):
            _run("ip", "-n", machine.network, "address", "add", f"{own}/8", "dev", "eth0")
            _run("ip", "-n", machine.network, "link", "set", "eth0", "up")

    def path(self, name):
        """Return the path at which this process finds a file of the running machine."""
        return pathlib.Path(f"/proc/{self._init}/root{name}")

    def receive(self, file):
        shutil.copyfile(file, self.path(f"/root/{file.name}"))

    def attempt(self, script, text="", *, as_root=True):
        """Run a shell script in the home directory, with `text` as its input."""
        user, home = ((), "/root") if as_root else (("--setuid=1000", "--setgid=1000"), "/tmp")
        words = ["nsenter", "--all", f"--target={self._init}", *user, "sh", "-ec", f"cd; {script}"]
        return subprocess.run(
            words, env={"PATH": PATH, "HOME": home}, input=text, capture_output=True, text=True, check=False
        )

    def succeeds(self, script):
        return self.attempt(script).returncode == 0

    def run(self, script, text="", *, as_root=True):
        """Return the standard output of a script that must succeed."""
        done = self.attempt(script, text, as_root=as_root)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout
