// Lets lists grow, suggests names, and keeps a form's preview up to date.

import { localise, localiseEndDates } from "./times.js";

const PAUSE_MS = 150;

/**
 * Returns a function that runs a request once typing pauses, and cancels the previous one.
 * @returns {(request: (signal: AbortSignal) => Promise<void>) => void}
 */
function latestOnly() {
  let running = new AbortController();
  return (request) => {
    running.abort();
    running = new AbortController();
    const { signal } = running;
    // Forms work without suggestions and previews.
    setTimeout(() => request(signal).catch(() => {}), PAUSE_MS);
  };
}

const suggestLater = latestOnly();
const previewLater = latestOnly();

/** @param {Event} event */
function suggest({ target }) {
  if (!(target instanceof HTMLInputElement) || !target.list) return;
  const { list, value } = target;
  suggestLater(async (signal) => {
    const response = await fetch(`${list.dataset.url}&typed=${encodeURIComponent(value)}`, { signal });
    /** @type {string[]} */
    const names = await response.json();
    list.replaceChildren(...names.map((name) => new Option("", name)));
  });
}

/** @param {Event} event */
function grow({ target }) {
  if (!(target instanceof HTMLInputElement) || !target.value || !target.matches("[data-grows] > :last-child")) return;
  const box = /** @type {HTMLInputElement} */ (target.cloneNode());
  box.value = "";
  box.removeAttribute("id");
  target.after(box);
}

/** @param {HTMLFormElement} form */
function preview(form) {
  const url = form.dataset.preview;
  const shown = document.getElementById("preview");
  if (!url || !shown) return;
  shown.setAttribute("aria-busy", "true");
  previewLater(async (signal) => {
    const body = new URLSearchParams([...new FormData(form)].map(([key, text]) => [key, String(text)]));
    body.delete("once");
    const response = await fetch(url, { method: "POST", body, signal, redirect: "error" });
    if (!response.ok) return;
    shown.replaceChildren(...new DOMParser().parseFromString(await response.text(), "text/html").body.childNodes);
    localise(document);
    shown.removeAttribute("aria-busy");
  });
}

/**
 * Puts a chosen image into the checkbox after it, which carries it through the review as text.
 * @param {Event} event
 */
function readImage({ target }) {
  if (!(target instanceof HTMLInputElement) || !target.dataset.image) return;
  const file = target.files?.[0];
  const box = target.nextElementSibling?.querySelector("input");
  target.setCustomValidity(file && file.size > Number(target.dataset.image) ? "This image is too large. Choose a smaller one." : "");
  if (!file || !box || !target.reportValidity()) return;
  target.setCustomValidity("The image has not been read. Choose it again.");
  const reader = new FileReader();
  reader.onload = () => {
    target.setCustomValidity("");
    Object.assign(box, { value: reader.result, checked: true });
    box.parentElement?.removeAttribute("hidden");
    box.dispatchEvent(new Event("input", { bubbles: true }));
  };
  reader.readAsDataURL(file);
}

document.addEventListener("change", readImage);

const form = document.querySelector("form.fields, form:has(datalist[data-url])");
if (form instanceof HTMLFormElement) {
  localiseEndDates(form);
  form.addEventListener("focusin", suggest);
  form.addEventListener("input", suggest);
  form.addEventListener("input", grow);
  form.addEventListener("input", () => preview(form));
}
