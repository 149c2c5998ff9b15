// Reads and changes the keys of the key-value store.

import { ADMIN, get, send } from "./api.js";
import { KEY_ROOT as ROOT, mayOperate } from "./rights.js";

export const KV = `${ADMIN}/kv`;

// A name that starts with a slash is absolute, so a key such as /kv//app has no shorter name.
export const fullName = (name) => (name.startsWith("/") ? name : ROOT + name);
export const shortName = (key) => (key.startsWith(ROOT) && key[ROOT.length] !== "/" ? key.slice(ROOT.length) : key);
export const keyAddress = (key) => `#/key/${encodeURIComponent(shortName(key))}`;
export const folderAddress = (prefix) => `#/keys?folder=${encodeURIComponent(shortName(prefix))}`;
export const mayWrite = (who, key) => key.startsWith(ROOT) && mayOperate(who, "kv", key);

// Resolves to a key with its value, or to null if the key does not exist.
export const readKey = async (key, encoding) => (await get(`${KV}/keys`, { key, encoding })).items[0] ?? null;

// Lists a page of keys.
export const browse = (prefix, { limit, after, shortValues = false, folders }) =>
  get(`${KV}/browse`, { key: prefix, limit, after, short_values: shortValues, folders, schemas: true });

// Resolves to the last staged change that concerns a folder, or to null.
export const readChange = async (prefix) => (await get(`${KV}/staged`, { prefix })).change ?? null;

// Resolves to the changes that concern a prefix or a key, and that are running, are being watched, have a problem or have just ended.
export const readChanges = async (prefix, isKey) => (await get(`${KV}/staged`, { prefix, key: isKey, current: true })).current ?? [];

// Changes a key only if it is still at `revision`, so that nobody else's write is overwritten. 0 stands for a key that
// does not exist, and the value null deletes the key. The coordinator decides whether the change goes in stages, but
// only a transaction can keep a lease. A write that is repeated with the same `request` takes effect once.
// Resolves to the coordinator's response to a new change.
export async function submitWrite({ key, revision, value, lease, urgent, request, encoding = "" }) {
  if (!lease) return send("POST", `${KV}/staged`, { encoding, writes: [{ key, value, revision }], urgent, request });
  try {
    const done = await send("POST", `${KV}/txn`, { encoding, request, compare: [{ key, target: "mod", number: revision }], success: [{ key, op: "put", value, lease }] });
    return { outcome: done.succeeded ? "direct" : "conflict", done };
  } catch (problem) {
    const hasLeaseEnded = problem.code === "not_found";
    if (hasLeaseEnded && (await readKey(key, encoding))?.mod_revision !== revision) return { outcome: "conflict" };
    throw problem;
  }
}
