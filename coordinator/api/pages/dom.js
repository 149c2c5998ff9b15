// Builds elements and handles their events. Text always becomes a text node, so nothing that a user wrote turns into markup.

import { withoutEscapes } from "./escapes.js";

// Programs write terminal escape sequences into their output, and from there they reach states and reasons.
const nodes = (children) => children.flat(Infinity).filter((child) => child !== null && child !== undefined && child !== false)
  .map((child) => (typeof child === "string" ? withoutEscapes(child) : child));

export function h(name, properties = {}, ...children) {
  const element = document.createElement(name);
  for (const [key, value] of Object.entries(properties ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (key.startsWith("on")) element.addEventListener(key.slice(2), value);
    else if (key === "value" || key === "checked" || key === "disabled") element[key] = value;
    else element.setAttribute(key, value === true ? "" : String(value));
  }
  element.append(...nodes(children));
  return element;
}

export function show(container, ...children) {
  container.replaceChildren(...nodes(children));
}

// Like `show`, but keeps the keyboard focus on the equivalent element. If nothing has changed, the old elements stay,
// so that a periodic refresh does not clear a text selection. Handlers must therefore not capture undisplayed data.
export function refresh(container, ...children) {
  const fresh = nodes(children);
  if (fresh.length === container.childNodes.length && fresh.every((node, index) => container.childNodes[index].isEqualNode(node instanceof Node ? node : null))) return;
  redrawn(container, fresh);
}

// Like `show`, but keeps the keyboard focus on the equivalent element, or else on the list that contained it.
export function redrawn(container, ...children) {
  const focused = container.contains(document.activeElement) ? document.activeElement : null;
  const attribute = ["id", "href", "aria-label"].find((name) => focused?.getAttribute(name));
  show(container, ...children);
  if (!attribute) return;
  const same = container.querySelector(`[${attribute}="${CSS.escape(focused.getAttribute(attribute))}"]`);
  (same ?? container.querySelector("[tabindex]"))?.focus({ preventScroll: true });
}

// Returns a function that says whether its argument differs from that of the previous call. A list with inputs is
// redrawn only then, so that a periodic reload does not discard what the user has typed or opened.
export function changeDetector() {
  let last = "";
  return (data) => last !== (last = JSON.stringify(data));
}

// Disables buttons during a request. The returned function enables the given buttons and restores the focus.
export function busy(...buttons) {
  const focused = buttons.find((button) => button === document.activeElement);
  for (const button of buttons) button.disabled = true;
  return (...enabled) => {
    for (const button of enabled) button.disabled = false;
    const next = focused?.disabled ? enabled[0] : focused;
    if (document.activeElement === document.body) next?.focus({ preventScroll: true });
  };
}

// Returns a function that runs `draw` at most once per frame. Its `cancel` drops a pending call.
export function perFrame(draw) {
  let frame = 0;
  const request = () => { frame ||= requestAnimationFrame(() => { frame = 0; draw(); }); };
  return Object.assign(request, { cancel: () => cancelAnimationFrame(frame) });
}

// Calls `load` repeatedly while the tab is visible, never twice at the same time. Returns the function that stops it.
export function poll(load, intervalMs) {
  let timer = 0;
  const next = () => {
    timer = setTimeout(async () => {
      if (!document.hidden) await load();
      if (timer) next();
    }, intervalMs());
  };
  next();
  return () => { clearTimeout(timer); timer = 0; };
}

export function download(name, text, type = "text/plain") {
  const url = URL.createObjectURL(new Blob([text], { type }));
  h("a", { href: url, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(url), 60_000);
}

// Returns a function that opens the rollout page, unless the user has navigated away in the meantime. It compares the
// address, because the `hashchange` event arrives only after the address has changed.
export function toRollout(element) {
  const here = location.hash;
  return () => { if (element.isConnected && location.hash === here) location.hash = "#/rollout"; };
}

// Records a page's filters in the address, so that the view can be bookmarked and survives a reload.
export function keepInAddress(filters) {
  const query = new URLSearchParams(Object.entries(filters).filter(([, value]) => value)).toString();
  window.history.replaceState(null, "", `${location.hash.split("?")[0]}${query && `?${query}`}`);
}
