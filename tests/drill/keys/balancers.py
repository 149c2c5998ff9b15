"""Real nginx before the shops, with a configuration that `kv render --watch` maintains, and a customer."""

import http.client
import threading
import time

from bench.demo import cluster
from tests.drill.keys import system as systems
from tests.support import conditions, outage_system

PORT = 8080
STAMP = "flags/stamp"
TEMPLATE = """
pid FOLDER/nginx.pid;
events {}
http {
  access_log off;
  TEMPORARY_PATHS
  upstream shops {
  {% for shop in services("shop") %}
    server {{ shop.address }}:{{ shop.port }} max_fails=0;
  {% else %}
    server 127.0.0.1:1 down;
  {% endfor %}
  }
  server {
    listen PORT;
    location / { proxy_pass http://shops; proxy_read_timeout 300s; }
    location /state { return 200 "{{ key('flags/stamp', 'none') }} {{ services('shop') | length }}"; }
  }
}
"""


class Balancer:
    """One nginx. On a server, it is rendered with `--local`, and on the operator's machine from the coordinator."""

    def __init__(self, system, machine):
        self.system, self.machine = system, machine
        self.is_local = machine != outage_system.OPERATOR
        self.name = "nginx with --local" if self.is_local else "nginx without --local"
        self.requests, self.failures = 0, []
        """The time and the cause of each failed request."""
        self.is_closed = False
        self._customer = threading.Thread(target=self._keep_requesting, daemon=True)

    def start(self):
        world, folder = self.system.world, self.system.world.root / f"nginx-{self.machine}"
        folder.mkdir()
        kinds = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
        text = TEMPLATE.replace("TEMPORARY_PATHS", " ".join(f"{kind}_temp_path FOLDER/{kind};" for kind in kinds))
        template, file = folder / "nginx.j2", folder / "nginx.conf"
        template.write_text(text.replace("FOLDER", str(folder)).replace("PORT", str(PORT)), encoding="utf-8")
        source = ("--dir", str(world.directory(self.machine))) if self.is_local else ()
        render, nginx = ["kv", "render", *source, str(template), str(file)], ["nginx", "-e", "stderr", "-c", str(file)]
        conditions.until(lambda: not world.run(*render).code, f"the first file of {self.name}", systems.PATIENCE_S)
        inside = world.inside[self.machine]
        world.launch(folder.name, [*inside, *nginx, "-g", "daemon off;"])
        watch = ["--watch", "--check", "nginx -e stderr -t -c {file}", "--", *nginx, "-s", "reload"]
        world.launch(f"render-{self.machine}", [*inside, cluster.command(), *render, *watch])
        self.render = world.helpers[-1]

    def serves(self, stamp):
        """Return whether nginx runs a file with this value of the key `STAMP`, and with both shops."""
        return self._get("/state") == (200, f"{stamp} {len(systems.BRANCH)}")

    def open(self):
        self._customer.start()

    def close(self):
        self.is_closed = True
        if self._customer.is_alive():
            self._customer.join()

    def _get(self, path):
        connection = http.client.HTTPConnection(self.system.network.hosts[self.machine], PORT, systems.PATIENCE_S)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read().decode()
        except (OSError, http.client.HTTPException) as error:
            return repr(error), ""
        finally:
            connection.close()

    def _keep_requesting(self):
        while not self.is_closed:
            status, _body = self._get("/")
            self.requests += 1
            if status != 204:
                self.failures.append((time.monotonic(), status))
            time.sleep(0.05)
