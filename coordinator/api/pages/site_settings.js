// Lists the folders of one site, with the state of each program that reads them.

import { get } from "./api.js";
import { card, trouble } from "./components.js";
import { h, poll, refresh } from "./dom.js";
import { KV, shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { keyFolders } from "./rights.js";
import { programTable, unknownServers } from "./settings_readers.js";
import { invalidSites } from "./settings_sites.js";

const RELOAD_MS = 10_000; // each listing sends a request to the site's servers

function folderSection(site, folder, readers, listed) {
  const [name, invalid] = [shortName(folder), listed.invalid_sites?.[folder]?.find(({ sites }) => sites.includes(site))];
  const programs = readers.map((one) => (invalid && one.server ? { ...one, state: "invalid_site" } : one));
  return [h("h3", {}, h("code", {}, visible(name)), " ", h("a", { href: `#/keys?${new URLSearchParams({ folder: name, site })}`, "aria-label": `Show the site's values in ${name}` }, "Show the site's values")),
    invalid && invalidSites({ ...invalid, sites: [site] }),
    programs.length > 0 ? programTable(`Programs that read ${name}`, programs, folder) : h("p", { class: "quiet" }, "No program is reporting.")];
}

// The card appears only if the site has a folder that the user may read. `changed` gets the programs that reject their settings.
export function siteSettings(site, who, changed) {
  const [element, rejecting] = [h("div", {}), new Map()];
  async function sections(prefix) {
    const listed = await get(`${KV}/readers`, { prefix, site });
    rejecting.set(prefix, listed.readers.filter(({ state, server }) => server && state === "rejected"));
    const published = listed.folders ?? [];
    const byFolder = Map.groupBy(listed.readers, (one) => published.findLast((folder) => one.prefix.startsWith(folder)) ?? one.prefix);
    const folders = [...new Set([...published, ...byFolder.keys()])].sort();
    return folders.length > 0 && [unknownServers(listed), folders.map((folder) => folderSection(site, folder, byFolder.get(folder) ?? [], listed))];
  }
  async function draw() {
    const found = (await Promise.all(keyFolders(who).map(sections))).filter(Boolean);
    changed([...rejecting.values()].flat());
    return found.length > 0 && card("Settings", h("div", { class: "delivery" }, found));
  }
  const load = async () => refresh(element, await draw().catch((problem) => !["not_allowed", "not_found", "usage"].includes(problem.code) && trouble(problem)));
  load();
  return { element, stop: poll(load, () => RELOAD_MS) };
}
