// Draws every server as one mark on a canvas, with a block for each site.

import { h } from "./dom.js";
import { withoutEscapes } from "./escapes.js";
import { stateOf } from "./fleet.js";
import { look } from "./words.js";

const GAP = 2;
const TITLE = 16;
const APART = 14; // between two sites
const NARROW = 76; // of a site with few servers, for its name

export function mark(context, tone, x, y, size) {
  const middle = size / 2;
  context.beginPath();
  if (tone === "bad") {
    context.moveTo(x + middle, y);
    context.lineTo(x + size, y + size);
    context.lineTo(x, y + size);
    context.closePath();
  } else if (tone === "warn") {
    context.moveTo(x + middle, y);
    context.lineTo(x + size, y + middle);
    context.lineTo(x + middle, y + size);
    context.lineTo(x, y + middle);
    context.closePath();
  } else context.arc(x + middle, y + middle, middle - 0.75, 0, 7);
  if (tone !== "quiet" && tone !== "busy") return context.fill();
  context.stroke();
  if (tone === "quiet") return;
  context.beginPath(); // in progress: a half-filled circle
  context.arc(x + middle, y + middle, middle - 0.75, Math.PI / 2, Math.PI * 1.5);
  context.fill();
}

// A canvas of that size, sharp on every screen, with the colours of the page.
export function sheet(canvas, width, height) {
  const scale = devicePixelRatio || 1;
  canvas.width = width * scale;
  canvas.height = height * scale;
  canvas.style.width = `${width}px`;
  canvas.style.height = `${height}px`;
  const context = canvas.getContext("2d");
  context.scale(scale, scale);
  const style = getComputedStyle(canvas.parentElement);
  return { context, colour: (name) => style.getPropertyValue(`--${name}`), family: style.fontFamily };
}

export function shortened(context, text, width) {
  if (context.measureText(text).width <= width) return text;
  let [fits, size] = [0, text.length];
  while (size - fits > 1) {
    const middle = (fits + size) >> 1;
    if (context.measureText(`${text.slice(0, middle)}…`).width <= width) fits = middle;
    else size = middle;
  }
  return `${text.slice(0, fits)}…`;
}

// Redraws when the colour scheme changes.
export function coloured(draw) {
  const scheme = matchMedia("(prefers-color-scheme: dark)");
  scheme.addEventListener("change", draw);
  return () => scheme.removeEventListener("change", draw);
}

// The marks of each tone are drawn once and stamped from then on.
function stamps(size, colour) {
  const made = new Map();
  const scale = devicePixelRatio || 1;
  return (tone) => {
    if (!made.has(tone)) {
      const one = document.createElement("canvas");
      one.width = one.height = Math.ceil((size + 2) * scale);
      const context = one.getContext("2d");
      context.scale(scale, scale);
      context.fillStyle = context.strokeStyle = colour(tone === "quiet" ? tone : `${tone}-fill`);
      mark(context, tone, 1, 1, size);
      made.set(tone, one);
    }
    return made.get(tone);
  };
}

// A block for each site, from left to right; the place of each server, and the names above the blocks.
function placed(servers, width, step) {
  const cells = new Map();
  const titles = [];
  let [x, y, deep] = [0, 0, 0];
  for (const [site, members] of Map.groupBy(servers, (one) => one.site || "unassigned")) {
    const most = Math.max(1, Math.floor(width / step));
    const columns = Math.min(most, Math.max(Math.ceil(NARROW / step), Math.ceil(Math.sqrt(members.length * 1.5))));
    if (x > 0 && x + columns * step > width) [x, y, deep] = [0, y + deep, 0];
    titles.push([site, x, y + TITLE - 4, columns * step]);
    members.forEach((one, at) => cells.set(one, [x + (at % columns) * step, y + TITLE + Math.floor(at / columns) * step]));
    deep = Math.max(deep, TITLE + Math.ceil(members.length / columns) * step + 8);
    x += columns * step + APART;
  }
  return { cells, titles, height: y + deep };
}

export function fleetMap(open) {
  const canvas = h("canvas", { role: "img", "aria-label": "Map of the servers that are listed below" });
  const legend = h("p", { class: "legend", "aria-hidden": "true" }, ["converged", "applying", "stale", "offline", "failed"].map((state) => h("span", { class: look(state).tone }, `${look(state).shape} ${state}`)));
  const element = h("figure", { class: "map", tabindex: 0 }, canvas);
  let last = [];
  let cells = new Map();
  let size = 14;
  let stamp = null;
  let drawn = 0;

  const put = (context, one) => {
    const [x, y] = cells.get(one);
    context.drawImage(stamp(look(stateOf(one)).tone), x - 1, y - 1, size + 2, size + 2);
  };
  // Servers that have changed since the last drawing; the others stay as they are.
  const again = (some) => {
    const context = canvas.getContext("2d");
    for (const one of some) {
      if (!cells.has(one)) continue;
      const [x, y] = cells.get(one);
      context.clearRect(x - 1, y - 1, size + 2, size + 2);
      put(context, one);
    }
  };
  const draw = (servers = last) => {
    last = servers;
    size = servers.length > 3000 ? 6 : servers.length > 400 ? 9 : 14;
    drawn = element.clientWidth || 600;
    const { cells: places, titles, height } = placed(servers, drawn, size + GAP);
    cells = places;
    const { context, colour, family } = sheet(canvas, drawn, height);
    stamp = stamps(size, colour);
    context.font = `12px ${family}`;
    context.fillStyle = colour("text");
    for (const [site, x, y, width] of titles) context.fillText(shortened(context, site, width), x, y);
    for (const one of servers) put(context, one);
  };

  const under = (event) => last.find((one) => {
    const [x, y] = cells.get(one) ?? [-99, 0];
    return event.offsetX >= x && event.offsetX <= x + size && event.offsetY >= y && event.offsetY <= y + size;
  });
  canvas.addEventListener("click", (event) => { const one = under(event); if (one) open(one.server); });
  canvas.addEventListener("mousemove", (event) => {
    const one = under(event);
    canvas.title = one ? `${one.server} (${one.site || "unassigned"}): ${stateOf(one)}${one.reason ? `, ${withoutEscapes(one.reason)}` : ""}` : "";
    canvas.style.cursor = one ? "pointer" : "";
  });
  const resized = new ResizeObserver(() => element.clientWidth !== drawn && draw());
  resized.observe(element);
  const stop = coloured(() => draw());
  return { element: [element, legend], draw, again, close: () => { resized.disconnect(); stop(); } };
}
