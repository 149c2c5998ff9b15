"""A client, a writer and a customer at each branch. They record what the branch's users experience, and know nothing of
Tiercast.
"""

import abc
import math
import socket
import threading
import time

from tests.drill import network, record, shop

REDIS_PORT = 6379
PAUSE_S = 0.2


def ask_redis(address, command, timeout_s=1.0):
    """Return the reply to a command as text or as a set of texts, or None if there is none."""
    try:
        with socket.create_connection((address, REDIS_PORT), timeout_s) as connection:
            connection.sendall(f"{command}\r\n".encode())
            with connection.makefile("rb") as replies:
                first = replies.readline().decode().strip()
                if first.startswith("*"):
                    lines = [replies.readline().decode().strip() for _ in range(2 * int(first[1:]))]
                    return set(lines[1::2])
                return replies.read(int(first[1:])).decode() if first.startswith("$") else first
    except OSError:
        return None


class _Witness(threading.Thread, abc.ABC):
    """Repeats `visit` from the branch's LAN, for the servers in `addresses`."""

    def __init__(self, site, addresses):
        super().__init__(daemon=True)
        self.site, self.addresses = site, addresses
        self.stopped = threading.Event()

    def run(self):
        network.enter(self.site)
        while not self.stopped.wait(PAUSE_S):
            self.visit(time.monotonic())

    @abc.abstractmethod
    def visit(self, now):
        """Make one round of requests."""


class Client(_Witness):
    """Calls the branch's replicas. A request fails if no replica answers."""

    def __init__(self, site, addresses):
        super().__init__(site, addresses)
        self.requests = 0
        self.failures = []
        self.answers = dict.fromkeys(addresses)
        """The release and the password that each server last answered with, or None."""
        self.since = dict.fromkeys(addresses, time.monotonic())
        """When each server's answer last changed."""

    def visit(self, now):
        for server, address in self.addresses.items():
            answer = self._call(address)
            if answer != self.answers[server]:
                self.since[server], self.answers[server] = now, answer
        self.requests += 1
        if not any(self.answers.values()):
            self.failures.append(now)

    @staticmethod
    def _call(address):
        try:
            with socket.create_connection((address, shop.PORT), 1.0) as connection:
                return tuple(connection.recv(200).decode().split()) or None
        except OSError:
            return None


class Writer(_Witness):
    """Writes to every Redis that accepts the write, and checks that the active one holds all acknowledged writes."""

    CHECK_S = 2.0

    def __init__(self, site, addresses):
        super().__init__(site, addresses)
        self.acknowledged = {}
        self.lost = {}
        """For each acknowledged write that an active instance lacked, when it was written."""
        self.two_active = []
        self.active, self.synced = None, None
        self.last_write = self.last_protected = self._checked = time.monotonic()

    def visit(self, now):
        accepted, synced = [], None
        for server, address in self.addresses.items():
            value = f"{server}/{now:.3f}"
            if ask_redis(address, f"sadd writes {value}") == ":1":
                accepted.append(server)
                self.acknowledged[value] = time.monotonic()
            elif "master_link_status:up" in (ask_redis(address, "info replication") or ""):
                synced = server
        self.active, self.synced = accepted[0] if accepted else None, synced
        if len(accepted) > 1 and self._both_accept(now):
            self.two_active.append(now)
        if accepted:
            self.last_write = now
        if accepted and synced:
            self.last_protected = now
        if len(accepted) == 1 and now > self._checked + self.CHECK_S:
            self._check(now)

    def _both_accept(self, now):
        """A switchover between two writes is no violation, so the first instance must still accept afterwards."""
        return ask_redis(next(iter(self.addresses.values())), f"sadd probes {now}") == ":1"

    def _check(self, now):
        held = ask_redis(self.addresses[self.active], "smembers writes", 5.0)
        if isinstance(held, set) and "" not in held:
            self._checked = now
            self.lost = self.lost | {value: self.acknowledged[value] for value in self.acknowledged.keys() - held}


class Customer(_Witness):
    """Logs in to the active Redis with the password of each open shop, as the shop would for a sale."""

    def __init__(self, client, writer):
        super().__init__(client.site, client.addresses)
        self._client, self._writer = client, writer
        self.stopped = client.stopped
        self.visits = 0
        self.rejections = []
        """The periods in which the database has rejected the password of a shop, with the shop's server as
        the reason.
        """

    def visit(self, _now):
        active = self._writer.active
        for server, answer in dict(self._client.answers).items():
            reply = answer and active and ask_redis(self.addresses[active], f"auth shop {answer[1]}")
            self.visits += reply == "+OK"
            current = [one for one in self.rejections if one.reason == server and one.end == math.inf]
            if not (reply or "").startswith("-WRONGPASS"):
                for period in current:
                    period.close()
            elif not current:
                self.rejections.append(record.Period(server))
