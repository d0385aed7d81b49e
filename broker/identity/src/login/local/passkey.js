// Makes a passkey, or signs with one, and sends the result with the page's form. Passwords work without this script.
(() => {
  const form = /** @type {HTMLFormElement} */ (document.querySelector('form[data-passkey]'));
  const problem = /** @type {HTMLElement} */ (document.querySelector('.problem[role=alert]'));
  const offerPassword = () => document.querySelector('details')?.setAttribute('open', '');
  if (!window.PublicKeyCredential) return offerPassword();

  /** @param {ArrayBuffer | null} bytes */
  const encoded = (bytes) => btoa(String.fromCharCode(...new Uint8Array(bytes ?? new ArrayBuffer(0))));
  /** @param {string} text */
  const decoded = (text) => Uint8Array.from(atob(text), (c) => c.charCodeAt(0));
  /** @returns {PublicKeyCredentialDescriptor[]} */
  const credentials = (ids = '') => ids.split(' ').filter(Boolean).map((id) => ({ type: 'public-key', id: decoded(id) }));
  const challenge = decoded(form.dataset.challenge ?? '');

  async function create() {
    const name = form.dataset.name ?? '';
    const credential = await navigator.credentials.create({
      publicKey: {
        challenge,
        rp: { name: document.querySelector('.name')?.textContent || 'Selvedge' },
        excludeCredentials: credentials(form.dataset.exclude),
        user: { id: new TextEncoder().encode(form.dataset.user), name, displayName: name },
        pubKeyCredParams: [-7, -8, -257].map((alg) => ({ type: 'public-key', alg })),
        authenticatorSelection: { residentKey: 'required', requireResidentKey: true, userVerification: 'required' },
      },
    });
    const response = /** @type {AuthenticatorAttestationResponse} */ (/** @type {PublicKeyCredential} */ (credential).response);
    return { client_data: encoded(response.clientDataJSON), attestation_object: encoded(response.attestationObject) };
  }

  async function get() {
    const allowCredentials = credentials(form.dataset.allow);
    const credential = await navigator.credentials.get({ publicKey: { challenge, allowCredentials, userVerification: 'required' } });
    const response = /** @type {AuthenticatorAssertionResponse} */ (/** @type {PublicKeyCredential} */ (credential).response);
    return {
      client_data: encoded(response.clientDataJSON),
      authenticator_data: encoded(response.authenticatorData),
      signature: encoded(response.signature),
      user: encoded(response.userHandle),
    };
  }

  form.hidden = false;
  form.addEventListener('submit', async (event) => {
    event.preventDefault();
    try {
      const result = await (form.dataset.passkey === 'create' ? create() : get());
      /** @type {HTMLInputElement} */ (form.elements.namedItem('passkey')).value = JSON.stringify(result);
      form.submit();
    } catch (error) {
      problem.textContent = error instanceof Error && error.name === 'InvalidStateError'
        ? 'This device already has a passkey for your account. Use another device or a security key.'
        : `Passkey error: ${error instanceof Error ? error.message : error}`;
      problem.hidden = false;
      offerPassword();
    }
  });
})();
