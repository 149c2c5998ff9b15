// The frame around the pages: the header, the navigation, the session and the router.

import { send, session } from "./api.js";
import { banner, card, closedPages, empty, heading, linkButton, loading, trouble } from "./components.js";
import { h, show } from "./dom.js";
import { live } from "./live.js";
import { login, loginFromAddress } from "./login.js";
import { access } from "./access.js";
import { applications } from "./applications.js";
import { artifact, artifacts } from "./artifacts.js";
import { audit } from "./audit.js";
import { change } from "./change.js";
import { forget } from "./draft.js";
import { history, revision } from "./history.js";
import { jobs } from "./jobs.js";
import { join } from "./join.js";
import { key } from "./key.js";
import { mergedLogs } from "./merged_logs.js";
import { overview } from "./overview.js";
import { ownFolders } from "./own_folders.js";
import { keyFolders, mayRead, withReach } from "./rights.js";
import { role } from "./role.js";
import { roles } from "./roles.js";
import { rollout } from "./rollout.js";
import { searchBox } from "./search.js";
import { secret, secrets } from "./secrets.js";
import { server } from "./server.js";
import { servers } from "./servers.js";
import { site, sites } from "./sites.js";
import { tiers } from "./tiers.js";
import { editAs, hasEdits, mayDiscard, rescueEdits } from "./unsaved.js";
import { tick } from "./words.js";

const seesStatus = (who) => mayRead(who, "cfg");
const seesAll = (who) => who.central;
const seesKeys = (who) => keyFolders(who).length > 0;
const manages = (area) => (who) => who.inMasterDomain && !who.site_limit && (mayRead(who, area) || who.deploys?.length > 0);
// By section, each page's address, title and function, and the accounts that may open the page.
const SECTIONS = {
  System: [
    ["overview", "Overview", overview, seesStatus],
    ["sites", "Sites", sites, seesStatus],
    ["servers", "Servers", servers, seesStatus],
    ["roles", "Roles", roles, seesStatus],
    ["jobs", "Jobs", jobs, seesStatus],
    ["tiers", "Topology", tiers, seesStatus],
  ],
  Configuration: [
    ["applications", "Applications", applications, seesAll],
    ["change", "Change", change, seesAll],
    ["rollout", "Rollout", rollout, seesAll],
    ["history", "History", history, seesAll],
  ],
  Data: [
    ["keys", "Keys", ownFolders, seesKeys],
    ["secrets", "Secrets", secrets, manages("secrets")],
    ["artifacts", "Artifacts", artifacts, manages("artifacts")],
  ],
  Access: [
    ["join", "Join", join, (who) => who.central && mayRead(who, "join")],
    ["people", "Users", access, (who) => !who.site_limit && mayRead(who, "people")],
    ["audit", "Audit log", audit, (who) => who.inMasterDomain && who.role === "administrator" && mayRead(who, "audit")],
  ],
};
const PAGES = Object.values(SECTIONS).flat();
// The pages of single objects, each with the list that it belongs to.
const DETAILS = new Map(Object.entries({
  site: [site, "sites"], server: [server, "servers"], role: [role, "roles"], logs: [mergedLogs, "roles"], revision: [revision, "history"], key: [key, "keys"], secret: [secret, "secrets"], artifact: [artifact, "artifacts"],
}));
const side = document.getElementById("side");
const top = document.getElementById("top");
const main = document.getElementById("main");
const logoutFailure = h("div", { role: "alert" });
const AGAIN_MS = 2000;
let who = null;
let finder = null;
let leave = null;
let turns = 0;
let editedAddress = ""; // of the page whose edits the user is being asked about

const startPage = () => PAGES.find(([name]) => !closedPages.has(name))?.[0] ?? "overview";

function closePagesFor(account) {
  closedPages.clear();
  for (const [name, , , mayOpen] of PAGES) if (!mayOpen(account)) closedPages.add(name);
  for (const [name, [, list]] of DETAILS) if (closedPages.has(list)) closedPages.add(name);
}

// Parses an address such as `#/site/north?state=failed` into the page, its object and its filters.
function place() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  const [name = "", ...about] = path.split("/").map(decoded);
  return { name: name || startPage(), about, query: new URLSearchParams(query) };
}

function decoded(word) {
  try {
    return decodeURIComponent(word);
  } catch {
    return word; // the address was mistyped or truncated
  }
}

