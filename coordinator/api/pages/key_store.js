// Reads and changes the keys of the key-value store.

import { ADMIN, get, send } from "./api.js";
import { KEY_ROOT as ROOT, mayOperate } from "./rights.js";

export const KV = `${ADMIN}/kv`;

// A name that starts with a slash is absolute, so a key such as /kv//app has no shorter name.
export const fullName = (name) => (name.startsWith("/") ? name : ROOT + name);
export const shortName = (key) => (key.startsWith(ROOT) && key[ROOT.length] !== "/" ? key.slice(ROOT.length) : key);
export const keyAddress = (key) => `#/key/${encodeURIComponent(shortName(key))}`;
export const mayWrite = (who, key) => key.startsWith(ROOT) && mayOperate(who, "kv", key);

// Resolves to a key with its value, or to null if the key does not exist.
export const readKey = async (key, encoding) => (await get(`${KV}/keys`, { key, encoding })).items[0] ?? null;

// Lists a page of keys.
export const browse = (prefix, { limit, after, shortValues = false, folders }) =>
  get(`${KV}/browse`, { key: prefix, limit, after, short_values: shortValues, folders, schemas: true });

// Changes a key only if it is still at `revision`, so that nobody else's write is overwritten. 0 stands for a key that
// does not exist. Resolves to the new revision, or to 0 if the key has changed.
export async function changeKey(key, revision, operation, encoding = "") {
  try {
    const result = await send("POST", `${KV}/txn`, { encoding, compare: [{ key, target: "mod", number: revision }], success: [{ key, ...operation }] });
    return result.succeeded ? result.revision : 0;
  } catch (problem) {
    const hasLeaseEnded = operation.lease && problem.code === "not_found";
    if (hasLeaseEnded && (await readKey(key, encoding))?.mod_revision !== revision) return 0;
    throw problem;
  }
}
