"""The servers of `tiercast example chain` with one branch on loopback, and a visit to the branch's shop."""

import http.client
import re

from bench.demo import addresses

PLACES = {
    place.name: place
    for place in (
        addresses.ServerAddress("c1", "central", "127.0.62.1"),
        addresses.ServerAddress("b001-a", "b001", "127.0.63.11"),
        addresses.ServerAddress("b001-b", "b001", "127.0.63.12"),
    )
}


def visit():
    """Return the visitor's number and tax, or None while the shop does not respond."""
    connection = http.client.HTTPConnection(PLACES["b001-a"].address, 8080, timeout=20)
    try:
        connection.request("GET", "/")
        match = re.match(r"Visitor (\d+) pays (\d+)% tax", connection.getresponse().read().decode())
    except OSError, http.client.HTTPException:  # A shop that stops can cut off its response.
        return None
    finally:
        connection.close()
    return match and (int(match[1]), match[2])
