"""The system of `tiercast demo --web`: a head office and five branches, one of which is offline."""

import json
import shutil
import webbrowser

from bench.demo import addresses, cluster, output, story, till
from tiercast.common import settings

_SITES = ("hq", "berlin", "lisbon", "oslo", "prague", "vienna")
PLACES = {
    f"{site}-a": addresses.ServerAddress(f"{site}-a", site, place.address)
    for site, place in zip(_SITES, addresses.PLACES.values(), strict=True)
}
"""The servers, one per site. They reuse the ordinary demo's addresses, so the same preflight check applies."""
HEAD_OFFICE, *BRANCHES = PLACES.values()
OFFLINE = BRANCHES[-1]

_DOCUMENT = """\
schema: tiercast/2
general: {master_domain: acme}
domains:
  acme: {fqdn: acme.example}
  branch: {fqdn: branch.acme.example}

variables: {offer: Coffee is half price today}   # try changing this, and roll it out in stages

templates:
  shop:
    type: process
    params:
      command: [python3, -u, -m, http.server, "8080", --bind, "{address}", --directory, "{files}"]
      files:
        index.html: |
          Welcome to our shop in {site}. {var:offer}.
      artifacts: {pictures: pictures/1}
      secrets: {database: {from: shop/database, environment: DB_PASSWORD}}
      reload: SIGCONT
      applied: ["true"]
      ready: {tcp: 8080}
  till:
    type: process
    params:
      command: [python3, -u, "{artifact:till}/till.py", "{address}"]
      artifacts: {till: till/1}
      settings: till/
      ready: {tcp: 8081}
      metrics: {port: 8081}

keys: {publish: [till/]}

site_templates:
  branch:
    type: communication
    domains: [branch]
    names: {role: "{role}-{site}"}
    servers: {a: "{var:address}"}
    roles:
      ic: {type: ic, order: 1}
      shop: {like: shop}
      till: {like: till}
      disk-use: {type: job, params: {command: [df, -h, .], schedule: "*/5 * * * *"}}
    structure:
      a: [ic, shop, till, disk-use]

servers:
  hq-a: {interfaces: {lan: HEAD_OFFICE}}
roles:
  mic1: {type: mic, order: 1}
  dc1: {type: dc, order: 1}
  ws1: {type: ws, order: 1}
  ic-hq: {type: ic, order: 1}
structure:
  hq:
    hq-a: [mic1, dc1, ws1, ic-hq]

sites:
  hq: {type: master_communication, domains: [acme]}
"""


class World(cluster.World):
    """Unlike the other demo, this one gives a change its real trial and its watch."""

    def __init__(self) -> None:
        super().__init__(PLACES)
        del self._environment[settings.QUICK_READINESS]


def document() -> str:
    """Return the document for `tiercast demo --web`, with a head office and five branches. The first branch has the
    label `ring=pilot`.
    """
    branches = (
        f"  {place.site}: {{like: branch, labels: {{ring: {'main' if index else 'pilot'}}}, "
        f"variables: {{address: {place.address}}}}}\n"
        for index, place in enumerate(BRANCHES)
    )
    return _DOCUMENT.replace("HEAD_OFFICE", HEAD_OFFICE.address) + "".join(branches)


def start(demo: story.Story) -> None:
    """Start the head office and all branches, and then take one branch offline. Raises `UnseenError` if a command
    fails or times out.
    """
    world, first = demo.world, HEAD_OFFICE
    with demo.show.step("start the head office"):
        words = ("--name", first.name, "--address", first.address, "--site", first.site)
        demo.run("server", "init", *words, "--master-domain", "acme", "--dir", str(world.directory(first.name)))
        world.start(first.name)
        demo.until(lambda: world.run("status").code == 0, "the API responds")
    with demo.show.step(f"join {len(BRANCHES)} branches"):
        for place in BRANCHES:
            token = json.loads(demo.run("token", "create", "--server", place.name, "-o", "json").out)
            demo.run("server", "join", token["line"], "--at", token["at"][0], "--dir", str(world.directory(place.name)))
            world.start(place.name)
    with demo.show.step("store settings, a secret and artifacts"):
        _store_examples(demo)
    with demo.show.step("apply chain.yaml"):
        (world.root / "chain.yaml").write_text(document(), encoding="utf-8")
        demo.run("apply", "chain.yaml", "--yes", "--message", "Open five branches", "--wait", "all")
    with demo.show.step(f"take the branch {OFFLINE.site} offline"):
        demo.run("server", "stop", "--dir", str(world.directory(OFFLINE.name)))


def _store_examples(demo: story.Story) -> None:
    """Store the settings, the secret and the artifacts that the demo's document uses, and a key without readers."""
    pictures = demo.world.root / "pictures"
    pictures.mkdir()
    (pictures / "logo.svg").write_text('<svg xmlns="http://www.w3.org/2000/svg"/>\n', encoding="utf-8")
    demo.run("artifact", "put", str(pictures), "--name", "pictures/1")
    demo.run("secret", "put", "shop/database", "--generate")
    demo.run("kv", "put", "shop/opening-hours", "08:00-20:00")
    demo.run("artifact", "put", str(shutil.copy(till.__file__, demo.world.root)), "--name", "till/1")
    for name, value in (("printer", "usb1"), ("discount", "10")):
        demo.run("kv", "put", f"till/{name}", value)


def open_web_ui(world: cluster.World, console: output.Show) -> None:
    """Open the web UI in a browser, or print a login link if there is no browser. Raises `UnseenError` if no login
    link can be created.
    """
    link = story.good(world.run("web", "--print")).out.strip()
    try:
        opened = webbrowser.open(link)
    except webbrowser.Error:
        opened = False
    console.print_line("opened the web UI in your browser" if opened else f"open this link within a minute: {link}")
    console.print_line("the browser warns about the certificate, because the demo has its own certificate authority")
    console.print_line("to see a change on trial, open the folder till/ on the Keys page, and edit a key:")
    console.print_line("  the printer usb2 passes, usb9 crashes the till, and a discount of 90 makes sales fail")
