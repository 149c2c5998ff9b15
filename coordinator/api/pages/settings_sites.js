// Shows where the sites of an owned folder differ from its base, and the values that one site runs.

import { banner, card, trouble } from "./components.js";
import { changeDetector, h, redrawn } from "./dom.js";
import { visible } from "./key_values.js";
import { table } from "./table.js";
import { badge, count, listing } from "./words.js";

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
export function describeOwnValues({ sites = [], differences = [] } = {}) {
  return new Map([...Map.groupBy(differences.filter(({ value, section }) => value !== null && section !== "staged"), ({ key }) => key)].map(([key, own]) => {
    const number = own.flatMap((one) => one.sites).length;
    return [key, number >= sites.length ? "Set by site" : `Set at ${number} of ${count(sites.length, "site")}`];
  }));
}

// Returns the rows of the table. A key that is pending at a site has a row of its own, with the value that the site runs.
function valueRows(prefix, settings, { site, whole, own, lagging }) {
  const cells = (one, value, sites) => ({ key: one.key, cells: [h("code", {}, visible(one.key.slice(prefix.length))), value, origin(one.section), sites] });
  const pending = lagging.flatMap(({ site: name, cause, keys = [] }) => keys.map((one) => ({ ...one, site: name, cause })));
  const pendingRows = [...Map.groupBy(pending, ({ wanted, running, cause }) => JSON.stringify([wanted.key, wanted.value, wanted.section, running && [running.value], cause])).values()].map((group) => {
    const [{ wanted, running, cause }] = group;
    return cells(wanted, [running ? valueOf(running, settings) : quiet("Not known"), h("small", { class: "values" }, "Pending: ", valueOf(wanted, settings))],
      [listing(group.map((one) => one.site)), " ", badge(cause === "rejected" ? "rejected" : "outdated", cause)]);
  });
  const otherRows = (own ? own.values : whole.differences).filter(({ key }) => key.startsWith(prefix)).flatMap((one) => {
    const sites = (own ? [site] : one.sites).filter((name) => !pending.some((other) => other.site === name && other.wanted.key === one.key));
    const unsure = sites.filter((name) => lagging.some((other) => other.site === name && !other.keys));
    return sites.length ? [cells(one, valueOf(one, settings), [listing(sites), unsure.length > 0 && h("small", { class: "values warn" }, `May be pending at ${listing(unsure)}`)])] : [];
  });
  return [...pendingRows, ...otherRows].sort((a, b) => (a.key > b.key) - (a.key < b.key)).map((row) => row.cells);
}

function unconfirmedSites(lagging) {
  return [...Map.groupBy(lagging.filter(({ keys }) => !keys), ({ cause }) => cause)].map(([cause, group]) =>
    banner("warn", `Other values may be in use at ${listing(group.map(({ site }) => site))} (${cause})`));
}

// The card appears only if the user may read the whole folder.
export function sitesCard(prefix, chooseSite) {
  const [element, hasChanged] = [h("div", {}), changeDetector()];
  function draw({ schema, sites, problems }) {
    const { site, whole, own, lagging } = sites ?? {};
    if (!hasChanged([site, whole?.sites, own?.values ?? whole?.differences, (own || whole)?.invalid, lagging, problems.sites?.detail])) return;
    if (!sites) return redrawn(element, problems.sites && problems.sites.code !== "not_allowed" && trouble(problems.sites));
    redrawn(element, card("Values by site",
      h("p", {}, h("label", {}, "Show ", h("select", { "aria-label": "Site", onchange: ({ target }) => chooseSite(target.value) }, h("option", { value: "" }, "where the sites differ"),
        whole.sites.map((name) => h("option", { value: name, selected: name === site }, name)))), quiet(" The other lists show the base, which clients of the coordinator read.")),
      (own || whole).invalid.map(invalidSites), unconfirmedSites(lagging), table("Values by site", ["Name", "Value", "Section", "Sites"], valueRows(prefix, schema?.settings ?? [], sites), null)));
  }
  return { element, draw };
}
