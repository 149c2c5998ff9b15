// Presents names that contain slashes as folders.

import { heading } from "./components.js";
import { h } from "./dom.js";
import { count } from "./words.js";

const address = (page, folder) => `#/${page}${folder && `?folder=${encodeURIComponent(folder)}`}`;

// The heading of a folder or of an entry, with breadcrumbs to the folders above it.
export function folderHeading(title, page, path, options = {}) {
  const parts = path.match(/[^/]*\/|[^/]+$/g) ?? [];
  const trail = parts.map((_, index) => [index ? parts[index - 1].slice(0, -1) : title, address(page, parts.slice(0, index).join(""))]).filter(([text]) => text);
  const last = parts.at(-1)?.replace(/(.)\/$/, "$1") ?? title;
  return heading(path && !path.endsWith("/") ? path : last, { trail, crumb: last, ...options });
}

// Returns a row for each subfolder, followed by `row(entry, name within the folder)` for each entry directly in the folder.
export function folderRows(page, folder, entries, row) {
  const inside = entries.filter(({ name }) => name.startsWith(folder));
  const groups = Map.groupBy(inside, ({ name }) => name.slice(folder.length, name.indexOf("/", folder.length) + 1));
  return [
    ...[...groups].filter(([name]) => name).map(([name, members]) => [h("a", { href: address(page, folder + name) }, name), h("span", { class: "quiet" }, `Folder with ${count(members.length, "item")}`)]),
    ...(groups.get("") ?? []).map((entry) => row(entry, entry.name.slice(folder.length))),
  ];
}
