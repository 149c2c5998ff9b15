// The Overview page: the open problems, and whether all servers run the active revision.

import { banner, bar, card, closedPages, empty, heading, link, linkButton } from "./components.js";
import { watchRollout } from "./current_rollout.js";
import { h, perFrame, poll, refresh, show } from "./dom.js";
import { eventList } from "./events.js";
import { holdList } from "./holds.js";
import { everyone, live } from "./live.js";
import { preparedNotices } from "./prepared_notices.js";
import { problemCard } from "./problems.js";
import { staffPrograms } from "./staff.js";
import { watchStore } from "./store.js";
import { compareNames, table } from "./table.js";
import { ORDER } from "./tables.js";
import { badge, count, countedStates, duration, lasting, listing, look, outcomeBadge, releaseNumber, releaseReach, releaseState, serverState, severity, sum, time, worst } from "./words.js";

const SITES = 10;
const SERVERS = 20;

const size = (site) => sum(Object.values(site.counts));
const statesOf = (site) => ORDER.filter((state) => site.counts[state]);
const failedCount = (state) => sum(state.sites.flatMap((site) => statesOf(site).filter((name) => look(name).tone === "bad").map((name) => site.counts[name])));

// Lists the servers that have not converged or are offline, including the canaries of a staged rollout.
export function unconverged({ rollout, next_revision: next }) {
  const of = (view) => [...(view?.blocking ?? []), ...(view?.absent ?? [])].map((server) => ({ ...server, sync: server.sync === "held" ? "scheduled" : serverState(server.sync) }));
  return [...of(next).map((server) => ({ ...server, reason: `revision ${next.version[1]}: ${server.reason || look(server.sync).meaning}` })), ...of(rollout)];
}

export function unconvergedCard(state) {
  const planned = state.sites.filter((site) => site.presence === "not_installed");
  const servers = unconverged(state).filter(({ site }) => !planned.some((one) => one.site === site)).slice(0, SERVERS);
  if (!servers.length) return null;
  const { ready, asked } = state.rollout ? everyone(state) : { ready: 0, asked: 0 };
  const more = asked - ready - servers.length - sum(planned.map(size));
  return card("Servers that have not converged",
    table("Servers that have not converged", ["Server", "State", "Site", "Duration", "Reason"], servers.map(({ server, site, sync, since_s: seconds, reason }) =>
      [link("server", server), badge(sync), link("site", site), lasting(live.read - seconds * 1000), reason || look(sync).meaning])),
    more > 0 && h("p", {}, h("a", { href: "#/servers?state=trouble" }, `Show ${count(more, "more server")}`)));
}

// An account that sees only some sites receives no rollout, so its summary is computed from those sites.
function siteSummary({ sites }) {
  const [ready, total] = [sum(sites.map((site) => site.counts.converged ?? 0)), sum(sites.map(size))];
  if (!total) return {};
  return {
    state: badge(serverState(worst(sites.flatMap(statesOf)))),
    about: `Converged at your sites: ${ready.toLocaleString("en")} of ${count(total, "server")}.`,
    actions: ready < total ? linkButton("Show what has not converged", "#/servers?state=trouble") : [],
  };
}

// The heading and the tiles both use these numbers. A server that works is ready, even if it waits to start a change.
function serverCounts(state) {
  const { reachable, asked: total } = everyone(state);
  const overSites = (number) => sum(state.sites.map(number));
  const waiting = overSites((site) => Math.min(site.waiting ?? 0, site.counts.held ?? 0));
  const planned = overSites((site) => site.not_installed ?? 0);
  return { total, waiting, planned, ready: Math.min(total, overSites((site) => site.counts.converged ?? 0) + waiting), failed: failedCount(state), offline: total - reachable - planned };
}

function releaseSentence(release) {
  const { revision, applications = [], state } = release;
  const halt = { paused: " It is paused.", stopped: " It has stopped." }[state] ?? "";
  return `Revision ${releaseNumber(release.current_revision || revision, revision)}${applications.length ? ` (${listing(applications)})` : ""} ${releaseReach(release)}.${halt}`;
}

function systemState({ rollout, next_revision: next }, { failed, waiting }, releases) {
  const states = releases.map(releaseState);
  if (failed) return "failed";
  return ["stopped", "paused", "running", "waiting"].find((name) => states.includes(name))
    ?? (next?.state ?? (waiting ? "scheduled" : rollout.state));
}

// `releases` lists the unfinished releases.
function headline(state, isStaff, releases) {
  const { rollout } = state;
  const revision = state.version[1];
  if (!revision) return [heading("No revision is active yet"), card("", empty("Apply your first document", linkButton("Open the editor", "#/change", "main")))];
  if (!rollout) return heading(isStaff ? (state.sites.length === 1 ? `Programs at ${state.sites[0].site}` : "Programs at your sites") : `Revision ${revision} is active`, siteSummary(state));
  const counts = serverCounts(state);
  const { ready, total, waiting } = counts;
  const hasOneRevision = !waiting && !state.next_revision && !releases.length;
  const title = ready === total ? (hasOneRevision ? `All servers run revision ${revision}` : "All servers are ready")
    : `${ready.toLocaleString("en")} of ${count(total, "server")} ${ready === 1 ? "is" : "are"} ready${hasOneRevision ? ` with revision ${revision}` : ""}`;
  const about = releases.length ? releases.map(releaseSentence).join(" ")
    : waiting ? `A change is scheduled for ${count(waiting, "server")}.`
      : hasOneRevision && rollout.converged_after_ms > 0 && (ready === total ? `The rollout converged in ${duration(rollout.converged_after_ms)}.`
        : "Every server had this revision running. The problems below began after the rollout.");
  return heading(title, { state: outcomeBadge(systemState(state, counts, releases)), about });
}

