// Compares texts line by line, with the algorithm of Myers.

const MOST_EDITS = 2000; // the cost grows with the square of this number

// Each line keeps its own line ending.
export const splitLines = (text) => text.match(/[^\r\n]*(?:\r\n|\r|\n)|[^\r\n]+/g) ?? [];

// Returns the pairs of indexes of the lines that both lists have in common, or nothing if they differ too much.
function commonLines(before, after) {
  const rounds = []; // for each number of edits, how far each diagonal has got in `before`
  const comesFromAbove = (edits, diagonal) => diagonal === -edits || (diagonal !== edits && reach(edits - 1, diagonal - 1) < reach(edits - 1, diagonal + 1));
  const reach = (edits, diagonal) => (edits < 0 ? 0 : rounds[edits][diagonal + edits]);
  const start = (edits, diagonal) => (comesFromAbove(edits, diagonal) ? reach(edits - 1, diagonal + 1) : reach(edits - 1, diagonal - 1) + 1);
  const traceBack = (lastEdit, lastDiagonal) => {
    const pairs = [];
    for (let [edits, diagonal] = [lastEdit, lastDiagonal]; edits >= 0; edits -= 1) {
      for (let x = reach(edits, diagonal) - 1; x >= start(edits, diagonal); x -= 1) pairs.push([x, x - diagonal]);
      diagonal += comesFromAbove(edits, diagonal) ? 1 : -1;
    }
    return pairs.reverse();
  };
  for (let edits = 0; edits <= MOST_EDITS; edits += 1) {
    rounds.push(new Int32Array(2 * edits + 1));
    for (let diagonal = -edits; diagonal <= edits; diagonal += 2) {
      let x = start(edits, diagonal);
      while (x < before.length && x - diagonal < after.length && before[x] === after[x - diagonal]) x += 1;
      rounds[edits][diagonal + edits] = x;
      if (x >= before.length && x - diagonal >= after.length) return traceBack(edits, diagonal);
    }
  }
  return [];
}

// Returns the changes between two lists of lines. Each replaces before[from..to) with after[newFrom..newTo).
export function changedLines(before, after) {
  const changes = [];
  let [from, newFrom] = [0, 0];
  for (const [to, newTo] of [...commonLines(before, after), [before.length, after.length]]) {
    if (to > from || newTo > newFrom) changes.push({ from, to, newFrom, newTo });
    [from, newFrom] = [to + 1, newTo + 1];
  }
  return changes;
}

// A text area turns every line ending into LF. This gives the lines of `edited` the endings that they had in
// `original`. A new line ends like the line that it replaces, or else like the line before it.
export function withLineEndingsOf(original, edited) {
  const [before, after] = [splitLines(original), splitLines(edited)];
  const endings = before.map((line) => line.match(/\r\n$|[\r\n]$/)?.[0]);
  const bare = (lines) => lines.map((line) => line.replace(/\r\n$|[\r\n]$/, ""));
  const replacements = new Map(changedLines(bare(before), bare(after)).map((change) => [change.newFrom, change]));
  let [next, change, ending, written] = [0, null, endings[0] ?? "\n", ""];
  return after.map((line, index) => {
    change = replacements.get(index) ?? change;
    if (index === change?.newTo) next = change.to;
    if (!change || index >= change.newTo || next < change.to) ending = endings[next++] ?? ending;
    written = line === "\n" && written.endsWith("\r") && ending === "\n" ? "\r" : line.replace(/\n$/, ending); // CR and LF would merge
    return written;
  }).join("");
}
