// Adds live updates, a staleness banner and keyboard shortcuts. The page also works without them.
"use strict";
(() => {
  // The server sends every second, or at the latest when its request to the agent times out.
  const STALE_TIMEOUT_MS = 6000;
  const RECONNECT_DELAY_MS = 2000;
  const byId = (id) => document.getElementById(id);
  const lost = byId("lost");
  const search = byId("q");
  let source = null;
  let lastEventAt = Date.now();
  let timer = 0;

  // Changes only what differs: focus, selection and scrolling stay where they are.
  const syncElement = (current, target) => {
    for (const { name } of [...current.attributes])
      if (!target.hasAttribute(name)) current.removeAttribute(name);
    for (const { name, value } of target.attributes)
      if (current.getAttribute(name) !== value) current.setAttribute(name, value);
    syncChildren(current, target);
  };
  const syncChildren = (current, target) => {
    const targetNodes = [...target.childNodes];
    targetNodes.forEach((node, i) => {
      const old = current.childNodes[i];
      if (!old) current.append(node);
      else if (old.nodeName !== node.nodeName || old.id !== node.id) old.replaceWith(node);
      else if (node.nodeType === Node.ELEMENT_NODE) syncElement(old, node);
      else if (old.data !== node.data) old.data = node.data;
    });
    while (current.childNodes.length > targetNodes.length) current.lastChild.remove();
  };

  const applyUpdate = (parts) => {
    const focused = document.activeElement?.id;
    for (const [id, html] of Object.entries(parts)) {
      const template = document.createElement("template");
      // The server's templates have escaped all values, and its policy forbids inline scripts.
      template.innerHTML = html;
      if (byId(id)) syncChildren(byId(id), template.content);
    }
    if (focused && document.activeElement?.id !== focused)
      byId(focused)?.focus({ preventScroll: true });
    document.title = document.title.replace(/^[^·]*/,
      (byId("head").querySelector("h1")?.textContent.split(":")[0] ?? "") + " ");
  };

  const markStale = () => {
    const since = new Date(lastEventAt).toISOString().slice(0, 19).replace("T", " ");
    lost.textContent =
      `Stale since ${since}Z: the connection to the server was lost. Reconnecting.`;
    lost.hidden = false;
  };
  const markFresh = () => {
    lastEventAt = Date.now();
    lost.hidden = true;
    clearTimeout(timer);
    timer = setTimeout(() => { markStale(); connect(); }, STALE_TIMEOUT_MS);
  };

  const connect = () => {
    source?.close();
    clearTimeout(timer);
    timer = setTimeout(() => { markStale(); connect(); }, STALE_TIMEOUT_MS);
    const stream = new EventSource("/events" + location.search);
    source = stream;
    stream.onmessage = (event) => { markFresh(); applyUpdate(JSON.parse(event.data)); };
    stream.onerror = () => {
      if (stream !== source) return;
      markStale();
      stream.close();
      clearTimeout(timer);
      timer = setTimeout(connect, RECONNECT_DELAY_MS);
    };
  };

  const navigate = (address, replace) => {
    history[replace ? "replaceState" : "pushState"](null, "", address);
    connect();
  };
  const applyFilter = () => {
    const params = new URLSearchParams(location.search);
    for (const name of ["from", "ticket", "q"]) params.delete(name);
    if (search.value) params.set("q", search.value);
    navigate("?" + params, true);
  };

  document.addEventListener("click", (event) => {
    const link = event.target.closest("a");
    if (!link?.getAttribute("href").startsWith("?") ||
      event.metaKey || event.ctrlKey || event.shiftKey)
      return;
    event.preventDefault();
    navigate(link.getAttribute("href"));
    search.value = new URLSearchParams(location.search).get("q") ?? "";
    if (link.classList.contains("t")) byId("ticket").scrollIntoView({ block: "start" });
  });
  let debounceTimer = 0;
  search.addEventListener("input", () => {
    clearTimeout(debounceTimer);
    debounceTimer = setTimeout(applyFilter, 150);
  });
  byId("filter").addEventListener("submit", (event) => { event.preventDefault(); applyFilter(); });
  addEventListener("popstate", () => {
    search.value = new URLSearchParams(location.search).get("q") ?? "";
    connect();
  });
  addEventListener("pagehide", () => source?.close());
  addEventListener("pageshow", (event) => { if (event.persisted) connect(); });

  document.addEventListener("keydown", (event) => {
    if (event.metaKey || event.ctrlKey || event.altKey) return;
    if (event.key === "Escape") {
      if (document.activeElement === search) search.blur();
      else byId("back")?.click();
    }
    if (event.target.matches("input")) return;
    if (event.key === "/") {
      event.preventDefault();
      search.focus();
    }
    const step = { j: 1, k: -1 }[event.key];
    if (step) {
      const rows = [...document.querySelectorAll("a.t")];
      const now = rows.indexOf(document.activeElement);
      rows[Math.max(0, Math.min(rows.length - 1, now < 0 ? 0 : now + step))]?.focus();
    }
  });
  connect();
})();
