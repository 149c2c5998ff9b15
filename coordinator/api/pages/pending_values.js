// Finds the sites that do not run the current values of a folder, and the values that they have instead.

import { get } from "./api.js";
import { KV } from "./key_store.js";

const EXAMINED = 5; // sites, each of which costs a replay of the folder's history
const CAUSES = { rejected: "rejected", waiting: "not answered yet" };

// Each site has the last `revision` that it is known to run, which is 0 if there is none.
export function laggingSites({ offline = [] }, listed) {
  const behind = (listed?.readers ?? []).filter(({ server, state }) => server && state in CAUSES);
  const bySite = Map.groupBy(behind, ({ site }) => site);
  return [...[...bySite].map(([site, programs]) => ({ site, cause: CAUSES[programs[0].state], revision: programs[0].revision ?? 0 })),
    ...offline.filter(({ site }) => !bySite.has(site)).map((one) => ({ ...one, cause: "offline" }))];
}

// Returns the entry that a key had at a revision, or null if the history does not show it. The entries are newest first.
function entryAt({ entries, next }, key, revision) {
  let isKnown = true;
  for (const entry of entries) {
    if (entry.type === "gap") isKnown = false;
    else if (entry.key !== key) continue;
    else if (!entry.revision) return null;
    else if (entry.revision <= revision) return isKnown ? { ...entry, value: entry.type === "put" ? entry.value : null } : null;
    else isKnown = true;
  }
  return isKnown && !next ? { key, value: null } : null;
}

// Lists the keys for which a site may have another value than `wanted`. `running` is that value, or null if it is unknown.
async function differingKeys(prefix, { site, revision, may_have_withdrawn: mayHaveWithdrawn }) {
  const [{ values }, history] = await Promise.all([get(`${KV}/sites`, { key: prefix, site }), get(`${KV}/history`, { key: prefix, prefix: true, site })]);
  const deleted = history.entries.filter(({ type, key }) => type === "delete" && !values.some((one) => one.key === key));
  const all = [...values, ...[...new Set(deleted.map(({ key }) => key))].map((key) => ({ key, value: null, section: "" }))];
  return all.filter(({ key, value, mod_revision: changed }) => key.startsWith(prefix) && (value === null || changed > revision))
    .map((wanted) => ({ wanted, running: mayHaveWithdrawn && wanted.value !== null ? null : entryAt(history, wanted.key, revision) }))
    .filter(({ wanted, running }) => (running ? running.value !== wanted.value : wanted.value !== null || !wanted.section));
}

// Adds `keys` to the first sites whose revision is known. `known` keeps the results for as long as `version` stays the same.
export async function readPending(prefix, lagging, known, version) {
  const examined = lagging.filter(({ revision }) => revision > 0).slice(0, EXAMINED);
  const identities = examined.map((one) => JSON.stringify([one, version]));
  const found = await Promise.all(examined.map((one, index) => known.get(identities[index]) ?? differingKeys(prefix, one)));
  known.clear();
  identities.forEach((identity, index) => known.set(identity, found[index]));
  return lagging.map((one) => ({ ...one, keys: found[examined.indexOf(one)] })).filter(({ keys }) => keys?.length !== 0);
}
