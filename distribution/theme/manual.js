// MkDocs' search script reads this variable. The web role's content security policy forbids inline scripts.
var base_url = document.documentElement.dataset.base;

document.getElementById("mkdocs-search-results").addEventListener("click", (event) => {
  if (event.target.closest("a")) document.getElementById("mkdocs-search-query").value = "";
});
