// The frame around the pages: who is logged in, where one is, and whether what is shown is live.

import { session, send } from "./api.js";
import { h, show, trouble } from "./dom.js";
import { live } from "./live.js";
import { login } from "./login.js";
import { access } from "./access.js";
import { audit } from "./audit.js";
import { change, forget } from "./change.js";
import { history, revision } from "./history.js";
import { join } from "./join.js";
import { keys } from "./keys.js";
import { overview } from "./overview.js";
import { role } from "./role.js";
import { server } from "./server.js";
import { servers } from "./servers.js";
import { tiers } from "./tiers.js";

// With the pages that people of other domains than the master domain have, too; the audit is for administrators.
const OTHERS = new Set(["overview", "servers", "tiers", "people", "keys"]);
const PAGES = [
  ["overview", "Overview", overview],
  ["servers", "Servers", servers],
  ["tiers", "Tiers", tiers],
  ["history", "History", history],
  ["change", "Change", change],
  ["join", "Join", join],
  ["people", "People", access],
  ["keys", "Keys", keys],
  ["audit", "Audit", audit],
];
const DEEPER = { server, role, revision };
const top = document.getElementById("top");
const main = document.getElementById("main");
const AGAIN_MS = 2000;
let who = null;
let leave = null;
let turns = 0;

// `#/servers/n1?state=failed`: the page, what it is about, and how it is filtered.
function place() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const [name = "", ...about] = path.split("/").map(decoded);
  return { name: name || "overview", about, query: new URLSearchParams(query) };
}

function decoded(word) {
  try {
    return decodeURIComponent(word);
  } catch {
    return word; // an address that was typed, or cut
  }
}

function frame() {
  const here = place().name;
  const current = { server: "servers", role: "servers", revision: "history" }[here] ?? here;
  show(top,
    h("a", { class: "brand", href: "#/overview", title: `cluster ${who.cluster}` }, "Tiercast"),
    h("nav", { "aria-label": "Pages" }, PAGES.filter(([name]) => (who.central || OTHERS.has(name)) && (name !== "audit" || who.role === "administrator")).map(([name, title]) =>
      h("a", { href: `#/${name}`, "aria-current": name === current && "page" }, title))),
    h("span", { id: "link", role: "status" }),
    h("span", { class: "who" }, who.name, h("small", {}, ` ${who.role}`)),
    h("button", { class: "plain", onclick: logout }, "Log out"));
  top.querySelector("[aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
  freshness();
}

function freshness() {
  const place = document.getElementById("link");
  if (!place) return;
  const since = live.since ? `, as of ${live.since.toLocaleTimeString()}` : "";
  const [shape, tone, word] = live.coordinator !== "active" ? ["◇", "warn", `no coordinator${since}`]
    : live.link !== "live" ? ["○", "warn", live.link + since] : ["●", "good", "live"];
  const text = `${shape} ${word}`;
  if (place.textContent !== text) show(place, text);
  place.className = `state ${tone}`;
}

async function logout() {
  await send("DELETE", "/session").catch(() => null);
  forget();
  location.hash = "#/overview";
  out();
}

function out() {
  live.stop();
  turns += 1;
  leave?.();
  leave = who = null;
  show(top, h("span", { class: "brand" }, "Tiercast"));
  document.title = "Log in · Tiercast";
  login(main, start);
}

async function turn() {
  if (!who) return;
  leave?.();
  leave = null;
  const mine = (turns += 1);
  const view = h("div", {}); // of this page alone: an answer that comes after it was left changes nothing
  const { name, about, query } = place();
  const found = PAGES.find(([one]) => one === name);
  const page = found?.[2] ?? DEEPER[name];
  document.title = `${[found?.[1] ?? name, ...about].join(" ")} · Tiercast`;
  frame();
  show(main, view);
  if (!page) return show(view, h("h1", {}, "There is no such page"), h("p", {}, h("a", { href: "#/overview" }, "Overview")));
  show(view, h("p", { class: "quiet" }, "Loading."));
  try {
    const role = who.central || name === "people" || name === "keys" ? who.role : "viewer"; // the system itself is changed by the master domain
    const left = (await page(view, { about, query, who: { ...who, role } })) ?? null;
    if (mine === turns) leave = left;
    else left?.();
  } catch (problem) {
    if (problem.status === 401 || mine !== turns) return;
    show(view, h("h1", {}, "This page cannot be shown"), trouble(problem), h("button", { onclick: turn }, "Try again"));
    if (problem.status && problem.status < 500) return;
    const again = setInterval(() => live.link === "live" && live.coordinator === "active" && turn(), AGAIN_MS); // once it answers
    leave = () => clearInterval(again);
  }
}

async function start() {
  try {
    who = await session();
  } catch (problem) {
    if (problem.status === 401) return out();
    if (problem.status === 404) {
      return show(main, h("h1", {}, "No pages here"), h("p", {}, "This web role serves monitoring alone. Pages are served on the master site, and elsewhere where the role has ", h("code", {}, "admin: true"), "."));
    }
    show(main, h("h1", {}, "No answer"), trouble(problem), h("p", { class: "quiet" }, "This page tries again by itself."));
    setTimeout(start, AGAIN_MS);
    return;
  }
  who.central = !who.master_domain || who.domain === who.master_domain || who.first;
  live.start(who);
  await turn();
}

setInterval(freshness, 250);
addEventListener("hashchange", () => {
  if (location.hash.startsWith("#login=")) return location.reload();
  main.focus({ preventScroll: true }); // before the page comes, so that no field loses what is typed meanwhile
  turn();
});
document.addEventListener("logged-out", () => who && out());

// The link that `tiercast web` prints lets in once. It is taken out of the address before anything else happens.
const code = location.hash.match(/^#login=(.+)$/)?.[1];
if (code) {
  window.history.replaceState(null, "", "/");
  try {
    await send("POST", "/session", { code });
  } catch (problem) {
    out();
    main.append(trouble(problem));
  }
}
if (!code || !main.querySelector("form")) await start();
