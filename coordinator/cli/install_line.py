"""Builds the line with which a new machine installs Tiercast."""

import shlex
from collections.abc import Sequence

from coordinator.apitypes import servers

_PROGRAM = """import hashlib,socket,sys
t=input().strip();h=lambda b:hashlib.sha256(b).hexdigest();A={addresses}
for a in A:
 try:c=socket.create_connection(a,45);c.sendall(('install/1 %s %s%c'%(t[69:81],h(t.encode()),10)).encode());r=c.makefile('rb').read(99999)
 except OSError as e:r=str(e).encode()
 if h(r)=='{digest}':exec(r)
 print('%s:%s:'%a,repr(r[:200] or b'no response')[2:-1],file=sys.stderr)
sys.exit('error: no server sent the expected installer')"""
"""Fetches `nodeagent.installer.from_server`, and runs it only if it has the expected digest."""


def line(created: servers.LineMade, places: Sequence[str], directory: str) -> str:
    """Return the shell command for a new machine. `echo` is built into the shell, so no process shows the token."""
    addresses = [
        (host.strip("[]"), int(port)) for host, _, port in (place.rpartition(":") for place in places)
    ]
    program = _PROGRAM.format(addresses=repr(addresses).replace(" ", ""), digest=created.installer)
    escaped = program.replace("\n", "\\n").replace("'", '"')
    words = ["python3", "-Ic", f'exec("""{escaped}""")', *(["--dir", directory] if directory else [])]
    return f"echo {created.line} | {shlex.join(words)}"
