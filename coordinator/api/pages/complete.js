// Suggests keys and values at the cursor, from the JSON Schema and from the names that the document defines.

const ENTRY = /^(\s*)((?:- +)*)(?:"([^"]*)"|'([^']*)'|([^\s#"'{}[\],:][^#{}[\],:]*?))\s*:(?=\s|$)\s*(.*)$/;
const WORD = /[\w.\-/]*$/;
const NAMES = { // for each path, the section whose keys are valid there; `*` is any key, and `$` the path's second key
  "structure": ["sites"], "structure.*": ["servers"], "structure.*.*": ["roles"], "roles.*.like": ["templates"],
  "templates.*.like": ["templates"], "sites.*.domains": ["domains"], "general.master_domain": ["domains"],
  "sites.*.like": ["site_templates"], "sites.*.roles.*.like": ["templates"], "site_templates.*.like": ["site_templates"],
  "site_templates.*.domains": ["domains"], "site_templates.*.roles.*.like": ["templates"],
  "site_templates.*.structure": ["site_templates.$.servers"], "site_templates.*.structure.*": ["site_templates.$.roles"],
};

// The open braces and brackets of one line, as steps of a path: {a: 1, b: [x becomes ["b", null]; `key` waits for its value.
function inline(text) {
  const open = [];
  let key = null;
  let word = "";
  for (const one of text) {
    if (one === "{" || one === "[") {
      open.push({ key, list: one === "[" });
      key = null;
      word = "";
    } else if (one === "}" || one === "]") {
      key = open.pop()?.key ?? null;
      word = "";
    } else if (one === ",") {
      key = null;
      word = "";
    } else if (one === ":" && open.length && !open.at(-1).list) {
      key = word.trim().replace(/^["']|["']$/g, "");
      word = "";
    } else word += one;
  }
  return { open, key, word };
}

// An entry of a line in block style: its depth, its key, and the value behind it, which `inline` reads where it has braces.
function entry(line) {
  const parts = line.match(ENTRY);
  return parts && { depth: parts[1].length + parts[2].length, key: parts[3] ?? parts[4] ?? parts[5], value: parts[6] };
}

// The entries right below a path, between two lines. What is deeper is passed over unread, so that long texts take little.
export function below(lines, path, first = 0, last = lines.length) {
  const found = [];
  let deeper = null;
  for (let at = first; at < last; at += 1) {
    if (deeper !== null && lines[at].startsWith(deeper)) continue;
    const one = entry(lines[at]);
    if (!one) continue;
    deeper = " ".repeat(one.depth + 1);
    found.push({ ...one, at });
  }
  if (!path.length) return found;
  return found.flatMap((one, at) => (one.key === path[0] ? below(lines, path.slice(1), one.at + 1, found[at + 1]?.at ?? last) : []));
}

// Where the cursor is: the path around it, the word before it, and whether that word is a key.
export function cursor(lines, [at, column]) {
  const line = lines[at].slice(0, column);
  if (/(^|\s)#/.test(line)) return null;
  const word = line.match(WORD)[0];
  const own = entry(line);
  let depth = line.match(/^\s*(?:- +)*/)[0].length;
  const path = [];
  for (let above = at - 1; above >= 0 && depth > 0; above -= 1) {
    if (lines[above].startsWith(" ".repeat(depth))) continue;
    const one = entry(lines[above]);
    if (!one || one.depth >= depth) continue;
    path.unshift(one.key);
    depth = one.depth;
  }
  if (!own) return { path, word, key: !/^\s*- /.test(line) && line.trim() === word };
  path.push(own.key);
  const { open, key, word: last } = inline(own.value);
  for (const one of open) if (one.key !== null) path.push(one.key);
  if (key !== null) path.push(key);
  return { path, word, key: open.length > 0 && !open.at(-1).list && key === null && last.trim() === word };
}

const fits = (pattern, path) => {
  const steps = pattern.split(".");
  return steps.length === path.length && steps.every((step, at) => step === "*" || step === path[at]);
};

class Shape {
  constructor(schema, lines) {
    Object.assign(this, { schema, lines });
  }

  entry(path) {
    return below(this.lines, path.slice(0, -1)).find((one) => one.key === path.at(-1));
  }

  value(path) { // of an entry in block style, or within the braces of the entry above it
    const own = this.entry(path);
    if (own) return own.value.replace(/\s+#.*$/, "").replace(/^["']|["']$/g, "");
    const above = path.length > 1 && this.entry(path.slice(0, -1));
    return above ? above.value.match(new RegExp(`[{,]\\s*${path.at(-1)}:\\s*["']?([\\w.-]+)`))?.[1] ?? "" : "";
  }

  names(section, path) {
    return below(this.lines, section.split(".").map((key) => (key === "$" ? path[1] : key))).map((one) => one.key);
  }

  type(path, tries = 5) { // of a role or template, perhaps by what it is like
    const like = this.value([...path, "like"]);
    return this.value([...path, "type"]) || (like && tries ? this.type(["templates", like], tries - 1) : "");
  }

  plain(schema) { // without references, and without "or null"
    let found = schema;
    for (let turn = 0; found && turn < 8; turn += 1) {
      if (found.$ref) found = this.schema.$defs[found.$ref.split("/").at(-1)];
      else if (found.anyOf) found = found.anyOf.find((one) => one.type !== "null" && (one.$ref || one.properties || one.enum || one.additionalProperties)) ?? found.anyOf[0];
      else break;
    }
    return found;
  }

  at(path) {
    let found = this.plain((this.value(["schema"]) === this.schema.if?.properties.schema.const && this.schema.then) || this.schema);
    path.forEach((key, at) => {
      const kind = found?.allOf && key === "params" ? this.type(path.slice(0, at)) : "";
      const own = kind && found.allOf.find((one) => one.if?.properties?.type?.const === kind)?.then.properties.params;
      const below = own || found?.properties?.[key] || found?.additionalProperties;
      found = this.plain(typeof below === "object" ? below : undefined);
    });
    return found;
  }
}

// Returns the suggestions as [{ text, about }], the best first; `text` replaces the word before the cursor.
export function complete(schema, lines, position) {
  const place = cursor(lines, position);
  if (!place) return { word: "", options: [] };
  const shape = new Shape(schema, lines);
  const found = shape.at(place.path);
  const options = [];
  const pattern = Object.keys(NAMES).find((one) => fits(one, place.path));
  if (pattern) for (const section of NAMES[pattern]) for (const name of shape.names(section, place.path)) options.push({ text: name, about: "" });
  if (place.key) {
    const known = Object.entries(found?.properties ?? {});
    const there = new Set(known.length ? below(lines, place.path).map((one) => one.key) : []);
    for (const [name, one] of known) {
      if (!there.has(name) || name === place.word) options.push({ text: name, about: one.description ?? shape.plain(one)?.description ?? "" });
    }
    for (const one of options) one.text += ": ";
  } else {
    const types = place.path.at(-1) === "type" && shape.at(place.path.slice(0, -1))?.allOf?.map((one) => one.if?.properties?.type?.const);
    const values = types || found?.enum || (found?.const !== undefined ? [found.const] : found?.type === "boolean" ? [true, false] : []);
    for (const one of values) if (one !== undefined && one !== null) options.push({ text: String(one), about: "" });
  }
  const word = place.word.toLowerCase();
  const rank = (one) => (one.text.toLowerCase().startsWith(word) ? 0 : 1);
  return {
    word: place.word,
    options: options.filter((one) => one.text.toLowerCase().includes(word) && one.text.trim().replace(/:$/, "") !== place.word)
      .sort((a, b) => rank(a) - rank(b)).slice(0, 12),
  };
}
