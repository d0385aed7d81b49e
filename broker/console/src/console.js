// Keeps a page up to date while it is open, and copies commands.

import "./forms.js";
import { arrange } from "./tables.js";
import { localise } from "./times.js";

/** The whole page, or a part of the page whose address it has in `data-live`. */
const page = document.querySelector("[data-live]");
const elsewhere = page?.getAttribute("data-live");

/**
 * Makes an element look like a newer version of itself. Parts that are the same, or in which somebody is typing, stay.
 * @param {Element} old
 * @param {Element} now
 */
function merge(old, now) {
  if (old.isEqualNode(now) || (old.matches("form, details") && old.contains(document.activeElement))) return;
  for (const { name } of [...old.attributes]) {
    if (!now.hasAttribute(name) && name !== "open") old.removeAttribute(name);
  }
  for (const { name, value } of now.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  // Rows have IDs, so that they can be told apart when others come and go.
  const ids = new Set([...now.children].map((child) => child.id));
  for (const child of [...old.children]) {
    if (child.id && !ids.has(child.id)) child.remove();
  }
  const known = new Map([...old.children].map((child) => [child.id, child]));
  let at = old.firstChild;
  for (const next of [...now.childNodes]) {
    const id = next instanceof Element ? next.id : "";
    const same = id ? known.get(id) : at instanceof Element && at.id ? null : at;
    if (!same || same.nodeName !== next.nodeName) {
      old.insertBefore(next, at);
      continue;
    }
    if (same !== at) old.insertBefore(same, at);
    if (same instanceof Element && next instanceof Element) merge(same, next);
    else if (same.nodeValue !== next.nodeValue) same.nodeValue = next.nodeValue;
    at = same.nextSibling;
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

localise(document);
arrange(document);

if (page) {
  /** @type {EventSource | undefined} */
  let source;
  const follow = () => {
    source?.close();
    // Nobody looks at a hidden page.
    if (document.hidden) return;
    source = new EventSource(`/console/live?page=${encodeURIComponent(elsewhere || location.pathname + location.search)}`);
    source.addEventListener("page", ({ data }) => {
      const next = new DOMParser().parseFromString(data, "text/html");
      localise(next);
      arrange(next);
      const now = next.getElementById(page.id);
      if (now) merge(page, now);
      page.removeAttribute("data-stale");
      if (!elsewhere) document.title = next.title;
    });
    const stale = () => page.setAttribute("data-stale", "");
    source.addEventListener("stale", stale);
    source.addEventListener("error", () => {
      stale();
      // Browsers try again by themselves unless the broker has refused.
      if (source?.readyState === EventSource.CLOSED) setTimeout(follow, 10_000);
    });
    // The visitor is signed out, for example. A page with a new secret cannot be loaded again.
    source.addEventListener("over", () => (elsewhere ? stale() : location.reload()));
  };
  document.addEventListener("visibilitychange", follow);
  follow();
}

document.addEventListener("click", async ({ target }) => {
  const button = target instanceof Element ? target.closest("button[data-copy]") : null;
  const code = button?.parentElement?.querySelector("code, pre");
  if (!button || !code) return;
  await navigator.clipboard.writeText(code.textContent ?? "");
  button.textContent = "Copied";
  setTimeout(() => (button.textContent = "Copy"), 2_000);
});

document.addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
  const search = document.getElementById("search");
  if (event.key !== "/" || isTyping || !search) return;
  event.preventDefault();
  // On a phone it is in the closed menu.
  if (!search.checkVisibility()) document.getElementById("sections")?.showPopover();
  search.focus();
});

document.addEventListener("change", ({ target }) => {
  if (!(target instanceof HTMLInputElement) || !target.matches("[data-all]")) return;
  for (const box of target.closest("table")?.querySelectorAll("input") ?? []) {
    if (box.type === "checkbox") box.checked = target.checked;
  }
});

// A menu of actions closes on Escape, and on a click elsewhere.
document.addEventListener("keydown", ({ key }) => {
  const menu = document.querySelector("details.actions[open]");
  if (key !== "Escape" || !menu) return;
  menu.removeAttribute("open");
  menu.querySelector("summary")?.focus();
});

document.addEventListener("click", ({ target }) => {
  const menu = document.querySelector("details.actions[open]");
  if (target instanceof Node && !menu?.contains(target)) menu?.removeAttribute("open");
});
