"""Machines in their own namespaces, on one network with a real DNS server. Each runs its server as a container does."""

import contextlib
import os
import pathlib
import signal
import subprocess

from tests.support import conditions, installation

DOMAIN, DNS = "lan.test", "10.7.0.1"


def name_of(machine, domain=DOMAIN):
    return f"{machine}.{domain}"


class _Namespaces:
    """New namespaces, which last until `close` or the end of the test process."""

    def __init__(self):
        command = ["unshare", "--net", "--mount", "--uts", "sh", "-c", "ip link set lo up; echo; exec cat"]
        self._holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._holder.stdout.readline()
        self.pid = self._holder.pid
        self.enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--uts"]

    def shell(self, script):
        subprocess.run([*self.enter, "sh", "-ec", script], check=True)

    def close(self):
        self._holder.communicate()


class Machine:
    """A machine whose directory `volume` outlives its addresses and its processes."""

    def __init__(self, network, name):
        self.name, self.address, self._network = name, "", network
        self.volume, self.log = network.folder / name, network.folder / f"{name}.log"
        self.environment = {
            "PATH": f"{pathlib.Path(installation.command()).parent}:{os.environ['PATH']}",
            "TIERCAST_DEFAULT_USER": "root",
            "TIERCAST_QUICK_READINESS": "1",
            "TIERCAST_DIR": str(self.volume),
            "TIERCAST_CONTEXT_FILE": str(network.folder / "contexts.yaml"),
            "HOME": str(network.folder / f"user-{name}"),
        }
        self._namespaces = self.process = None

    def plug_in(self, number):
        """Give the stopped machine a new network interface with a new address. DNS is not told."""
        self.unplug()
        self._namespaces, self.address = _Namespaces(), f"10.7.0.{number}"
        self._network.switch.shell(
            f"ip link add {self.name} type veth peer eth0 netns {self._namespaces.pid}; "
            f"ip link set {self.name} master lan up"
        )
        self._namespaces.shell(
            f"ip address add {self.address}/24 dev eth0; ip link set eth0 up; mount -t sysfs none /sys; "
            f"mount --bind {self._network.folder}/resolv.conf /etc/resolv.conf; "
            f"echo {self.name} > /proc/sys/kernel/hostname"
        )
        self._network.forget_neighbours()

    def unplug(self):
        if self._namespaces is not None:
            self._network.switch.shell(f"ip link delete {self.name}")
            self._namespaces.close()
            self._namespaces = None

    def shell(self, script):
        if self._namespaces is not None:
            self._namespaces.shell(script)

    def run(self, *command, check=True, **options):
        done = subprocess.run(
            [*self._namespaces.enter, *map(str, command)],
            env=self.environment | {"RES_OPTIONS": "timeout:1 attempts:1"},  # commands wait less in an outage of DNS
            capture_output=True,
            text=True,
            check=False,
            **options,
        )
        assert not (check and done.returncode), done.stdout + done.stderr
        return done

    def spawn(self, *command, **options):
        return subprocess.Popen(
            [*self._namespaces.enter, *map(str, command)], env=self.environment, text=True, **options
        )

    def tiercast(self, *words, **options):
        return self.run("tiercast", *words, **options)

    def start(self, *command):
        """Start a command, by default the server, as the first process of a new PID namespace."""
        container = ["unshare", "--pid", "--kill-child", "--mount-proc"]
        with self.log.open("a") as log:
            self.process = subprocess.Popen(
                [*self._namespaces.enter, *container, *map(str, command or ("tiercast", "server", "run"))],
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
            )

    def stop(self, number=signal.SIGTERM):
        if self.process is not None:
            children = pathlib.Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
            conditions.until(lambda: self.process.poll() is not None or children.read_text(), "the command starts")
            with contextlib.suppress(OSError, ValueError):  # it has ended
                os.kill(int(children.read_text()), number)
            self.process.wait()
            self.process = None


class Network:
    """The switch, the DNS server and the machines."""

    def __init__(self, folder, domain=DOMAIN):
        self._domain = domain
        self.folder, self.switch, self._machines = folder, _Namespaces(), []
        (folder / "resolv.conf").write_text(f"nameserver {DNS}\n")
        (folder / "hosts").touch()
        self.switch.shell(f"ip link add lan type bridge; ip address add {DNS}/24 dev lan; ip link set lan up")
        self.dns = subprocess.Popen(
            [
                *(*self.switch.enter, "dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts"),
                *("--local=/#/", f"--addn-hosts={folder}/hosts", f"--log-facility={folder}/dns.log"),
            ],
            stderr=subprocess.DEVNULL,
        )
        conditions.until(self._count_readings, "the DNS server starts", ignoring=(FileNotFoundError,))

    def _count_readings(self):
        return (self.folder / "dns.log").read_text().count(f"read {self.folder}/hosts")

    def add(self, name, number):
        self._machines.append(machine := Machine(self, name))
        machine.plug_in(number)
        return machine

    def forget_neighbours(self):
        self.switch.shell("ip neighbour flush all")
        for machine in self._machines:
            machine.shell("ip neighbour flush all")

    def publish(self, **aliases):
        """Let DNS answer with the current addresses of the machines. Each alias leads to a list of machines."""
        records = [(one, one.name) for one in self._machines]
        records += [(one, alias) for alias, machines in aliases.items() for one in machines]
        lines = (f"{one.address} {name_of(name, self._domain)}\n" for one, name in records)
        (self.folder / "hosts").write_text("".join(lines))
        before = self._count_readings()
        self.dns.send_signal(signal.SIGHUP)
        conditions.until(lambda: self._count_readings() > before, "the DNS server reads the records")

    def close(self):
        for machine in self._machines:
            machine.stop(signal.SIGKILL)
            machine.unplug()
        self.dns.kill()
        self.dns.wait()
        self.switch.close()
