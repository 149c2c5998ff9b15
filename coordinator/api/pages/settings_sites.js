// Shows where the sites of an owned folder differ from its base, and the values that one site has.

import { get } from "./api.js";
import { banner, card, trouble } from "./components.js";
import { changeDetector, h, redrawn } from "./dom.js";
import { KV } from "./key_store.js";
import { visible } from "./key_values.js";
import { table } from "./table.js";
import { count, listing } from "./words.js";

const RELOAD_MS = 30_000; // the coordinator reads the whole folder for each request
const quiet = (text) => h("span", { class: "quiet" }, text);
const origin = (section) => (section.includes(":") ? h("code", {}, visible(section)) : quiet({ "": "Base", kept: "Kept from earlier", staged: "Staged change" }[section] ?? section));

// As in the list of settings, text is hidden at first, because it can be a password.
function valueOf({ key, value, encoding }, settings) {
  if (value === null) return quiet("Unset");
  const setting = settings.find((one) => one.key === key);
  const shown = value ? h("code", { class: "short" }, visible(value) + (encoding ? " (base64)" : "")) : quiet("Empty");
  if (setting && (setting.choices.includes(value) || setting.type.split(" or ").every((type) => ["integer", "number", "boolean", "null"].includes(type)))) return shown;
  return h("button", { "aria-label": `Show ${key}`, onclick: ({ target }) => target.replaceWith(shown) }, "Show");
}

export function invalidSites({ sites, has_values: hasValues, problems }) {
  return banner("warn", `${hasValues ? "The earlier values stay in use" : "The folder cannot be read"} at ${listing(sites)}`, problems.map(visible));
}

// Returns the text that replaces "Unset" for each key that sections give to sites.
function describeOwnValues({ sites, differences }) {
  return new Map([...Map.groupBy(differences.filter(({ value }) => value !== null), ({ key }) => key)].map(([key, own]) => {
    const number = own.flatMap((one) => one.sites).length;
    return [key, number >= sites.length ? "Set by site" : `Set at ${number} of ${count(sites.length, "site")}`];
  }));
}

// `load` never fails. The card appears only if the user may read the folder, and if the folder has sections or
// `firstSite` is given. `onOwnValues` gets the result of `describeOwnValues`.
export function sitesCard(prefix, firstSite, onOwnValues) {
  const [element, hasChanged] = [h("div", {}), changeDetector()];
  let [site, loaded, latest] = [firstSite, null, 0];

  async function draw(schema) {
    const request = (latest += 1);
    const [whole, own] = await Promise.all([get(`${KV}/sites`, { key: prefix }), site && get(`${KV}/sites`, { key: prefix, site })]);
    const entries = (own ? own.values : whole.differences).filter(({ key }) => key.startsWith(prefix));
    if (request === latest) onOwnValues(describeOwnValues(whole));
    if (request !== latest || !hasChanged([site, whole.sites, entries, (own || whole).invalid])) return;
    const choose = ({ target }) => { site = target.value; draw(schema).catch(fail); };
    const rows = entries.map((one) => [h("code", {}, visible(one.key.slice(prefix.length))), valueOf(one, schema.settings), origin(one.section), own ? site : listing(one.sites)]);
    redrawn(element, card("Values by site",
      h("p", {}, h("label", {}, "Show ", h("select", { "aria-label": "Site", onchange: choose }, h("option", { value: "" }, "where the sites differ"),
        whole.sites.map((name) => h("option", { value: name, selected: name === site }, name)))), quiet(" The other lists show the base, which clients of the coordinator read.")),
      (own || whole).invalid.map(invalidSites), table("Values by site", ["Name", "Value", "Section", "Sites"], rows, null)));
  }
  function fail(problem) {
    site = "";
    hasChanged(null);
    onOwnValues(new Map());
    redrawn(element, problem && problem.code !== "not_allowed" && trouble(problem));
  }
  // `version` changes with the folder's keys.
  async function load(schema, version) {
    if (!schema?.has_sections && !(firstSite && schema?.is_owned)) return fail(null);
    if (loaded?.version === version && Date.now() < loaded.until) return;
    loaded = { version, until: Date.now() + RELOAD_MS };
    await draw(schema).catch(fail);
  }
  return { element, load };
}
