// Presents failed servers as a banner with the next thing to do.

import { banner, linkButton } from "./components.js";
import { count, look } from "./words.js";

const NAMED = 3;

export function failureBanner(servers) {
  const failed = servers.filter(({ sync }) => look(sync).tone === "bad");
  const number = failed.length;
  if (!number) return null;
  const only = number === 1 && failed[0]?.server;
  return banner("bad", only ? `Server ${only} needs attention` : `${count(number, "server")} ${number === 1 ? "needs" : "need"} attention`,
    failed.slice(0, NAMED).map(({ server, site, sync, reason }) => `${server} (${site}): ${reason || look(sync).meaning}`),
    only ? linkButton("Inspect the server", `#/server/${encodeURIComponent(only)}`, "main") : linkButton("List the servers", "#/servers?state=trouble", "main"));
}
