// Displays a line of program output with its terminal colours. Other escape sequences and control characters are dropped.

import { h } from "./dom.js";
import { ESCAPE } from "./escapes.js";

const COLOURS = ["quiet", "bad", "good", "warn", "busy", "magenta", "cyan", ""];
const CONTROL = /[\x00-\x08\x0b-\x1f\x7f]/g;

function restyled(style, parameters) {
  let { colour, bold } = style;
  const codes = parameters.split(";").map((code) => Number.parseInt(code || "0", 10));
  for (let index = 0; index < codes.length; index += 1) {
    const code = codes[index];
    if (code === 0) [colour, bold] = ["", false];
    else if (code === 1 || code === 22) bold = code === 1;
    else if (code === 39) colour = "";
    else if ((code >= 30 && code <= 37) || (code >= 90 && code <= 97)) colour = COLOURS[code % 10];
    else if (code === 38 || code === 48) { // of the 256 and the RGB colours, only the 16 basic ones have a readable equivalent
      const indexed = codes[index + 1] === 5;
      if (code === 38) colour = indexed && codes[index + 2] < 16 ? COLOURS[codes[index + 2] % 8] : "";
      index += indexed ? 2 : 4;
    }
  }
  return { colour, bold };
}

export function coloured(text) {
  const parts = [];
  let style = { colour: "", bold: false };
  let position = 0;
  const add = (end) => {
    const part = text.slice(position, end).replace(CONTROL, "");
    const classes = `${style.colour} ${style.bold ? "bold" : ""}`.trim();
    if (part) parts.push(classes ? h("span", { class: classes }, part) : part);
  };
  for (const match of text.matchAll(ESCAPE)) {
    add(match.index);
    position = match.index + match[0].length;
    if (match[2] === "m") style = restyled(style, match[1]);
  }
  add(text.length);
  return parts;
}