function figures(state) {
  if (!state.rollout) return null;
  const { ready, failed, offline, planned } = serverCounts(state);
  const figure = (number, label, href, tone) => h("a", { class: "card", href }, h("strong", { class: number > 0 && tone }, number.toLocaleString("en")), label);
  return h("div", { class: "figures" }, figure(state.sites.length, "Sites", "#/sites"), figure(ready, "Servers ready", "#/servers", "good"),
    figure(failed, "Servers failed", "#/servers?state=trouble", "bad"), figure(offline, "Servers offline", "#/servers?state=trouble", "warn"),
    planned > 0 && figure(planned, "Servers not installed", "#/servers?state=not_installed", "quiet"));
}

function siteCard({ sites }) {
  const rank = (site) => (size(site) && site.presence !== "not_installed" ? severity(worst(statesOf(site))) : ORDER.length);
  const first = sites.map((site) => [rank(site), site]).sort(([a, left], [b, right]) => a - b || compareNames(left.site, right.site)).slice(0, SITES);
  return card("Sites", h("ul", { class: "sites" }, first.map(([, site]) => h("li", {}, link("site", site.site),
    bar(`${site.site}: ${countedStates(site.counts) || "no servers"}`, statesOf(site).reverse().map((name) => [look(name).tone, site.counts[name]])),
    h("span", { class: "quiet" }, site.presence === "not_installed" ? "not installed" : `${site.ready} of ${size(site)}`)))),
  sites.length > SITES && h("p", {}, h("a", { href: "#/sites" }, `Show all ${count(sites.length, "site")}`)));
}

function notices(state) {
  const outdated = state.sites.filter((site) => site.old_settings);
  return [
    live.coordinator !== "active" && banner("warn", "The coordinator is unreachable", [["Servers keep running their current configuration. This page shows the last known state", live.since && [", from ", time(live.since / 1000)], "."]]),
    state.coordinator !== "active" && banner("bad", `The coordinator ${state.coordinator}`, [["Changes are rejected while the coordinator is in this state. To see what to do, run ", h("code", {}, "tiercast status"), "."]]),
    state.remarked_count > 0 && banner("warn", `${count(state.remarked_count, "server")} with warnings`, state.remarked.map(({ server, reason }) => [link("server", server), `: ${reason}`])),
    outdated.length > 0 && banner("warn", `${count(outdated.length, "site")} with old settings`, outdated.slice(0, SITES).map((site) => [link("site", site.site), `: ${site.old_settings.join("; ")}`])),
    state.parked.length > 0 && banner("busy", `${count(state.parked.length, "unassigned server")}`, ["A server runs no roles until the document assigns it to a site."], !closedPages.has("join") && linkButton("Review", "#/join")),
  ];
}

// The staff of a branch see their failed programs and jobs in a list of their own, with buttons.
function withoutPrograms({ problems }) {
  const others = (problems ?? []).filter(({ kind }) => kind !== "role" && kind !== "job");
  return { problems: others, problems_count: others.length };
}

export function overview(main, { who }) {
  const [content, storePlace, columns, alert] = [h("div", {}), h("div", {}), h("div", { class: "columns" }), h("div", { role: "alert" })];
  const programs = who.central ? null : staffPrograms(who);
  const prepared = preparedNotices(who);
  let isExpanded = false;
  const expand = () => { isExpanded = true; draw(); };
  const draw = perFrame(() => {
    const { state } = live;
    if (!state) return refresh(content, heading("Waiting for the coordinator", { about: "The state of the system appears as soon as the coordinator responds." }));
    refresh(content, headline(state, !who.central, current?.releases() ?? []), notices(state), problemCard(who.central ? state : withoutPrograms(state), isExpanded, expand), figures(state),
      current?.inProgress() && current.card(true), current?.releasesCard(true), holdList(who, alert), unconvergedCard(state));
    refresh(storePlace, store?.card());
    refresh(columns, siteCard(state), who.central && card("Recent events", eventList()));
  });
  const current = who.central ? watchRollout(who, alert, draw) : null;
  const store = who.central ? watchStore(draw) : null;
  const unlisten = live.listen(draw);
  const stopPolling = poll(() => who.central && live.renew(), () => 5000 + 3 * live.pause()); // no event announces a maintenance period or a freeze
  show(main, alert, prepared.element, content, programs?.element, columns, storePlace);
  draw();
  return () => { unlisten(); stopPolling(); current?.stop(); store?.stop(); programs?.stop(); prepared.stop(); draw.cancel(); };
}
