// The Keys page for an account that may read only some folders.

import { card, heading } from "./components.js";
import { h, show } from "./dom.js";
import { folderAddress, fullName, shortName } from "./key_store.js";
import { visible } from "./key_values.js";
import { keys } from "./keys.js";
import { KEY_ROOT, keyFolders, mayRead } from "./rights.js";
import { table } from "./table.js";

// Opens the requested folder if the account may read it, and otherwise its only folder, or else the list of its folders.
export function ownFolders(main, place) {
  const [wanted, folders] = [fullName(place.query.get("folder") ?? ""), keyFolders(place.who)];
  const isReadable = wanted.startsWith(KEY_ROOT) ? folders.some((folder) => wanted.startsWith(folder)) : mayRead(place.who, "kv", wanted);
  if (isReadable) return keys(main, place);
  if (folders.length === 1 && folders[0].startsWith(wanted)) return location.replace(folderAddress(folders[0]));
  show(main, heading("Keys", { about: "You have access to these folders only." }),
    card("", table("Your folders", ["Folder"], folders.map((folder) => [h("a", { href: folderAddress(folder) }, h("code", {}, visible(shortName(folder))))]))));
}
