// The Applications page: which version of each application runs at which site, what waits, and the controls.

import { CFG, get, send } from "./api.js";
import { banner, buttons, card, empty, heading, keepCurrent, link, linkButton, tried } from "./components.js";
import { agreed, confirmed } from "./confirm.js";
import { NEXT_ACTION } from "./current_rollout.js";
import { h, refresh, show } from "./dom.js";
import { mayAdminister } from "./rights.js";
import { compareNames, table } from "./table.js";
import { deploys } from "./team.js";
import { badge, count, listing, look, releaseNumber, releaseReach, releaseState, runsNowhere, time, windowTime } from "./words.js";

const SITES_SHOWN = 250;
const WAITS = {
  rollout: "an operator", freeze: "the end of a freeze", window: "the maintenance window",
  stage: "a later stage", connection: "a connection", restart: "the restart in progress",
};

const revisionText = (revision) => (revision ? `r${revision}` : "older");
const siteState = ({ state }) => ({ current: "converged", waiting: "scheduled" })[state] ?? state;

const isPinned = ({ pins = {} }) => Object.keys(pins).length > 0;
const pinList = ({ pins }) => listing(Object.entries(pins).map((pin) => pin.join("=")));

// What a site really runs, or last reported if it is offline. `common` holds the artifacts to leave out.
function runningText(site, common = []) {
  const { artifacts, revisions, is_uncertain: isUncertain, has_fallen_back: hasFallenBack, state } = site;
  if (state === "not_installed") return "–";
  const own = artifacts?.filter((name) => !common.includes(name));
  const ofRevisions = hasFallenBack ? revisions.slice(-1).map((one) => `before ${revisionText(one)}`) : revisions.map(revisionText);
  const known = artifacts ? (own.length ? own : artifacts) : isUncertain ? [] : ofRevisions;
  const text = [...known, ...(isUncertain ? ["unknown"] : [])].join(" + ") || "nothing";
  return !artifacts && isPinned(site) ? `${text}, ${pinList(site)}` : text;
}

function siteTile(site, common) {
  const { shape, tone } = site.online ? look(siteState(site)) : look(site.state === "failed" ? "failed" : "offline");
  const isOffline = !site.online && site.state !== "not_installed";
  const state = [site.state.replace("_", " "), isPinned(site) && "pinned", isOffline && "offline"].filter(Boolean).join(", ");
  const versions = runningText(site, common);
  return h("li", { class: isPinned(site) && "pinned" }, h("a", { class: tone, href: `#/site/${encodeURIComponent(site.site)}`, title: state },
    h("strong", {}, site.site), isPinned(site) && h("em", { class: "pin" }, "pinned"), isOffline && h("small", {}, "last reported"),
    h("span", {}, h("span", { "aria-hidden": "true" }, `${shape} `), versions), h("span", { class: "unseen" }, state)));
}

// In a very large chain, the sites that need attention take precedence. A tile omits the artifacts that all sites run.
function siteTiles(name, sites) {
  const isQuiet = (site) => Number(site.state !== "failed") + Number(site.online) + Number(site.state === "current" && !isPinned(site));
  const reported = sites.map(({ artifacts }) => artifacts).filter((artifacts) => artifacts?.length);
  const common = reported[0]?.filter((name) => reported.every((artifacts) => artifacts.includes(name)));
  const shown = sites.toSorted((a, b) => isQuiet(a) - isQuiet(b)).slice(0, SITES_SHOWN).sort((a, b) => compareNames(a.site, b.site));
  return [h("ul", { class: "chips", "aria-label": `Sites of ${name}` }, shown.map((site) => siteTile(site, common))),
    sites.length > shown.length && h("p", { class: "quiet" }, `and ${count(sites.length - shown.length, "more site")}`)];
}

// Without artifacts, a version is a revision, which its message describes.
function versionTable({ name, versions, sites }) {
  const groups = Map.groupBy(sites.filter(({ state }) => state !== "not_installed"), (site) => `${Number(isPinned(site))} ${runningText(site)}`);
  return table(`Versions of ${name}`, ["Version", "Sites", "Runs at"], [...groups].sort(([a], [b]) => compareNames(a, b)).map(([, group]) => {
    const [site] = group;
    const isRevision = !site.artifacts && !isPinned(site) && !site.has_fallen_back && !site.is_uncertain && site.revisions.length === 1;
    const version = isRevision && versions.find(({ revision }) => revision > 0 && revision === site.revisions[0]);
    const offline = group.filter(({ online }) => !online).map((one) => one.site);
    return [version ? link("revision", version.revision, `${runningText(site)} ${version.message}`.trim())
      : [h("strong", {}, runningText(site)), isPinned(site) && [" ", h("em", { class: "pin" }, "pinned")]],
    String(group.length), [listing(group.map((one) => one.site)), offline.length > 0 && h("span", { class: "quiet" }, ` (as last reported: ${listing(offline)})`)]];
  }));
}

