// People and programs, their roles, passwords and tokens.

import { ADMIN, get, send } from "./api.js";
import { account, confirmed, entered } from "./confirm.js";
import { copied, field, form, h, redrawn, show, table, tried } from "./dom.js";
import { count, time } from "./words.js";

const ROLES = ["viewer", "operator", "administrator"];
const DAY_S = 86_400;

const choice = (chosen, label) => h("select", { "aria-label": label }, ROLES.map((role) => h("option", { selected: role === chosen }, role)));
const at = (one) => `${ADMIN}/people/${encodeURIComponent(one.domain)}/${encodeURIComponent(one.name)}`;

function adding(draw) {
  const name = h("input", { required: true, spellcheck: "false", autocomplete: "off" });
  const domain = h("input", { spellcheck: "false", autocomplete: "off" });
  const password = h("input", { type: "password", autocomplete: "new-password" });
  const role = choice("viewer", "Role");
  name.autocomplete = "username";
  return form("Add", [field("Name", name), field("Domain", domain, "Empty: your own."), field("Role", role), field("Password", password, "At least 10 characters. Empty: tokens alone let them in.")], async () => {
    const done = await send("POST", `${ADMIN}/people`, { name: name.value.trim(), domain: domain.value.trim(), role: role.value, password: password.value });
    name.value = password.value = "";
    await draw();
    return done.detail;
  });
}

function issuing(draw) {
  const name = h("input", { required: true, spellcheck: "false", autocomplete: "off" });
  const domain = h("input", { spellcheck: "false", autocomplete: "off" });
  const days = h("input", { type: "number", min: 1, max: 366, value: 90, required: true });
  const scopes = h("input", { spellcheck: "false", autocomplete: "off", placeholder: "cfg:r kv:/kv/app/:rw" });
  return form("Make a token", [field("For", name, "A person or a program."), field("Domain", domain, "Empty: your own."), field("Days", days), field("Scopes", scopes, "Empty: everything that the account may do.")], async (told) => {
    const body = { name: name.value.trim(), domain: domain.value.trim(), ttl_s: days.valueAsNumber * DAY_S, scopes: scopes.value.split(/[\s,]+/).filter(Boolean) };
    const made = await send("POST", `${ADMIN}/access/tokens`, body);
    await draw();
    show(told, h("p", {}, `The token of ${made.name}. It is shown this once:`), h("pre", { tabindex: 0 }, made.token), copied(made.token));
  });
}

function own(who) {
  const present = h("input", { type: "password", autocomplete: "current-password", required: true });
  const next = h("input", { type: "password", autocomplete: "new-password", required: true });
  return form("Change my password", [account(who.name), field("Present password", present), field("New password", next, "At least 10 characters.")], async () => {
    const done = await send("POST", `${at(who)}/password`, { present: present.value, password: next.value });
    present.value = next.value = "";
    return done.detail;
  });
}

export async function access(main, { who }) {
  const may = who.role === "administrator";
  const lists = h("div", {});
  const told = h("div", { role: "alert" });

  const person = (one) => {
    const role = choice(one.role, `Role of ${one.name}`);
    const setRole = tried(told, async () => {
      if (await confirmed(`The role of ${one.name} changes from ${one.role} to ${role.value}, including all tokens of the account.`, "Change role", one.name)) await send("POST", `${at(one)}/role`, { role: role.value });
    }, draw);
    const save = h("button", { hidden: true, onclick: setRole, "aria-label": `Save the new role for ${one.name}` }, "Save");
    role.addEventListener("change", () => { save.hidden = role.value === one.role; });
    const reset = tried(told, async () => {
      const password = await entered(one.name, `New password of ${one.name}`, "Set the password");
      if (password) await send("POST", `${at(one)}/password`, { password });
    }, draw);
    const remove = tried(told, async () => {
      if (await confirmed(`${one.name} and all their tokens end at once.`, "Remove", one.name)) await send("DELETE", at(one));
    }, draw);
    const enters = [one.password && "password", one.tokens && count(one.tokens, "token")].filter(Boolean).join(", ");
    return [one.name, one.domain, may ? h("div", { class: "buttons" }, role, save) : one.role, enters || "nothing yet", one.note, time(one.made),
      may && h("div", { class: "buttons" }, h("button", { onclick: reset, "aria-label": `Set the password of ${one.name}` }, "Password"),
        h("button", { class: "danger", onclick: remove, "aria-label": `Remove ${one.name}` }, "Remove"))];
  };
  const revoke = async (one) => {
    if (await confirmed(`Everything that ${one.name} has opened with this token ends at once.`, "Revoke", one.id)) await send("DELETE", `${ADMIN}/access/tokens/${encodeURIComponent(one.id)}`);
  };
  async function draw() {
    const [{ people }, { tokens }] = await Promise.all([get(`${ADMIN}/people`), may ? get(`${ADMIN}/access/tokens`) : { tokens: [] }]);
    redrawn(lists,
      table("People and programs", ["Name", "Domain", "Role", "Enters by", "Note", "Since", ""], people.map(person)),
      may && table("Tokens", ["Id", "Of", "Role", "Scopes", "Note", "Until", ""], tokens.map((one) => [h("code", {}, one.id), one.name, one.role, (one.scopes ?? []).join(", "), one.note,
        one.expires ? time(one.expires) : "no end",
        h("button", { "aria-label": `Revoke ${one.id}`, onclick: tried(told, () => revoke(one), draw) }, "Revoke")])));
  }
  show(main, h("h1", {}, "People"), told, lists,
    may && [h("details", {}, h("summary", {}, "Add a person or a program"), adding(draw)), h("details", {}, h("summary", {}, "Make a token"), issuing(draw))],
    h("details", {}, h("summary", {}, "My password"), own(who)));
  await draw();
}
