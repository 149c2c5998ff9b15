"""The web service of the drill for outages. It needs only the standard library.

Its folder of settings or its role sets the variable `RULE`, whose first word is `old` or `new`. With the new rule,
the service has the fault in `FAULT`. It notes each start, and each time that the fault does harm, in the file
`JOURNAL`.
"""

import collections
import http.server
import os
import pathlib
import random
import signal
import socket
import socketserver
import subprocess
import threading
import time

DATABASE = "100.64.0.1", 5432
GATEWAY = "192.168.1.1"
LIST_LIMIT = 200
CORRECT = b"correct"


class Service:
    def __init__(self, environment):
        self._rule, self._journal = environment["RULE"].split(), pathlib.Path(environment["JOURNAL"])
        self._mechanism = environment["FAULT"]
        self._fault = self._mechanism if self._rule[0] == "new" else ""
        self._worker, self._counting = threading.Lock(), threading.Lock()
        self._counts, self._sums_s = collections.Counter(), collections.Counter()
        self._note(self._rule[0])

    def _note(self, event):
        with self._journal.open("a", encoding="utf-8") as journal:
            journal.write(f"{time.monotonic()} {event}\n")

    def configure_machine(self):
        if self._fault == "unplug":
            self._note("harm")
            subprocess.run(["/usr/sbin/ip", "link", "set", "eth0", "down"], check=True)
        elif self._fault == "hang":
            self._note("harm")
            signal.pause()
        elif self._mechanism == "unplug":
            commands = f"link set eth0 up\nroute replace default via {GATEWAY}\n"
            subprocess.run(["/usr/sbin/ip", "-batch", "-"], input=commands, text=True, check=True)

    def work_in_background(self):
        if self._fault == "leak":
            leaked = []
            for _ in range(90):
                leaked.append(random.randbytes(2**18))
                time.sleep(1)
        elif self._fault == "crash_late":
            time.sleep(3 if "harm" in self._journal.read_text(encoding="utf-8") else 300)
        elif self._fault == "panic":
            time.sleep(1)
            self._note("harm")
            self._journal.with_suffix(".panic").touch()
            return
        else:
            return
        self._note("harm")
        os.kill(os.getpid(), signal.SIGKILL)

    def respond(self, path):
        if path == "/metrics":
            return 200, self._format_metrics().encode()
        began_at = time.monotonic()
        if path == "/health":
            with self._worker:
                status, body = 200, b"healthy"
        else:
            status, body = self._serve()
            if body != CORRECT:
                self._note("harm")
        with self._counting:
            self._counts[path, status] += 1
            self._sums_s[path, status] += time.monotonic() - began_at
        return status, body

    def _serve(self):
        if self._fault in {"crash", "crawl", "hog_worker"}:
            self._note("harm")
        match self._fault:
            case "crash":
                os._exit(1)
            case "crawl":
                time.sleep(3)
            case "hog_worker":
                with self._worker:
                    time.sleep(10)
            case "match_everything":
                return 200, b"this site may harm your computer"
        return (500, b"failed") if self._fails() else (200, CORRECT)

    def _fails(self):
        if self._fault.startswith("fail_"):
            return random.randrange(100) < int(self._fault.removeprefix("fail_"))
        if self._mechanism == "skip_cache" and (self._fault or random.randrange(20) == 0):
            return not _query(b"q")
        if self._mechanism == "unplug":
            return not _query(b"p")
        return len(self._rule) > LIST_LIMIT

    def _format_metrics(self):
        with self._counting:
            return "# TYPE http_request_duration_seconds summary\n" + "".join(
                f'http_request_duration_seconds_{name}{{path="{path}",status="{status}"}} {value}\n'
                for name, values in (("count", self._counts), ("sum", self._sums_s))
                for (path, status), value in values.items()
            )


def _query(kind):
    """Send the head office's database a query (`q`), or a ping (`p`), which is no load."""
    try:
        with socket.create_connection(DATABASE, timeout=1) as connection:
            connection.sendall(kind)
            return connection.recv(1) == b"+"
    except OSError:
        return False


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        status, body = self.server.service.respond(self.path)
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = daemon_threads = True

    def handle_error(self, *_):
        """A client that has given up is no error of the service."""


if __name__ == "__main__":
    with Server(("", int(os.environ["PORT"])), Handler) as server:
        server.service = Service(os.environ)
        server.service.configure_machine()
        threading.Thread(target=server.service.work_in_background, daemon=True).start()
        server.serve_forever()
