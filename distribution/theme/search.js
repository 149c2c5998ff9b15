// Adapts MkDocs' search, whose script has just defined `searchWorker` and `displayResults`.

// lunr reads "-", ":" and "+" as operators, but readers type them as part of an option or a key.
const send = searchWorker.postMessage.bind(searchWorker);
searchWorker.postMessage = ({ query }) => {
  const words = query.replace(/\W+/g, " ").trim();
  if (words) send({ query: words });
};

// Sections that contain the query exactly as it was typed come first, and show the text around it.
const display = displayResults;
displayResults = (results) => {
  const typed = document.getElementById("mkdocs-search-query").value.trim().toLowerCase();
  const ranked = results.map((result) => {
    const text = result.text.toLowerCase();
    const start = Math.max(0, text.indexOf(typed) - 60);
    const rank = result.title.toLowerCase().includes(typed) ? 2 : Number(text.includes(typed));
    return { ...result, rank, summary: (start ? "…" : "") + result.text.slice(start, start + 200) };
  });
  const sections = ranked.filter((result) => result.location.includes("#"));
  display(sections.sort((first, second) => second.rank - first.rank));
};
