// Keeps the state of the system current by applying the event stream to the last complete status.

import { CFG, aged, follow, get } from "./api.js";
import { OUTAGE } from "./tables.js";
import { shareBetweenTabs } from "./tabs.js";

const AGAIN_MS = 1000;
const LOOK_MS = 5000; // the polling interval for accounts that may not follow events
const SILENT_MS = 25_000; // the server sends a heartbeat every 15 s, so a longer silence means that the connection is lost
const NAMES_MS = 5000; // the longest delay before a small system's list of unconverged servers is refreshed

export function reduce(state, event) {
  const { kind, data } = event;
  if (!state) return state;
  if (kind === "revision") return { ...state, version: data.version, next_revision: null };
  if (kind === "rollout") {
    const before = state.rollout?.id === data.rollout ? state.rollout : { id: data.rollout, blocking: [], absent: [] };
    const { ready = 0, reachable = 0, asked = 0, version } = data;
    const names = ready === asked ? { blocking: [], absent: [] } : {};
    return { ...state, rollout: { ...before, ...names, state: data.now, ready, reachable, asked, version } };
  }
  if (kind === "server" || kind === "site") {
    const sites = state.sites.map((site) => (site.site === data.site ? { ...site, counts: counted(site.counts, data) } : site));
    const late = kind === "server" ? { rollout: named(state.rollout, data), next_revision: named(state.next_revision, data) } : {};
    return { ...state, sites, ...late };
  }
  return state;
}

// Updates the unconverged servers after one has changed its state. Additions arrive with the next complete status.
function named(rollout, { server, now, reason = "" }) {
  if (!rollout) return rollout;
  const changed = (list) => list.filter((one) => one.server !== server || (now && now !== "converged")).map((one) => (one.server === server ? { ...one, sync: now, reason } : one));
  return { ...rollout, blocking: changed(rollout.blocking), absent: changed(rollout.absent) };
}

// Counts all servers, including those that already run the next revision of a staged rollout.
export function everyone({ rollout, next_revision: next }) {
  return Object.fromEntries(["ready", "reachable", "asked"].map((name) => [name, rollout[name] + (next?.[name] ?? 0)]));
}

function counted(counts, data) {
  if (data.counts) return data.counts;
  const next = { ...counts };
  if (next[data.before]) next[data.before] -= 1;
  if (data.now) next[data.now] = (next[data.now] ?? 0) + 1;
  return next;
}

