// The Rollout page: the current changes of settings, and the current rollout with its controls and its progress at each site.

import { activation } from "./activation.js";
import { settingsRollouts } from "./change_notices.js";
import { bar, card, empty, heading, link, linkButton, loading, trouble } from "./components.js";
import { watchRollout } from "./current_rollout.js";
import { h, perFrame, refresh, show } from "./dom.js";
import { bySite, stateOf, watchFleet } from "./fleet.js";
import { live } from "./live.js";
import { unconvergedCard } from "./overview.js";
import { preparedNotices } from "./prepared_notices.js";
import { revisionNumber } from "./servers.js";
import { sortableTable } from "./table.js";
import { ORDER } from "./tables.js";
import { badge, look, severity, worst } from "./words.js";

// A healthy server on an earlier revision is still waiting for its stage, if a release waits for its site.
function progress(site, servers, releases, revision) {
  const waits = releases.length === 0 || releases.some(({ sites }) => sites.waiting.includes(site));
  const states = servers.map((server) => (waits && stateOf(server) === "converged" && revisionNumber(server.revision) < revision ? "pending" : stateOf(server)));
  const tones = ["good", "busy", "warn", "bad", "quiet"].map((tone) => [tone, states.filter((state) => look(state).tone === tone).length]);
  return { site, state: worst(states), tones, updated: tones[0][1], total: servers.length, offline: servers.filter((server) => !server.linked).length };
}

// Sites in trouble come first, then those that are updating or offline, then the updated ones, and last the waiting ones.
const siteOrder = ({ state }) => (state === "pending" ? ORDER.length : look(state).tone === "busy" ? severity("stale") + 0.5 : severity(state));

export function rollout(main, { who }) {
  const [top, bottom, alert] = [h("div", {}, loading()), h("div", {}), h("div", { role: "alert" })];
  const downloadOf = (site) => (Object.hasOwn(current.view.downloads ?? {}, site) ? current.view.downloads[site] : "");
  const sites = sortableTable("Progress by site", [
    ["Site", ({ site }) => link("site", site), ({ site }) => site],
    ["State", ({ state }) => badge(state), siteOrder],
    ["Progress", ({ updated, total, tones }) => bar(`${updated} of ${total} servers updated`, tones, "progress"), ({ updated, total }) => updated / total],
    ["Updated", ({ updated, total }) => `${updated} of ${total}`, ({ updated }) => updated],
    ["Offline", ({ offline }) => offline > 0 && String(offline), ({ offline }) => offline],
    ["Download", ({ site }) => downloadOf(site), ({ site }) => downloadOf(site)],
  ], { sortedBy: "State", ifEmpty: empty("No sites") });
  const siteCard = card("Progress by site", sites.element);

  const draw = perFrame(() => {
    const { view, problem, prepared, loaded } = current;
    if (!loaded) return;
    refresh(top, (problem ?? fleet.problem) && trouble(problem ?? fleet.problem),
      view ? [current.card(), current.others.map((other) => current.card(false, other)), current.releasesCard()] : !problem && card("", empty("There has been no rollout yet", linkButton("Make a change", "#/change"))));
    activate.draw(view && prepared);
    refresh(bottom, live.state && unconvergedCard(live.state));
    siteCard.hidden = !view || Boolean(prepared) || view.state === "aborted";
    if (siteCard.hidden) return;
    const releases = current.releases();
    const affected = new Set(releases.flatMap((release) => Object.values(release.sites).flat()));
    const revision = Math.max(...[view, ...current.others].map(({ version }) => version[1]));
    sites.draw([...bySite(fleet.servers())].filter(([site]) => releases.length === 0 || affected.has(site)).map(([site, servers]) => progress(site, servers, releases, revision)));
  });
  let lastStages = "";
  const current = watchRollout(who, alert, () => {
    const stages = JSON.stringify([current.view, ...current.others].map((one) => one?.stages));
    if (lastStages && stages !== lastStages) fleet.reloadSoon();
    lastStages = stages;
    draw();
  }, true);
  const [activate, notices, settings] = [activation(who, current.load), preparedNotices(who), settingsRollouts(who, alert)];
  const fleet = watchFleet({}, draw);
  const unlisten = live.listen(draw);
  siteCard.hidden = true;
  show(main, heading("Rollout", { actions: linkButton("History", "#/history") }), alert, notices.element, settings.element, top, activate.element, siteCard, bottom);
  return () => { current.stop(); activate.stop(); notices.stop(); settings.stop(); fleet.stop(); unlisten(); draw.cancel(); };
}
