// Recognises terminal escape sequences: control sequences such as colours, window titles, and two-character escapes.

export const ESCAPE = /\x1b(?:\[([0-?]*)[ -/]*([@-~])|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[ -/]*[0-~])?/g;

export function withoutEscapes(text) {
  return text.includes("\x1b") ? text.replace(ESCAPE, "") : text;
}
