// The dashboard's view of search results.

const RESULTS_IN_A_PAGE = 10;

/** @param {number} start */
async function search(start = 0) {
  const query = new URLSearchParams({ q: field("find", "q").value, start: String(start), rows: String(RESULTS_IN_A_PAGE) });
  const path = `/solr/${encodeURIComponent(field("find", "index").value)}/select?${query}`;
  const { response } = await getExactly(path, beginRequests()).catch((error) => {
    show("#results");
    throw error;
  });

  const text = (/** @type {unknown} */ value) => (typeof value === "string" ? value : JSON.stringify(value)).slice(0, 2000);
  const documents = response.docs.map((/** @type {object} */ found) => definitions(Object.entries(found).map(([name, value]) => [name, text(value)])));
  const end = start + documents.length;
  const page = (/** @type {string} */ label, /** @type {number} */ first) => button(label, "quiet", () => attempt("#search-error", () => search(first)));
  const pages = [...(start > 0 ? [page("Previous", start - RESULTS_IN_A_PAGE)] : []), ...(end < response.numFound ? [page("Next", end)] : [])];

  const summary = `${counted(response.numFound, "document")}${documents.length ? `, showing ${start + 1} to ${end}` : ""}`;
  replaceContent("#results", make("p", "faint", summary), ...documents, make("p", "inline", ...pages));
}

async function openSearch() {
  // A user with a grant on one index may not list them, and types its name.
  /** @type {{name: string}[]} */
  const indexes = await get("/search/index").catch(() => []);
  show("#indexes", ...indexes.map(({ name }) => new Option(name)));
  field("find", "index").value ||= indexes[0]?.name ?? "";
  if (field("find", "index").value) return search();
  show("#results", make("p", "faint", `Type the name of an index. To create one: ${PROGRAM} search index create NAME`));
}

onSubmit("find", "#search-error", () => search());
onOpen("search", "#search-error", openSearch);
