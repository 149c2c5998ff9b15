// Shows the changes of settings outside their folder's page: on the Rollout page, and on the pages of a key and of a pilot.

import { card, linkButton, tried } from "./components.js";
import { h, poll, refresh } from "./dom.js";
import { folderAddress, mayWrite, readChanges, shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { keyFolders } from "./rights.js";
import { abortButton, abortChange, changeBanner, changePicture, isOpen, isWatched, reachedSites, subjectOf } from "./staged_change.js";

const RELOAD_MS = 2000;

const folderButton = ({ prefix }) => linkButton("Show the folder", folderAddress(prefix));
const needsAttention = (change) => isOpen(change) || change.has_problem;

// Shows what `draw` returns for the current changes under some prefixes. The rest of the page reports a failed request.
function follow(prefixes, draw, isKey = false) {
  const element = h("div", {});
  const load = async () => {
    const found = await Promise.all(prefixes.map((prefix) => readChanges(prefix, isKey))).catch(({ code }) => (code === "not_allowed" ? stop() : null));
    if (found) refresh(element, draw(found.flat()));
  };
  const stop = poll(load, () => RELOAD_MS);
  load();
  return { element, load, stop };
}

export function settingsRollouts(who, alert) {
  const abort = tried(alert, abortChange, () => followed.load());
  const followed = follow(keyFolders(who), (changes) => changes.map((change) => card(`Settings in ${visible(shortName(change.prefix))}`,
    changePicture(subjectOf(change), change, mayWrite(who, change.prefix) && abortButton(change, abort), folderButton(change)))));
  return followed;
}

export function siteTrials(site, who) {
  const isPilot = (change) => change.state === "running" && change.stage < change.stages.length && reachedSites(change).includes(site);
  return follow(keyFolders(who), (changes) => changes.filter(isPilot).map((change) =>
    changeBanner(`This site is a pilot: the change of ${visible(shortName(change.prefix))} by ${change.author}`, change, folderButton(change))));
}

// `isShown` says whether the page already shows a change as the user's own.
export function keyTrial(key, isShown) {
  return follow(key.startsWith("/kv/") ? [key] : [], (changes) => changes.filter((change) => !isShown(change.id) && (needsAttention(change) || isWatched(change))).map((change) => {
    const { keys = [], key_count: total = 0 } = change.reach ?? {};
    const isOwn = keys.includes(key.slice(change.prefix.length));
    return (isOwn || total > keys.length) && changeBanner(`The change of ${isOwn ? "this key" : "its folder"} by ${change.author}`, change, folderButton(change));
  }), true);
}
