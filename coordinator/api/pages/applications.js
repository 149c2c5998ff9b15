// The Applications page: which version of each application runs at which site, what waits, and the controls.

import { CFG, get, send } from "./api.js";
import { banner, buttons, card, empty, heading, keepCurrent, link, linkButton, tried } from "./components.js";
import { agreed, confirmed } from "./confirm.js";
import { NEXT_ACTION } from "./current_rollout.js";
import { h, refresh, show } from "./dom.js";
import { compareNames, table } from "./table.js";
import { badge, count, listing, look, time } from "./words.js";

const SITES_SHOWN = 250;
const WAITS = {
  rollout: "an operator", freeze: "the end of a freeze", window: "the maintenance window",
  stage: "a later stage", connection: "a connection", restart: "the restart in progress",
};

const revisionText = (revision) => (revision ? `r${revision}` : "older");
const siteState = ({ state }) => ({ current: "converged", waiting: "scheduled" })[state] ?? state;

function siteTile(site) {
  const { shape, tone } = site.online ? look(siteState(site)) : look(site.state === "failed" ? "failed" : "offline");
  const state = [site.state.replace("_", " "), !site.online && site.revisions.length > 0 && "offline"].filter(Boolean).join(", ");
  const versions = site.revisions.map(revisionText).join(" + ");
  return h("li", {}, h("a", { class: tone, href: `#/site/${encodeURIComponent(site.site)}`, title: state, "aria-label": `${site.site}: ${versions} ${state}` },
    h("strong", {}, site.site), h("span", {}, `${shape} ${versions || "–"}`)));
}

// In a very large chain, the sites that need attention take precedence.
function siteTiles(name, sites) {
  const isQuiet = ({ state, online }) => Number(state !== "failed") + Number(online) + Number(state === "current");
  const shown = sites.toSorted((a, b) => isQuiet(a) - isQuiet(b)).slice(0, SITES_SHOWN).sort((a, b) => compareNames(a.site, b.site));
  return [h("ul", { class: "chips", "aria-label": `Sites of ${name}` }, shown.map(siteTile)),
    sites.length > shown.length && h("p", { class: "quiet" }, `and ${count(sites.length - shown.length, "more site")}`)];
}

function versionTable({ name, revision: active, versions, sites }) {
  return table(`Versions of ${name}`, ["Version", "State", "Artifacts", "Change", "Runs at"], versions.map(({ revision, artifacts, message, author }) => {
    const running = sites.filter(({ revisions }) => revisions.includes(revision)).map(({ site }) => site);
    return [revision ? link("revision", revision, revisionText(revision)) : "Older than the history", revision === active && badge("active"),
      listing(artifacts), [message, author && h("small", {}, ` by ${author}`)],
      running.length > 3 ? count(running.length, "site") : listing(running) || "no site"];
  }));
}

function waitList(sites) {
  const groups = Map.groupBy(sites.filter((site) => site.waits_for).sort((a, b) => a.until - b.until), (site) => `${site.waits_for} ${site.until}`);
  return groups.size > 0 && h("ul", { class: "waits" }, [...groups.values()].map((group) => {
    const [{ waits_for: reason, until }] = group;
    const offline = group.filter((site) => !site.online).map(({ site }) => site);
    const subject = group.length > 3 ? count(group.length, "site") : listing(group.map(({ site }) => site));
    return h("li", {}, h("strong", {}, subject), ` ${group.length === 1 ? "waits" : "wait"} for ${WAITS[reason] ?? reason}`, until > 0 && [", until ", time(until)],
      offline.length > 0 && h("span", { class: "quiet" }, ` (offline: ${listing(offline)})`));
  }));
}

function overallState({ releases, sites }) {
  if (releases.some(({ state }) => state === "stopped")) return "stopped";
  if (sites.some(({ state }) => state === "failed")) return "failed";
  if (releases.some(({ state }) => state === "paused")) return "paused";
  if (!releases.length) return sites.some(({ state }) => state === "waiting") ? "reached" : "converged";
  return sites.some((site) => site.waits_for === "restart") || !sites.some((site) => site.until) ? "running" : "scheduled";
}

export async function applications(main, { who }) {
  const [list, alert] = [h("div", {}), h("div", { role: "alert" })];
  let latest = 0;
  const load = async () => {
    const number = (latest += 1);
    const { applications: found } = await get(`${CFG}/applications`);
    if (number !== latest) return;
    refresh(list, found.length ? found.sort((a, b) => (a.name === "default") - (b.name === "default")).map(applicationCard) : card("", empty("The document declares no applications",
      "With applications, several teams release their programs independently. ", h("a", { href: "/docs/how-to/applications.html", target: "_blank" }, "Read how"), ".")));
  };
  const button = (id, label, name, act, kind) => who.role === "administrator" && h("button", { id, class: kind, "aria-label": `${label} ${name}`, onclick: tried(alert, act, load) }, label);
  const steer = (action, revision, more = {}) => send("POST", `${CFG}/stages/${action}`, { revision, any_kind: true, ...more });

  const undo = (revision) => async () => {
    const note = (await steer("abort", revision, { dry_run: true })).forecast?.notes?.find(({ kind }) => kind === "undo");
    if (await confirmed(note ? `This ${note.message}.` : `This undoes revision ${revision}.`, "Undo the release", String(revision))) await steer("abort", revision);
  };
  const rollBack = (application) => async () => {
    const { back } = await get(`${CFG}/revisions`, { application, limit: 1 });
    if (!back) throw new Error(`There is no earlier version of ${application}`);
    const planned = await send("POST", `${CFG}/plan`, { source: { revision: back }, rollback: true, application });
    const fields = await agreed(planned, { button: "Roll back", what: `${application} returns to its version of revision ${back} now, at all sites.`, word: application });
    if (fields) await send("POST", `${CFG}/rollback`, { to: back, application, message: `rollback of ${application} to revision ${back}`, ...fields });
  };

  function releaseBanner(name, { revision, state, message, author, reason, applications: joint, sites: { running, waiting, failed } }) {
    const [action, label] = NEXT_ACTION[state] ?? [];
    const others = joint.filter((other) => other !== name);
    const subject = `release ${revision} of ${name}`;
    return banner(look(state).tone, `Release ${revision} is ${state}${message && `: ${message}`}`,
      [`Started by ${author}. It runs at ${running.length} of ${count(running.length + waiting.length + failed.length, "site")}${failed.length ? `, and has failed at ${listing(failed)}` : ""}.`, reason,
        joint.length !== 1 && `This release is shared with ${listing(others) || "all applications"}, so its controls act on them too.`],
      action && button(`${name}-${revision}-${action}`, label, subject, () => steer(action, revision)),
      button(`${name}-${revision}-undo`, "Undo", subject, undo(revision), "danger"));
  }

  function applicationCard(application) {
    const { name, releases, sites } = application;
    return card([name, badge(overallState(application)), name === "default" && h("small", {}, "The roles outside all other applications"),
      buttons(linkButton("History", `#/history?application=${encodeURIComponent(name)}`), !releases.length && button(`${name}-rollback`, "Roll back", name, rollBack(name)))],
    releases.map((release) => releaseBanner(name, release)), versionTable(application), waitList(sites), siteTiles(name, sites));
  }

  await load();
  show(main, heading("Applications", { about: "Each application is released on its own. A site shows the revision that last changed the application there." }), alert, list);
  return keepCurrent(main, load);
}