function waitList(sites) {
  const groups = Map.groupBy(sites.filter((site) => site.waits_for).sort((a, b) => a.until - b.until), (site) => `${site.waits_for} ${site.until} ${site.timezone}`);
  return groups.size > 0 && h("ul", { class: "waits" }, [...groups.values()].map((group) => {
    const [{ waits_for: reason, until, timezone }] = group;
    const offline = group.filter((site) => !site.online).map(({ site }) => site);
    const subject = group.length > 3 ? count(group.length, "site") : listing(group.map(({ site }) => site));
    return h("li", {}, h("strong", {}, subject), ` ${group.length === 1 ? "waits" : "wait"} for ${WAITS[reason] ?? reason}`, until > 0 && [", until ", reason === "window" ? windowTime(until, timezone) : time(until)],
      offline.length > 0 && h("span", { class: "quiet" }, ` (offline: ${listing(offline)})`));
  }));
}

function overallState({ releases, sites }) {
  if (releases.some(({ state }) => state === "stopped")) return "stopped";
  if (sites.some(({ state }) => state === "failed")) return "failed";
  if (releases.some(({ state }) => state === "paused")) return "paused";
  if (!releases.length) return sites.some(({ state }) => state === "waiting") ? "reached" : "converged";
  if (releases.every(runsNowhere)) return "waiting";
  return sites.some((site) => site.waits_for === "restart") || !sites.some((site) => site.until) ? "running" : "scheduled";
}

export async function applications(main, { who }) {
  const [list, alert] = [h("div", {}), h("div", { role: "alert" })];
  let [latest, ownReleases] = [0, []];
  const load = async () => {
    const number = (latest += 1);
    const { applications: found, own_releases: own = [] } = await get(`${CFG}/applications`);
    if (number !== latest) return;
    ownReleases = own;
    refresh(list, found.length ? found.sort((a, b) => (a.name === "default") - (b.name === "default")).map(applicationCard) : card("", empty("The document declares no applications",
      "With applications, several teams release their programs independently. ", h("a", { href: "/docs/how-to/applications.html", target: "_blank" }, "Read how"), ".")));
  };
  const button = (id, label, name, act, kind) => h("button", { id, class: kind, "aria-label": `${label} ${name}`, onclick: tried(alert, act, load) }, label);
  const steer = (action, revision, more = {}) => send("POST", `${CFG}/stages/${action}`, { revision, any_kind: true, ...more });

  const undo = (revision) => async () => {
    const note = (await steer("abort", revision, { dry_run: true })).forecast?.notes?.find(({ kind }) => kind === "undo");
    if (await confirmed(note ? `This ${note.message}.` : `This undoes revision ${revision}.`, "Undo the release", String(revision), "the revision to undo")) await steer("abort", revision);
  };
  const rollBack = (application) => async () => {
    const { back } = await get(`${CFG}/revisions`, { application, limit: 1 });
    if (!back) throw new Error(`There is no earlier version of ${application}`);
    const planned = await send("POST", `${CFG}/plan`, { source: { revision: back }, rollback: true, application });
    const fields = await agreed(planned, { button: "Undo the release", what: `${application} returns to its version of revision ${back} now, at all sites.`, word: application });
    if (fields) await send("POST", `${CFG}/rollback`, { to: back, application, message: `rollback of ${application} to revision ${back}`, ...fields });
  };

  function releaseBanner(name, release) {
    const { id, revision, state, message, author, reason, applications: joint } = release;
    const [action, label] = NEXT_ACTION[state] ?? [];
    const others = joint.filter((other) => other !== name);
    const mayControl = mayAdminister(who, "cfg") || ownReleases.includes(id);
    const subject = `release ${revision} of ${name}`;
    return banner(look(state).tone, `Release ${releaseNumber(release.current_revision || revision, revision)} is ${releaseState(release)}${message && `: ${message}`}`,
      [`Started by ${author}. It ${releaseReach(release)}.`, reason,
        joint.length !== 1 && `This release is shared with ${listing(others) || "all applications"}, so its controls act on them too.`],
      mayControl && action && button(`${name}-${revision}-${action}`, label, subject, () => steer(action, revision)),
      mayControl && button(`${name}-${revision}-undo`, "Undo", subject, undo(revision), "danger"));
  }

  function applicationCard(application) {
    const { name, releases, versions, sites } = application;
    return card([name, badge(overallState(application)), name === "default" && h("small", {}, "The roles outside all other applications"),
      buttons(linkButton("History", `#/history?application=${encodeURIComponent(name)}`), !releases.length && (mayAdminister(who, "cfg") || deploys(who, name)) && button(`${name}-rollback`, "Undo the last release", `of ${name}`, rollBack(name)))],
    releases.map((release) => releaseBanner(name, release)), versionTable({ name, versions, sites }), waitList(sites), siteTiles(name, sites));
  }

  await load();
  show(main, heading("Applications", { about: "Each application is released on its own. Each site shows the version that its programs really run." }), alert, list);
  return keepCurrent(main, load);
}
