// Servers never see the fragment of a URL, and it would get lost at the identity provider.
const link = /** @type {HTMLAnchorElement} */ (document.querySelector("a"));
const fragment = encodeURIComponent(location.hash);
location.replace(link.href + (fragment.length <= Number(link.dataset.room) ? fragment : ""));
