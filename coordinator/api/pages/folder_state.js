// Follows where the settings of a folder are in use. All cards of the folder's page are drawn from this one state.
// The folder's keys and its staged change are cheap to read. Listing the programs sends a request to every server, so a
// large system is asked less often, and a slow server delays nothing else.

import { get } from "./api.js";
import { KV, readChange } from "./key_store.js";
import { laggingSites, readPending } from "./pending_values.js";
import { isOpen } from "./staged_change.js";

const IDLE_MS_PER_SERVER = 20;
const ACTIVE_MS_PER_SERVER = 5; // after a change, and while answers are missing
const LONGEST_PAUSE_MS = 30_000;
const PROGRAMS_PER_SERVER = 20; // that cost as much to list as one server

const serverCount = ({ servers, waiting_servers: waiting = [], offline_servers: offline = [], current = 0 }) => (servers ?? 0) + waiting.length + offline.length + current / PROGRAMS_PER_SERVER;
export const pauseMs = (listed, isActive) => Math.min(LONGEST_PAUSE_MS, serverCount(listed ?? {}) * (isActive ? ACTIVE_MS_PER_SERVER : IDLE_MS_PER_SERVER));
export const isAwaited = (listed) => Boolean(listed?.waiting || listed?.collecting_s || listed?.waiting_servers?.length);

// `draw` gets the state after each update. `load` takes the folder's schema, and a text that changes with its keys.
export function folderState(prefix, firstSite, draw) {
  const state = { site: firstSite, problems: {} };
  const pending = new Map();
  let version = "";

  // Returns a function that updates a part of the state if that is due. A denied request is not repeated.
  function part(name, read, mark, isDue) {
    let [isReading, readAt, readMark] = [false, -Infinity, ""];
    return async () => {
      const wanted = JSON.stringify(mark());
      if (isReading || state.problems[name]?.code === "not_allowed" || !isDue(Date.now() - readAt, wanted !== readMark)) return;
      isReading = true;
      [state[name], state.problems[name]] = await read().then((found) => [found, null], (problem) => [null, problem]);
      [isReading, readAt, readMark] = [false, Date.now(), wanted];
      draw(state);
    };
  }
  const progress = () => [version, ...["id", "state", "stage", "is_delivered"].map((field) => state.change?.[field])];
  const loadChange = part("change", () => readChange(prefix), () => null, () => true);
  const loadUse = part("use", async () => {
    const [listed, delivery] = await Promise.all([get(`${KV}/readers`, { prefix }),
      state.schema?.published && get(`${KV}/delivery`, { key: prefix }).catch((problem) => { if (problem.code !== "usage") throw problem; })]);
    return { listed, delivery };
  }, progress, (ageMs, hasChanged) => ageMs >= pauseMs(state.use?.listed, hasChanged || isAwaited(state.use?.listed)));
  const loadSites = part("sites", async () => {
    const { schema, site, change, use } = state;
    if (!schema?.is_owned || !(schema.has_sections || site || isOpen(change))) return null;
    const whole = await get(`${KV}/sites`, { key: prefix });
    const own = site && await get(`${KV}/sites`, { key: prefix, site }).catch((problem) => {
      if (problem.code === "not_found") state.site = ""; // the site no longer gets the folder
      throw problem;
    });
    const lagging = laggingSites(whole, use?.listed).filter((one) => !site || one.site === site);
    return { site, whole, own, lagging: await readPending(prefix, lagging, pending, [version, whole.differences]) };
  }, () => [progress(), state.site, laggingSites({}, state.use?.listed)], (ageMs, hasChanged) => hasChanged || ageMs >= pauseMs(state.use?.listed, false));

  async function load(schema, keysVersion) {
    [state.schema, version] = [schema, keysVersion];
    draw(state);
    if (!/^\/kv\/.*\/$/s.test(prefix)) return;
    await loadChange();
    const before = JSON.stringify(laggingSites({}, state.use?.listed));
    loadUse().then(() => before !== JSON.stringify(laggingSites({}, state.use?.listed)) && loadSites());
    loadSites();
  }
  return { load, chooseSite: (site) => { state.site = site; loadSites(); } };
}
