// Goes on by itself once the user has signed in in another tab.
(async () => {
  const query = `?request=${document.currentScript?.dataset.request}`;
  for (let pauseMs = 1000; ; pauseMs = Math.min(pauseMs + 100, 30_000)) {
    await new Promise((resolve) => {
      document.onvisibilitychange = resolve;
      setTimeout(resolve, pauseMs);
    });
    const status = (await fetch(`/login/tabs${query}`).catch(() => null))?.status;
    if (status === 204) return location.replace(`/login${query}`);
    if (status === 410) return;
  }
})();
