// Decodes uploaded files in the same encodings that the command line accepts.

const LIMIT = 32 * 1024 * 1024; // of a document
const MARKS = [ // the longer first: UTF-32 begins like UTF-16
  [[0xff, 0xfe, 0, 0], "utf-32le"], [[0, 0, 0xfe, 0xff], "utf-32be"], [[0xef, 0xbb, 0xbf], "utf-8"], [[0xff, 0xfe], "utf-16le"], [[0xfe, 0xff], "utf-16be"],
];

function encoding(bytes) {
  const mark = MARKS.find(([start]) => start.every((byte, at) => bytes[at] === byte));
  if (mark) return [mark[0].length, mark[1]];
  if (bytes.length >= 2 && bytes.length % 2 === 0) { // JSON and YAML begin with an ASCII character
    if (bytes[0] && !bytes[1] && !bytes[3]) return [0, "utf-16le"];
    if (!bytes[0] && bytes[1] && !bytes[2]) return [0, "utf-16be"];
  }
  return [0, "utf-8"];
}

function wide(bytes, little) { // no browser decodes UTF-32
  const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  const parts = [];
  for (let at = 0; at < bytes.length; at += 4) parts.push(String.fromCodePoint(view.getUint32(at, little)));
  return parts.join("");
}

function decode(bytes, name, whole) {
  if (name.startsWith("utf-32")) return wide(bytes, name.endsWith("le"));
  return new TextDecoder(name, { fatal: true, ignoreBOM: true }).decode(bytes, { stream: !whole });
}

const lined = (text) => text.replace(/\r\n?/g, "\n");

// Returns the text before the first invalid byte. It bisects, because a decoder does not report the position.
function before(bytes, name) {
  let [good, bad] = [0, bytes.length];
  while (bad - good > 1) {
    const middle = (good + bad) >> 1;
    try {
      decode(bytes.subarray(0, middle), name, false);
      good = middle;
    } catch {
      bad = middle;
    }
  }
  return decode(bytes.subarray(0, good), name, false);
}

function wrong(file, wanted, text) {
  const lines = lined(text).split("\n");
  return { detail: `${file} is not ${wanted} (line ${lines.length}, column ${lines.at(-1).length + 1})`, hint: "Save the file as UTF-8." };
}

export function decoded(file, all) {
  const [size, name] = encoding(all);
  const bytes = all.subarray(size);
  let text;
  try {
    text = decode(bytes, name, true);
  } catch {
    throw wrong(file, name.slice(0, 6).replace(/-$/, "").toUpperCase(), name.startsWith("utf-32") ? "" : before(bytes, name));
  }
  if (text.includes("\0")) throw wrong(file, "text", text.slice(0, text.indexOf("\0")));
  return lined(text);
}

// Reads the chosen files as { name, text }. Throws a problem if they are too large or are not text.
export async function chosen(files) {
  const size = [...files].reduce((sum, file) => sum + file.size, 0);
  if (size > LIMIT) throw { detail: `The files are too large: ${Math.ceil(size / 1024 / 1024)} MiB (limit 32 MiB)`, hint: "Choose only the files of one document." };
  return Promise.all([...files].map(async (file) => {
    const bytes = await file.arrayBuffer().catch(() => { throw { detail: `${file.name} cannot be read`, hint: "Check that it is a file and not a folder, and choose it again." }; });
    return { name: file.name, text: decoded(file.name, new Uint8Array(bytes)) };
  }));
}
