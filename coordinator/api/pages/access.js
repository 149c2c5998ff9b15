// The Users page: users and service accounts with their roles, passwords and API tokens.

import { ADMIN, get, send } from "./api.js";
import { buttons, card, copyable, empty, field, form, heading, keepCurrent, select, textInput, tried } from "./components.js";
import { account, confirmed, entered } from "./confirm.js";
import { changeDetector, h, redrawn, show } from "./dom.js";
import { mayAdminister, mayChange } from "./rights.js";
import { table } from "./table.js";
import { count, time } from "./words.js";

const DAY_S = 86_400;
const OWN_DOMAIN = "Leave this empty for your own domain.";

const roleSelect = (chosen) => select(["viewer", "operator", "administrator"].map((role) => [role, role]), chosen);
const pathOf = ({ domain, name }) => `${ADMIN}/people/${encodeURIComponent(domain)}/${encodeURIComponent(name)}`;
const siteLimit = ({ sites }) => (!sites ? "All" : sites.label ? `${sites.site || "Sites"} with ${sites.label}` : sites.site);
const collapsed = (summary, content) => h("details", {}, h("summary", {}, summary), content);

function accountForm(draw) {
  const [name, domain, role] = [textInput({ required: true, autocomplete: "username" }), textInput(), roleSelect("viewer")];
  const [sites, labels] = [textInput({ placeholder: "b001,north-*" }), textInput({ placeholder: "region=north" })];
  const password = h("input", { type: "password", autocomplete: "new-password" });
  return form("Add account", [field("Name", name), field("Domain", domain, OWN_DOMAIN), field("Role", role),
    field("Limit to sites", sites, "Enter names or patterns, or leave this empty for all sites."), field("Limit to site labels", labels),
    field("Password", password, "Use at least 10 characters. Leave this empty for a service account that only uses tokens.")], async () => {
    const [site, label] = [sites, labels].map((input) => input.value.trim().replace(/\s*,\s*/g, ","));
    const limit = site || label ? { sites: { site, label } } : {};
    const { detail } = await send("POST", `${ADMIN}/people`, { name: name.value.trim(), domain: domain.value.trim(), role: role.value, password: password.value, ...limit });
    name.value = password.value = "";
    await draw();
    return detail;
  });
}

function tokenForm(draw) {
  const [name, domain, scopes] = [textInput({ required: true }), textInput(), textInput({ placeholder: "cfg:r kv:app/:rw" })];
  const days = h("input", { type: "number", min: 1, max: 366 });
  return form("Create token", [field("Account", name), field("Domain", domain, OWN_DOMAIN), field("Lifetime in days", days, "Leave this empty for a token that expires after 90 days without use."),
    field("Scopes", scopes, "Leave this empty to allow everything that the account may do.")], async (result) => {
    const body = { name: name.value.trim(), domain: domain.value.trim(), ttl_s: days.value ? days.valueAsNumber * DAY_S : undefined, scopes: scopes.value.split(/[\s,]+/).filter(Boolean) };
    const issued = await send("POST", `${ADMIN}/access/tokens`, body);
    show(result, h("p", {}, `Copy the token for ${issued.name} now. It is not shown again.`), copyable(issued.token));
    await draw().catch(() => null); // an error must not replace the only display of the token
  });
}

function passwordForm(who) {
  const current = h("input", { type: "password", autocomplete: "current-password", required: true });
  const next = h("input", { type: "password", autocomplete: "new-password", required: true });
  return form("Change password", [account(who.name), field("Current password", current), field("New password", next, "Use at least 10 characters.")], async () => {
    const { detail } = await send("POST", `${pathOf(who)}/password`, { present: current.value, password: next.value }).catch((problem) => {
      throw problem.status === 401 ? { detail: "The current password is wrong", hint: problem.hint } : problem;
    });
    current.value = next.value = "";
    return detail;
  });
}

export async function access(main, { who }) {
  const isAdministrator = mayAdminister(who, "people");
  const [accounts, tokens, alert] = [h("div", {}), h("div", {}), h("div", { role: "alert" })];
  const button = (text, label, act, kind) => h("button", { class: kind, "aria-label": label, onclick: tried(alert, act, draw) }, text);

  // A key press changes a list's value, so the new role takes effect only after Save and a confirmation.
  const roleEditor = (person) => {
    const role = roleSelect(person.role);
    const save = button("Save", `Save the new role for ${person.name}`, async () => {
      const question = `The role of ${person.name} changes from ${person.role} to ${role.value}. This also applies to all tokens of the account.`;
      if (await confirmed(question, "Change role", person.name)) await send("POST", `${pathOf(person)}/role`, { role: role.value });
    }, "main");
    save.hidden = true;
    role.setAttribute("aria-label", `Role of ${person.name}`);
    role.addEventListener("change", () => { save.hidden = role.value === person.role; });
    return buttons(role, save);
  };
  const accountRow = (person) => [person.name, person.domain, isAdministrator ? roleEditor(person) : person.role, siteLimit(person),
    [person.password && "password", person.tokens && count(person.tokens, "token")].filter(Boolean).join(", ") || "none", person.note, time(person.made),
    isAdministrator && buttons(
      button("Set password", `Set password of ${person.name}`, async () => {
        const password = await entered(person.name, `Enter the new password for ${person.name}.`, "Set password");
        if (password) await send("POST", `${pathOf(person)}/password`, { password });
      }),
      button("Remove", `Remove ${person.name}`, async () => {
        if (await confirmed(`This removes ${person.name} and immediately revokes all tokens of the account.`, "Remove", person.name)) await send("DELETE", pathOf(person));
      }, "danger"))];
  const tokenRow = (token) => [h("code", {}, token.id), token.name, token.role, (token.scopes ?? []).join(", "), token.note, token.expires ? time(token.expires) : "never",
    button("Revoke", `Revoke ${token.id}`, async () => {
      if (await confirmed(`Every session and program that uses this token of ${token.name} loses access immediately.`, "Revoke", token.id)) await send("DELETE", `${ADMIN}/access/tokens/${encodeURIComponent(token.id)}`);
    }, "danger")];

  const [accountsChanged, tokensChanged] = [changeDetector(), changeDetector()];
  async function draw(isPeriodic = false) {
    const [{ people }, issued] = await Promise.all([get(`${ADMIN}/people`), isAdministrator ? get(`${ADMIN}/access/tokens`) : { tokens: [] }]);
    if (accountsChanged(people) || !isPeriodic) redrawn(accounts, table("Accounts", ["Name", "Domain", "Role", "Sites", "Credentials", "Note", "Created", ""], people.map(accountRow), empty("There are no accounts yet", "Add an account for each user, so that the audit log shows who made a change.")));
    if (tokensChanged(issued.tokens) || !isPeriodic) redrawn(tokens, table("API tokens", ["ID", "Account", "Role", "Scopes", "Note", "Expires", ""], issued.tokens.map(tokenRow), empty("There are no API tokens")));
  }
  await draw();
  show(main, heading("Users"), alert, card("Accounts", accounts, isAdministrator && collapsed("Add a user or service account", accountForm(draw))),
    isAdministrator && card("API tokens", tokens, collapsed("Create a token", tokenForm(draw))), !who.name.startsWith("sso:") && mayChange(who, "people") && card("Your account", collapsed("Change your password", passwordForm(who))));
  return keepCurrent(main, () => draw(true));
}
