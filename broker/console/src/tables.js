// Sorts and filters the tables of reports. Lists are arranged by the server.

/** Tables get a filter from this many rows on, unless their page has a search. */
const FILTER_ROWS_MIN = 4;
/** @type {Record<string, number>} */
const UNITS = { ms: 0.001, s: 1, min: 60, h: 3_600, days: 86_400, B: 1, KB: 1e3, MB: 1e6, GB: 1e9 };
const collator = new Intl.Collator(undefined, { numeric: true });

/**
 * What the visitor has chosen, by the headings of a table.
 * @type {Map<string, {column: number, sign: number, filter: string}>}
 */
const views = new Map();

/** @param {HTMLTableElement} table */
function viewOf(table) {
  const key = table.tHead?.textContent ?? "";
  const view = views.get(key) ?? { column: -1, sign: 1, filter: "" };
  views.set(key, view);
  return view;
}

/**
 * The value of a text such as `48 MB` or `12 min ago`; infinite for other texts.
 * @param {string} text
 */
function amount(text) {
  const [, number, unit] = text.match(/^([\d.]+) (\w+)/) ?? [];
  const value = Number(number) * UNITS[unit];
  return Number.isNaN(value) ? Infinity : value;
}

/** @param {HTMLTableElement} table */
function arrangeTable(table) {
  const { column, sign, filter } = viewOf(table);
  for (const heading of table.querySelectorAll("th")) {
    if (!heading.textContent) continue;
    if (!heading.querySelector("button")) {
      heading.replaceChildren(Object.assign(document.createElement("button"), { textContent: heading.textContent }));
    }
    if (heading.cellIndex === column) heading.setAttribute("aria-sort", sign > 0 ? "ascending" : "descending");
    else heading.removeAttribute("aria-sort");
  }
  const rows = [...table.tBodies[0].rows];
  if (!table.caption && (filter || rows.length >= FILTER_ROWS_MIN) && !table.ownerDocument.querySelector("form.find")) {
    const box = { type: "search", placeholder: "Filter", ariaLabel: "Filter rows" };
    table.createCaption().append(Object.assign(document.createElement("input"), box));
  }
  for (const row of rows) {
    row.hidden = ![...row.querySelectorAll("td:not(.free)")].some((cell) => cell.textContent?.toLowerCase().includes(filter));
  }
  if (column < 0) return;
  const text = (/** @type {HTMLTableRowElement} */ row) => row.cells[column]?.textContent?.trim() ?? "";
  rows.sort((a, b) => sign * (amount(text(a)) - amount(text(b)) || collator.compare(text(a), text(b))));
  table.tBodies[0].replaceChildren(...rows);
}

/**
 * Applies the visitor's choices to a page, or to its next version.
 * @param {ParentNode} page
 */
export function arrange(page) {
  for (const table of page.querySelectorAll("table")) {
    if (!table.closest(".rows")) arrangeTable(table);
  }
}

document.addEventListener("click", ({ target }) => {
  const heading = target instanceof HTMLButtonElement ? target.closest("th") : null;
  const table = heading?.closest("table");
  if (!heading || !table) return;
  const view = viewOf(table);
  view.sign = view.column === heading.cellIndex ? -view.sign : 1;
  view.column = heading.cellIndex;
  arrangeTable(table);
});

document.addEventListener("input", ({ target }) => {
  if (!(target instanceof HTMLInputElement)) return;
  const table = target.closest("caption")?.closest("table");
  if (!table) return;
  viewOf(table).filter = target.value.trim().toLowerCase();
  arrangeTable(table);
});
