// The Secrets page, which lists secrets by folder, and the page of one secret, which shows where it has arrived.

import { ADMIN, get, send } from "./api.js";
import { banner, buttons, card, empty, facts, field, form, keepCurrent, link, textInput, tried } from "./components.js";
import { confirmed } from "./confirm.js";
import { changeDetector, h, refresh, show } from "./dom.js";
import { folderHeading, folderRows } from "./folders.js";
import { mayAdminister, secretFolders } from "./rights.js";
import { sortableTable, table } from "./table.js";
import { badge, count, time, urgency } from "./words.js";

const SECRETS = `${ADMIN}/secrets`;

const maySet = (who, name) => secretFolders(who).some((prefix) => name.startsWith(prefix));
const toBase64 = (text) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(""));

function displayed(base64) {
  try {
    return h("pre", { class: "wrapped", tabindex: 0 }, new TextDecoder("utf-8", { fatal: true }).decode(Uint8Array.from(atob(base64), (byte) => byte.charCodeAt(0))));
  } catch {
    return [h("pre", { class: "wrapped", tabindex: 0 }, base64), h("small", {}, "Binary, shown as base64")];
  }
}

// A new value for a secret that is in use starts a rollout, so the user confirms it.
function valueForm(name, reload) {
  const nameInput = textInput({ required: true, value: name.value, readonly: name.isFixed });
  const value = h("textarea", { rows: 2, required: true, class: "masked", spellcheck: "false", autocomplete: "off" });
  return form("Save secret", [!name.isFixed && field("Name", nameInput), field("New value", value, "The value is stored exactly as typed, including a final line break.")], async (result) => {
    const request = { name: nameInput.value.trim(), value: toBase64(value.value) };
    const existing = (await get(SECRETS, { prefix: request.name })).secrets.find((entry) => entry.name === request.name);
    if (existing && !(await confirmed(`This replaces the value of ${request.name}, which is used by ${count(existing.roles, "role")}.`, "Replace the value", request.name))) return;
    const stored = await send("POST", SECRETS, request, { headers: { "Idempotency-Key": crypto.randomUUID() } });
    value.value = "";
    await reload();
    show(result, banner("good", stored.unchanged ? "The secret already has this value." : `Saved version ${stored.version} of ${stored.name}.`, [stored.applied && h("a", { href: "#/rollout" }, "Follow the rollout")]));
  });
}

export async function secrets(main, { query, who }) {
  const folder = query.get("folder") ?? "";
  const list = h("div", {});
  const load = async () => refresh(list, table("Secrets", ["Name", "Version", "Used by", "Changed", "Author"],
    folderRows("secrets", folder, (await get(SECRETS, { prefix: folder })).secrets, (entry, name) =>
      [link("secret", entry.name, name), entry.lost ? badge("failed", "value lost") : String(entry.version), count(entry.roles, "role"), time(entry.created), entry.author]),
    empty("There are no secrets here", "A secret is a password or a key. Tiercast sends a secret only to the servers that use it.")));
  await load();
  const prefix = maySet(who, folder) ? folder : secretFolders(who)[0];
  show(main, folderHeading("Secrets", "secrets", folder), card("", list), prefix !== undefined && card("Set a secret", valueForm({ value: prefix }, load)));
  return keepCurrent(main, load);
}

export async function secret(main, { about: [name = ""], who }) {
  const [top, value, alert] = [h("div", {}), h("div", {}), h("div", { role: "alert" })];
  const uses = sortableTable("Roles that use the secret", [
    ["Role", ({ role }) => link("role", role), ({ role }) => role],
    ["State", ({ state, online }) => [badge(state), !online && [" ", badge("offline")]], ({ state }) => urgency(state)],
    ["Server", ({ server }) => link("server", server), ({ server }) => server],
    ["Running version", ({ version }) => String(version || "unknown"), ({ version }) => version],
    ["Detail", ({ detail }) => detail, ({ detail }) => detail],
  ], { sortedBy: "State", ifEmpty: empty("No role uses this secret") });

  const remove = tried(alert, async () => {
    if (!(await confirmed(`This permanently deletes all versions of the secret ${name}.`, "Delete the secret", name))) return;
    await send("POST", `${SECRETS}/remove`, { name }, { headers: { "Idempotency-Key": crypto.randomUUID() } });
    if (top.isConnected) location.hash = "#/secrets";
  });
  const hasRotated = changeDetector();
  const load = async () => {
    const [listing, status] = await Promise.all([get(SECRETS, { prefix: name }), get(`${SECRETS}/status`, { prefix: name })]);
    const entry = listing.secrets.find((candidate) => candidate.name === name);
    if (hasRotated([entry?.version, entry?.created])) hide();
    if (!entry) throw { status: 404, detail: `There is no secret named ${name}` };
    const inUse = entry.roles > 0 && "A secret that a role uses cannot be deleted";
    const actions = mayAdminister(who, "secrets", name) && h("button", { id: "remove", class: "danger", disabled: Boolean(inUse), title: inUse, onclick: remove }, "Delete");
    refresh(top, folderHeading("Secrets", "secrets", name, { actions }), entry.lost && banner("bad", "The coordinator has lost the version that the active revision uses", ["Set the value again."]),
      card("", facts([["Current version", String(entry.version)], ["Stored versions", entry.kept.join(", ")], ["Changed", time(entry.created)], ["Author", entry.author]])));
    uses.draw(status.uses.filter((use) => use.name === name));
  };
  const hide = () => show(value, h("p", { class: "quiet" }, "The value is hidden. Revealing it is recorded in the audit log."), buttons(h("button", { onclick: reveal }, "Reveal")));
  const reveal = tried(alert, async () => {
    await load(); // so that a rotation before this click does not hide the value again
    const revealed = await send("POST", `${SECRETS}/reveal`, { name });
    show(value, h("p", { class: "quiet" }, `Version ${revealed.version}`), displayed(revealed.value), buttons(h("button", { onclick: hide }, "Hide")));
  });
  await load();
  show(main, top, alert, maySet(who, name) && h("div", { class: "columns" }, mayAdminister(who, "secrets", name) && card("Value", value), card("Change the value", valueForm({ value: name, isFixed: true }, load))), card("Delivery", uses.element));
  return keepCurrent(main, load);
}