function frame() {
  const here = place().name;
  const current = DETAILS.get(here)?.[1] ?? here;
  show(top,
    h("a", { class: "brand", href: `#/${startPage()}` }, "Tiercast"),
    h("span", { class: "system", title: `Cluster ${who.cluster}` }, who.master_domain || who.cluster),
    finder,
    seesStatus(who) && h("span", { id: "link", role: "status" }),
    h("a", { class: "manual", href: "/docs/", target: "_blank" }, "Manual"),
    h("span", { class: "who" }, who.name, h("small", {}, ` ${who.role}${who.deploys?.length ? `, deploys ${who.deploys.join(", ")}` : ""}`)),
    h("button", { class: "plain", onclick: logout }, "Log out"));
  const listed = Object.entries(SECTIONS).map(([section, pages]) => [section, pages.filter(([name]) => !closedPages.has(name))]).filter(([, pages]) => pages.length);
  show(side, h("nav", { "aria-label": "Main" }, listed.map(([section, pages]) => [
    h("span", {}, section),
    pages.map(([name, title]) => h("a", { href: `#/${name}`, "aria-current": name === current && "page" }, title)),
  ])));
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
  if (!(await mayDiscard(document.body))) return;
  try {
    await send("DELETE", "/session");
  } catch (problem) {
    if (problem.status !== 401) {
      show(logoutFailure, banner("bad", "You are still logged in", [problem.detail, problem.hint]));
      main.prepend(logoutFailure);
      return scrollTo(0, 0);
    }
  }
  forget();
  out();
  location.hash = "#/";
}

function out() {
  live.stop();
  turns += 1;
  leave?.();
  leave = who = finder = null;
  show(top, h("span", { class: "brand" }, "Tiercast"));
  show(side);
  document.title = "Log in · Tiercast";
  login(main, start);
}

// The address has already changed, so it is restored if the user wants to keep the edits.
async function mayLeave(oldAddress) {
  editedAddress ||= oldAddress;
  const wanted = location.href;
  const isAgreed = wanted !== editedAddress && await mayDiscard(main);
  if (location.href !== wanted) return false; // a later navigation asks again
  if (!isAgreed && wanted !== editedAddress) window.history.pushState(null, "", editedAddress);
  editedAddress = "";
  return isAgreed;
}

async function turn() {
  if (!who) return;
  leave?.();
  leave = null;
  const mine = (turns += 1);
  const view = h("div", {}); // each visit has its own element, so a late response cannot change a later page
  const { name, about, query } = place();
  const found = PAGES.find(([one]) => one === name);
  const page = found?.[2] ?? DETAILS.get(name)?.[0];
  document.title = `${[found?.[1] ?? name, ...about].join(" ")} · Tiercast`;
  frame();
  show(main, view);
  if (!page) return show(view, heading("Page not found"), card("", empty("This address does not belong to any page", linkButton("Go to the start page", "#/"))));
  if (name === "overview" && name !== startPage()) return location.replace("#/");
  if (closedPages.has(name)) return show(view, heading("You have no access to this page"), card("", empty("Your account or your token does not allow it", who.scopes.length > 0 && `The token's scopes are ${who.scopes.join(", ")}.`)));
  show(view, loading());
  try {
    const role = who.central || who.limited || ["people", "keys", "key"].includes(name) ? who.role : "viewer"; // only the master domain may change the system
    const left = (await page(view, { about, query, who: { ...who, role } })) ?? null;
    if (mine === turns) leave = left;
    else left?.();
  } catch (problem) {
    if (problem.status === 401 || mine !== turns) return;
    show(view, heading("This page could not be loaded"), trouble(problem), h("button", { onclick: turn }, "Try again"));
    if (problem.status && problem.status < 500) return;
    const again = setInterval(() => (!seesStatus(who) || (live.link === "live" && live.coordinator === "active")) && turn(), AGAIN_MS);
    leave = () => clearInterval(again);
  }
}

async function start() {
  try {
    who = withReach(await session());
  } catch (problem) {
    if (problem.status === 401) return out();
    if (problem.status === 404) {
      return show(main, heading("The web UI is not enabled here"), h("p", {}, "This web role only serves monitoring data. Open the web UI on the master site, or give this role the parameter ", h("code", {}, "admin: true"), "."));
    }
    show(main, heading("Cannot connect"), trouble(problem), h("p", { class: "quiet" }, "This page retries automatically."));
    setTimeout(start, AGAIN_MS);
    return;
  }
  closePagesFor(who);
  editAs(who);
  finder = searchBox();
  if (seesStatus(who)) live.start(who);
  await turn();
}

setInterval(freshness, 250);
setInterval(() => tick(main), 1000);
addEventListener("hashchange", async ({ oldURL }) => {
  if (location.hash.startsWith("#login=")) return location.reload();
  if (hasEdits(main) && !(await mayLeave(oldURL))) return;
  main.focus({ preventScroll: true }); // before the page loads, so that no field loses the focus later
  scrollTo(0, 0);
  turn();
});
document.addEventListener("logged-out", () => {
  if (!who) return;
  rescueEdits(main);
  out();
  main.prepend(banner("warn", "Your session has ended", ["Log in again to continue."]));
});

loginFromAddress().then(start, (problem) => {
  out();
  main.prepend(trouble(problem));
});
