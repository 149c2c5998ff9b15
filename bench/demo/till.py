"""The till of `tiercast demo --web`. It reads its settings from the environment, serves imaginary customers, and
exports Prometheus metrics about them. It runs as a program of its own, and imports nothing from Tiercast.

A printer other than `usb1` or `usb2` makes it exit, and a discount above 50 makes some sales fail and all of them slow.
"""

import collections
import http.server
import itertools
import os
import sys
import threading
import time

PORT = 8081
PRINTERS = ("usb1", "usb2")
CUSTOMER_S = 0.2
METRIC = "http_request_duration_seconds"

_durations_s = collections.defaultdict[int, float](float)
_sales = collections.Counter[int]()
_lock = threading.Lock()


def serve_customers(discount: int) -> None:
    for number in itertools.count():
        began_at = time.monotonic()
        time.sleep(0.15 if discount > 50 else 0.02)
        status = 500 if discount > 50 and number % 3 == 0 else 200
        with _lock:
            _sales[status] += 1
            _durations_s[status] += time.monotonic() - began_at
        time.sleep(CUSTOMER_S)


class Metrics(http.server.BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        with _lock:
            lines = [
                f'{METRIC}_{part}{{status="{status}"}} {totals[status]}\n'
                for part, totals in (("count", _sales), ("sum", _durations_s))
                for status in (200, 500)
            ]
        self.send_response(200)
        self.end_headers()
        self.wfile.write("".join(lines).encode())

    def log_message(self, *_: object, **__: object) -> None:
        """Keep the readings of the metrics out of the log."""


def main() -> None:
    printer, discount = os.environ["TILL_PRINTER"], int(os.environ["TILL_DISCOUNT"])
    if printer not in PRINTERS:
        sys.exit(f"no such printer: {printer}")
    sys.stdout.write(f"printing on {printer}, with a discount of {discount}%\n")
    threading.Thread(target=serve_customers, args=(discount,), daemon=True).start()
    http.server.HTTPServer((sys.argv[1], PORT), Metrics).serve_forever()


if __name__ == "__main__":
    main()
