// The Artifacts page, which lists artifacts by folder, and the page of one artifact, which shows where it has arrived.

import { ADMIN, get, send } from "./api.js";
import { banner, card, empty, facts, keepCurrent, link, tried } from "./components.js";
import { confirmed } from "./confirm.js";
import { h, refresh, show } from "./dom.js";
import { folderHeading, folderRows } from "./folders.js";
import { mayAdminister } from "./rights.js";
import { sortableTable, table } from "./table.js";
import { badge, count, size, sum, time } from "./words.js";

const ARTIFACTS = `${ADMIN}/artifacts`;

// For an artifact, `running` is the healthy end state.
const badges = (counts) => Object.entries(counts).map(([state, number]) => [badge(state === "running" ? "active" : state, `${number} ${state.replace("_", " ")}`), " "]);

export async function artifacts(main, { query }) {
  const folder = query.get("folder") ?? "";
  const list = h("div", {});
  const load = async () => refresh(list, table("Artifacts", ["Name", "Used by", "Size", "Files", "Uploaded", "Author"],
    folderRows("artifacts", folder, (await get(ARTIFACTS)).artifacts.toReversed(), (entry, name) =>
      [link("artifact", entry.name, name), [count(entry.roles, "role"), !entry.available && [" ", badge("failed", "no intact copy")]], size(entry.size_bytes), String(entry.files), time(entry.created), entry.author]),
    empty("There are no artifacts here", "An artifact is a set of program files that Tiercast delivers to servers. To upload one, see ", h("code", {}, "tiercast artifact --help"), ".")));
  await load();
  show(main, folderHeading("Artifacts", "artifacts", folder), card("", list));
  return keepCurrent(main, load);
}

export async function artifact(main, { about: [name = ""], who }) {
  const [top, alert] = [h("div", {}), h("div", { role: "alert" })];
  const sites = sortableTable("Delivery by site", [
    ["Site", ({ site }) => link("site", site), ({ site }) => site],
    ["Roles running the artifact", ({ counts }) => badges(counts), ({ counts }) => sum(Object.values(counts))],
    ["Roles waiting for the artifact", ({ waiting }) => badges(waiting), ({ waiting }) => -sum(Object.values(waiting))],
    ["Detail", ({ detail }) => detail, ({ detail }) => detail],
  ], { sortedBy: "Roles waiting for the artifact", ifEmpty: empty("No role uses this artifact") });
  const remove = tried(alert, async () => {
    if (!(await confirmed(`This deletes the artifact ${name} from the coordinator.`, "Remove", name))) return;
    await send("POST", `${ARTIFACTS}/remove`, { name });
    if (top.isConnected) location.hash = "#/artifacts";
  });
  const load = async () => {
    const { artifact: entry, sites: uses } = await get(`${ARTIFACTS}/status`, { name });
    refresh(top, folderHeading("Artifacts", "artifacts", name, { actions: mayAdminister(who, "artifacts") && !uses.length && h("button", { id: "remove", class: "danger", onclick: remove }, "Remove") }),
      !entry.available && banner("bad", "The coordinator has no intact copy of this artifact", ["Upload the same files again."]),
      card("", facts([["Size", size(entry.size_bytes)], ["Files", String(entry.files)], ["Uploaded", time(entry.created)], ["Author", entry.author], ["Digest", h("code", { title: entry.digest }, entry.digest.slice(0, 12))]])));
    sites.draw(uses);
  };
  await load();
  show(main, top, alert, card("Delivery by site", sites.element));
  return keepCurrent(main, load);
}
