// Shows times in the viewer's time zone. Brokers write them in UTC, so that viewers can share what is rendered.

/** RFC 3339 in UTC, with optional seconds, unless it is a part of a name. */
const UTC_TIME = /(?<![\w./-])(\d{4}-\d\d-\d\dT\d\d:\d\d)(:\d\d(?:\.\d+)?)?Z(?![\w@/-])/g;
/** Text that is copied or submitted must stay as it is. */
const VERBATIM = "pre, code, textarea, option";
/** There is no room for a label at the very end of a chart. */
const TICK_PERCENT_MAX = 92;

const zoneNames = new Intl.DateTimeFormat(undefined, { timeZoneName: "short" });
const zone = zoneNames.resolvedOptions().timeZone ?? "UTC";

/**
 * Rewrites each time as `2026-01-31 09:00:00 CET`, which sorts as text and reads the same in every country.
 * @param {string} text
 */
function inZone(text) {
  return text.replace(UTC_TIME, (whole, minute, seconds) => {
    const at = new Date(`${minute}Z`);
    if (Number.isNaN(at.getTime())) return whole;
    const local = new Date(at.getTime() - at.getTimezoneOffset() * 60_000).toISOString();
    const name = zoneNames.formatToParts(at).find(({ type }) => type === "timeZoneName")?.value;
    return `${local.slice(0, 10)} ${local.slice(11, 16)}${seconds ?? ""} ${name}`;
  });
}

/**
 * Moves each tick of the time axes to where its label is the local time.
 * @param {Element} charts
 */
function placeTicks(charts) {
  const [fromMs, spanMs] = ["data-from-ms", "data-span-ms"].map((name) => Number(charts.getAttribute(name)));
  for (const tick of charts.querySelectorAll("[data-tick]")) {
    const percent = (100 * (Date.parse(tick.getAttribute("data-tick") ?? "") - fromMs)) / spanMs;
    tick.setAttribute("x", `${percent.toFixed(2)}%`);
    tick.classList.toggle("outside", percent < 0 || percent >= TICK_PERCENT_MAX);
  }
}

/**
 * Converts the times of a page, or of its next version, and tells its forms the time zone.
 * @param {Document} page
 */
export function localise(page) {
  const texts = page.createTreeWalker(page, NodeFilter.SHOW_TEXT);
  for (let node = texts.nextNode(); node; node = texts.nextNode()) {
    const local = inZone(node.nodeValue ?? "");
    if (local !== node.nodeValue && !node.parentElement?.closest(VERBATIM)) node.nodeValue = local;
  }
  for (const element of page.querySelectorAll("[title]")) {
    element.setAttribute("title", inZone(element.getAttribute("title") ?? ""));
  }
  for (const element of page.querySelectorAll("[data-zone]")) {
    if (element.matches("input")) element.setAttribute("value", zone);
    else element.textContent = zone;
  }
  page.querySelectorAll("[data-span-ms]").forEach(placeTicks);
}

/**
 * Lets the viewer read and enter a form's end dates in their own time zone, and sends them in UTC.
 * @param {HTMLFormElement} form
 */
export function localiseEndDates(form) {
  /** What the broker wrote, so that an untouched date keeps its seconds and its side of a clock change. */
  const written = new Map();
  for (const input of form.querySelectorAll("input")) {
    if (input.name !== "expires") continue;
    const isSingle = !input.closest("[data-grows]");
    const local = input.value.replace(UTC_TIME, (time) => inZone(time).slice(0, 16).replace(" ", isSingle ? "T" : " "));
    if (local !== input.value) written.set(local, input.value);
    // A picker would drop text that it cannot show.
    if (isSingle && (!local || written.has(local))) input.type = "datetime-local";
    input.value = local;
  }
  form.querySelector("#h-expires")?.append(`. Time zone: ${zone}`);
  /** @param {string} text */
  const inUtc = (text) => text.trim().replace(/(\d{4}-\d\d-\d\d)(?:[ T](\d\d:\d\d))?$/, (whole, day, time) => {
    const at = new Date(`${day}T${time ?? "24:00"}`);
    // Browsers read 30 February as a day in March.
    const exists = !Number.isNaN(at.getTime()) && new Date(day).toISOString().startsWith(day);
    return exists ? at.toISOString().replace(".000", "") : whole;
  });
  form.addEventListener("formdata", ({ formData }) => {
    const typed = formData.getAll("expires").map(String);
    formData.delete("expires");
    for (const text of typed) formData.append("expires", written.get(text) ?? inUtc(text));
  });
}

// A search has either a period or dates.
document.addEventListener("change", ({ target }) => {
  if (!(target instanceof HTMLInputElement || target instanceof HTMLSelectElement)) return;
  const period = target.form?.elements.namedItem("period");
  if (!(period instanceof HTMLSelectElement)) return;
  if (target.type === "date") period.value = "";
  if (target !== period || !period.value) return;
  for (const input of period.form?.querySelectorAll("input") ?? []) {
    if (input.type === "date") input.value = "";
  }
});
