// Reads a chosen file into the import form, shows progress, and offers invitation links as a file.

/** Form encoding enlarges it, and the broker accepts 8 MiB. */
const FILE_BYTES_MAX = 4 << 20;
const PROGRESS_INTERVAL_MS = 500;

/**
 * Decodes a file as spreadsheets save it.
 * @param {File} file
 */
async function read(file) {
  if (file.size > FILE_BYTES_MAX) throw new Error("The file is larger than 4 MiB: remove unused columns, or split it");
  const bytes = new Uint8Array(await file.arrayBuffer());
  if (bytes[0] === 0xff || bytes[1] === 0) return new TextDecoder("utf-16le").decode(bytes);
  if (bytes[0] === 0xfe || bytes[0] === 0) return new TextDecoder("utf-16be").decode(bytes);
  if (bytes.includes(0)) throw new Error("This is not a text file: save the spreadsheet as CSV");
  try {
    return new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return new TextDecoder("windows-1252").decode(bytes);
  }
}

/**
 * Shows the broker's progress until the form's response replaces the page.
 * @param {HTMLElement} place
 * @param {string} title
 */
async function follow(place, title) {
  const bar = Object.assign(document.createElement("progress"), { ariaLabel: title });
  const detail = new Text();
  place.replaceChildren(bar, ` ${title}`, detail);
  while (bar.isConnected) {
    await new Promise((resolve) => setTimeout(resolve, PROGRESS_INTERVAL_MS));
    // The form's response reports errors.
    const now = await fetch("/console/people/invite/progress").then((response) => response.json()).catch(() => null);
    const text = now?.total ? ` (${now.step}: ${now.done} of ${now.total})` : ` (${now?.step || "waiting for the broker"})`;
    if (detail.data !== text) detail.data = text;
    if (now?.total) bar.value = now.done / now.total;
    else bar.removeAttribute("value");
  }
}

const [chooser, hint, list, progress, download, links] = ["file", "h-file", "list", "progress", "download", "links"].map((id) =>
  document.getElementById(id),
);

if (chooser instanceof HTMLInputElement && list instanceof HTMLTextAreaElement && hint) {
  chooser.addEventListener("change", async () => {
    const file = chooser.files?.[0];
    if (!file) return;
    list.value = "";
    try {
      list.value = await read(file);
      hint.textContent = "File loaded. If accented letters look wrong, save it as CSV UTF-8";
    } catch (error) {
      hint.textContent = error instanceof Error ? error.message : String(error);
    }
    hint.classList.toggle("alarm", !list.value);
  });
}

progress?.closest("form")?.addEventListener("submit", (event) => {
  // A second request would replace the response that has the links.
  if (progress.hasChildNodes()) event.preventDefault();
  const text = event.submitter?.dataset.progress;
  if (text) follow(progress, text);
});
addEventListener("pageshow", () => progress?.replaceChildren());

if (download instanceof HTMLAnchorElement && links instanceof HTMLTextAreaElement) {
  download.href = URL.createObjectURL(new Blob([links.value], { type: "text/csv" }));
}