class Live {
  #state = null;
  read = 0; // when the names and durations in the state were true, in milliseconds
  link = "connecting"; // then live, or reconnecting
  coordinator = "active";
  since = null; // when the displayed state was last known to be current
  recent = [];
  hasEvents = false;
  get state() { return this.#state; }
  set state(state) {
    this.read = Date.now();
    this.#state = state;
  }

  #last = "";
  #stop = null;
  #listeners = new Set();
  #names = 0;
  #broadcast = () => null;

  listen(listener) {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  start({ central, domain, name }) {
    if (this.#stop) return;
    this.#stop = new AbortController();
    const { signal } = this.#stop;
    this.hasEvents = central;
    if (!central) return this.#look(signal);
    this.#broadcast = shareBetweenTabs(`events ${domain}/${name}`, signal, (leading) => this.#run(leading), (message, leading) => this.#fromTab(message, leading));
    this.#broadcast({ hello: true });
    this.#known(signal);
    get(`${CFG}/past-events`, { limit: 12 }).then(({ events }) => {
      if (signal.aborted) return;
      this.recent = [...this.recent, ...events.reverse()];
      this.#tell(null);
    }, () => null); // the pages work without past events
  }

  stop() {
    this.#stop?.abort();
    this.#stop = null;
    this.#last = "";
    this.state = this.since = null;
    this.link = "connecting";
    this.recent = [];
    clearTimeout(this.#names);
    this.#names = 0;
  }

  // The leader answers a new tab with everything that it knows, and afterwards forwards each event.
  #fromTab({ hello, snapshot, connection, event }, leading) {
    if (leading) return hello && this.#broadcast({ connection: this.#connection(), snapshot: { state: this.state, read: this.read, last: this.#last } });
    if (hello) return;
    if (snapshot?.state && snapshot.last !== this.#last) [this.#state, this.read, this.#last] = [snapshot.state, snapshot.read, snapshot.last];
    Object.assign(this, connection, { since: connection.since ?? this.since });
    if (event) this.#heard(event);
    else this.#tell(null);
  }

  #connection() {
    return { link: this.link, coordinator: this.coordinator, since: this.since };
  }

  async #run(signal) {
    while (!signal.aborted) {
      const silent = new AbortController();
      let due = 0;
      const wait = () => {
        clearTimeout(due);
        due = setTimeout(() => silent.abort(), SILENT_MS);
      };
      wait();
      try {
        const stream = await follow(`${CFG}/events`, this.#last, AbortSignal.any([signal, silent.signal]));
        this.coordinator = "active"; // the server has reached the coordinator before it responds
        for await (const event of stream) {
          wait();
          this.#heard(event);
          this.#broadcast({ connection: this.#connection(), event });
        }
      } catch (problem) {
        if (signal.aborted || problem.status === 401) return;
        if (OUTAGE.includes(problem.code)) this.coordinator = "away";
        if (!this.state) await this.#known(signal);
      } finally {
        clearTimeout(due);
      }
      if (signal.aborted) return;
      this.link = "reconnecting";
      this.#broadcast({ connection: this.#connection() });
      this.#tell(null);
      await new Promise((done) => setTimeout(done, AGAIN_MS * (1 + Math.random())));
    }
  }

  // Accounts of other domains may not follow events, so they poll the state of their sites.
  async #look(signal) {
    while (!signal.aborted) {
      try {
        const [state, seconds] = await aged(`${CFG}/status`);
        if (signal.aborted) return;
        Object.assign(this, { state, since: new Date(Date.now() - seconds * 1000), coordinator: seconds ? "away" : "active", link: "live" });
      } catch (problem) {
        if (signal.aborted || problem.status === 401) return;
        this.link = "reconnecting";
      }
      this.#tell(null);
      await new Promise((done) => setTimeout(done, LOOK_MS));
    }
  }

  // While the coordinator is unreachable, the web role returns its cached status, so that pages still open.
  async #known(signal) {
    const [state, seconds] = await aged(`${CFG}/status`).catch(() => [null, 0]);
    if (!state || this.state || signal.aborted) return;
    this.state = state;
    this.since = new Date(Date.now() - seconds * 1000);
    this.read = this.since.getTime();
    this.#tell(null);
  }

  #heard(event) {
    const told = this.link !== "live";
    this.link = "live";
    if (event?.kind === "coordinator") this.coordinator = event.data.state;
    if (this.coordinator === "active") this.since = new Date();
    if (!event) return told && this.#tell(null);
    if (event.kind !== "coordinator") {
      this.#last = event.id ?? this.#last;
      if (event.kind === "state" || event.kind === "reset") this.state = event.data;
      else {
        this.#state = reduce(this.#state, event);
        this.recent = [event.data, ...this.recent].slice(0, 50);
        this.#lookAtNames();
      }
    }
    this.#tell(event);
  }

  #lookAtNames() {
    if (this.#names) return;
    this.#names = setTimeout(() => this.renew(), this.pause());
  }

  // Returns a random delay that grows with the system, so that browsers do not all reload simultaneously.
  pause() {
    const thousands = (this.state?.rollout?.asked ?? 0) / 1000;
    return 300 + Math.random() * NAMES_MS * Math.min(6, Math.max(1, thousands));
  }

  // Fetches the complete status, which also contains changes that cause no event.
  async renew() {
    this.#names = 0;
    const held = this.#stop;
    try {
      const state = await get(`${CFG}/status`);
      if (!held || this.#stop !== held) return;
      this.state = state;
      this.#tell(null);
    } catch { /* the event stream reports the outage */ }
  }

  #tell(event) {
    for (const listener of this.#listeners) listener(event);
  }
}

export const live = new Live();
