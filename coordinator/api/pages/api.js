// Sends API requests with the session's cookie and the key that decrypts the cookie. Changes also carry a CSRF token.
// In responses, a version is [generation, revision].

export const ADMIN = "/api/admin/v1";
export const CFG = `${ADMIN}/cfg`;
export const UNKNOWN_OUTCOME = new Set(["unknown_outcome", "lost"]); // the codes after which a change may have been made
let forgeryToken = "";
let person = "";
const KEY = "tiercast.session-key";
const keyOfThisTab = Array.from(crypto.getRandomValues(new Uint8Array(32)), (byte) => byte.toString(16).padStart(2, "0")).join("");

// Other ports of this host receive the cookie too, but cannot read the storage of this origin.
function sessionKey() {
  try {
    if (!localStorage.getItem(KEY)) localStorage.setItem(KEY, keyOfThisTab);
    return localStorage.getItem(KEY);
  } catch {
    return keyOfThisTab; // without storage, the session ends with the page
  }
}

export class Problem extends Error {
  constructor(status, body) {
    super(body.detail ?? body.title ?? `The server responded with status ${status}`);
    this.status = status;
    this.code = body.code ?? "";
    this.detail = this.message;
    this.hint = body.hint ?? "";
    this.findings = body.errors ?? [];
  }
}

async function ask(method, path, { query = {}, body, headers = {}, signal, again = false } = {}) {
  const given = Object.entries(query).filter(([, value]) => value !== "" && value !== undefined && value !== 0);
  const search = new URLSearchParams(given.map(([key, value]) => [key, String(value)])).toString();
  let response;
  try {
    response = await fetch(search ? `${path}?${search}` : path, {
      method,
      signal,
      credentials: "same-origin",
      cache: "no-store", // otherwise Firefox holds a request back while another one for the same URL is open
      headers: {
        "X-Session-Key": sessionKey(),
        ...(body === undefined ? {} : { "Content-Type": "application/json" }),
        ...(method === "GET" ? {} : { "X-CSRF-Token": forgeryToken }),
        ...headers,
      },
      body: body === undefined ? undefined : JSON.stringify(body),
    });
  } catch (lost) {
    if (signal?.aborted) throw lost;
    throw new Problem(0, { code: "lost", detail: "The web server does not respond", hint: "It may be restarting. Try again." });
  }
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  if (response.status === 403 && method !== "GET" && !again && (await renewed())) return ask(method, path, { query, body, headers, signal, again: true });
  if (response.status === 401 && method === "GET") document.dispatchEvent(new CustomEvent("logged-out"));
  else if (response.status === 401 && path !== "/session") await get("/session").catch(() => null); // a wrong password ends no session
  throw new Problem(response.status, problem);
}

export async function get(path, query = {}, options = {}) {
  return (await ask("GET", path, { query, ...options })).json();
}

// Returns a response and its age in seconds. While the coordinator is unreachable, responses come from a cache.
export async function aged(path) {
  const response = await ask("GET", path);
  return [await response.json(), Number(response.headers.get("Tiercast-As-Of")?.split(", ")[1] ?? 0)];
}

export async function send(method, path, body = {}, options = {}) {
  const response = await ask(method, path, { body: method === "DELETE" ? undefined : body, ...options });
  return response.status === 204 ? null : response.json();
}

export async function session() {
  const found = await get("/session");
  forgeryToken = found.forgery_token;
  person = JSON.stringify(found.who);
  return found.who;
}

// Adopts the new CSRF token if the same user has logged in again in another tab, and returns whether it did.
async function renewed() {
  const found = await get("/session").catch(() => null);
  if (!found || found.forgery_token === forgeryToken) return false;
  if (JSON.stringify(found.who) !== person) throw new Problem(403, { code: "not_allowed", detail: `Another tab has logged in as ${found.who.name}`, hint: "Reload this page." });
  forgeryToken = found.forgery_token;
  return true;
}

// Fetches a paged list, and calls `each` with the entries of every page.
export async function pages(path, query, key, each) {
  let after = "";
  do {
    const page = await get(path, { ...query, after, limit: 1000 });
    each(page[key], page);
    after = page.next;
  } while (after);
}

// Reads server-sent events with fetch, because EventSource gives up permanently after a 503. A heartbeat yields null.
export async function follow(path, last, signal) {
  const response = await ask("GET", path, { headers: last ? { "Last-Event-ID": last } : {}, signal });
  return events(response.body.pipeThrough(new TextDecoderStream()).getReader());
}

async function* events(reader) {
  let rest = "";
  for (;;) {
    const { value, done } = await reader.read();
    if (done) return;
    const blocks = (rest + value).split("\n\n");
    rest = blocks.pop();
    for (const block of blocks) {
      const found = {};
      for (const line of block.split("\n")) {
        const colon = line.indexOf(": ");
        if (colon > 0) found[line.slice(0, colon)] = line.slice(colon + 2);
      }
      yield found.event ? { id: found.id, kind: found.event, data: JSON.parse(found.data) } : null;
    }
  }
}
