"""Builds the line with which a new machine installs Tiercast."""

import shlex
from collections.abc import Sequence

from tiercast.api import servers

_PROGRAM = """import base64,hashlib,os,socket,sys,urllib.parse as U
t=input().strip();h=lambda b:hashlib.sha256(b).hexdigest();A={addresses};N='%c%c'%(13,10)
w=[x for y in sys.argv for x in y.split('=',1)];P=dict(zip(w,w[1:])).get('--proxy',os.getenv('TIERCAST_PROXY'))
for a,p in [(a,p) for a in A for p in [P]*bool(P)+[0]]:
 try:
  u=p and U.urlsplit(p if '://' in p else '//'+p);c=socket.create_connection((u.hostname,u.port or 1080) if p else a,45);f=c.makefile('rb')
  if p:
   d=('[%s]:%s' if ':' in a[0] else '%s:%s')%a;k=base64.b64encode(U.unquote_to_bytes('%s:%s'%(u.username,u.password or str()))).decode()
   c.sendall(N.join(['CONNECT %s HTTP/1.1'%d,'Host: '+d]+['Proxy-Authorization: Basic '+k]*bool(u.username)+[N]).encode());r=f.readline(999)
   if r[9:10]!=b'2':raise OSError('proxy: '+r.decode().strip())
   while f.readline(9999).strip():pass
  c.sendall(('install/1 %s %s%c'%(t[69:81],h(t.encode()),10)).encode());r=f.read(99999)
 except OSError as e:r=str(e).encode()
 except ValueError:r=b'the proxy must have the form http://host:port'
 if h(r)=='{digest}':exec(r)
 print('%s:%s:'%a,repr(r[:200] or b'no response')[2:-1],file=sys.stderr)
sys.exit('error: no server sent the expected installer')"""  # noqa: E501 verbatim text
"""Fetches `nodeagent.installer.from_server`, and runs it only if it has the expected digest. Each address is tried
through the proxy, if there is one, and then directly.
"""


def line(created: servers.LineMade, places: Sequence[str], directory: str) -> str:
    """Return the shell command for a new machine. `echo` is built into the shell, so no process shows the token.
    The line begins with `true`, because a `sudo` in front of `echo` would show the token and log it.
    """
    addresses = [(host.strip("[]"), int(port)) for host, _, port in (place.rpartition(":") for place in places)]
    program = _PROGRAM.format(addresses=repr(addresses).replace(" ", ""), digest=created.installer)
    escaped = program.replace("\n", "\\n").replace("'", '"')
    words = ["python3", "-Ic", f'exec("""{escaped}""")', *(["--dir", directory] if directory else [])]
    return f"true && echo {created.line} | {shlex.join(words)}"
