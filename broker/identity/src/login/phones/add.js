// Generates a phone's key in the browser, so that the broker sees only the public key.
import { generate } from './qr.js';

const QUIET_ZONE_MODULES = 4;

/** Returns both keys in base64, or null if the browser lacks X25519. The broker then generates them. */
async function generateKeys() {
  /** @param {ArrayBuffer} bytes */
  const base64 = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes)));
  try {
    const pair = /** @type {CryptoKeyPair} */ (await crypto.subtle.generateKey('X25519', true, ['deriveBits']));
    const { d } = await crypto.subtle.exportKey('jwk', pair.privateKey);
    if (!d) return null;
    const publicKey = base64(await crypto.subtle.exportKey('raw', pair.publicKey));
    return { publicKey, privateKey: `${d.replaceAll('-', '+').replaceAll('_', '/')}=` };
  } catch {
    return null;
  }
}

/** @param {string} text */
function qrSvg(text) {
  const code = generate(text);
  let path = '';
  for (let y = 0; y < code.size; y++) {
    for (let x = 0; x < code.size; x++) {
      if (code.get(x, y)) path += `M${x + QUIET_ZONE_MODULES} ${y + QUIET_ZONE_MODULES}h1v1h-1z`;
    }
  }
  const size = code.size + 2 * QUIET_ZONE_MODULES;
  return `<svg viewBox="0 0 ${size} ${size}" shape-rendering="crispEdges">
    <rect width="${size}" height="${size}" fill="#fff"/><path d="${path}"/></svg>`;
}

/**
 * Completes the configuration, if the page has one.
 * @param {Document} page
 * @param {string} privateKey
 */
function insertKey(page, privateKey) {
  const link = /** @type {HTMLAnchorElement | null} */ (page.querySelector('a[download]'));
  if (!link) return;
  const [mediaType, data] = link.href.split(',');
  const text = atob(data).replace(/^PrivateKey = .*$/m, `PrivateKey = ${privateKey}`);
  link.href = `${mediaType},${btoa(text)}`;
  const qr = page.getElementById('qr');
  if (qr) qr.innerHTML = qrSvg(text);
}

/**
 * Shows the response without navigating, so that the private key is never stored.
 * @param {HTMLFormElement} form
 */
async function submit(form) {
  const keys = await generateKeys();
  if (!keys) return form.submit();
  const body = new URLSearchParams({ public_key: keys.publicKey });
  for (const [name, value] of new FormData(form)) body.set(name, String(value));
  const response = await fetch(form.action, { method: 'POST', headers: { accept: 'text/html' }, body });
  const page = new DOMParser().parseFromString(await response.text(), 'text/html');
  const heading = /** @type {HTMLElement | null} */ (page.querySelector('main h1'));
  if (!heading) throw new Error(`HTTP ${response.status}`);
  insertKey(page, keys.privateKey);
  document.title = page.title;
  document.body.replaceWith(page.body);
  heading.tabIndex = -1;
  heading.focus();
}

document.addEventListener('submit', async (event) => {
  event.preventDefault();
  const form = /** @type {HTMLFormElement} */ (event.target);
  const button = /** @type {HTMLButtonElement} */ (form.querySelector('button'));
  button.disabled = true;
  try {
    await submit(form);
  } catch (error) {
    const problem = /** @type {HTMLElement} */ (document.querySelector('.problem'));
    problem.textContent = `The request failed (${error}). Check your connection and try again.`;
    problem.hidden = false;
    button.disabled = false;
  }
});
