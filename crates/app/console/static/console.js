// Keeps a page current. Pages also work without this script, by reloading.
"use strict";

const main = document.getElementById("main");
const live = document.getElementById("live");
/** @type {EventSource | null} */
let events = null;
let lastEvent = Date.now();
let isHubResponding = true;
let hasActed = location.hash === "#actions";

/**
 * Makes the children of `old` equal those of `fresh`. Nodes are kept where possible, and with them the focus, the
 * selection, scroll positions and what the user has typed or opened.
 * @param {Node} old
 * @param {Node} fresh
 */
function morph(old, fresh) {
  /** @type {(node: Node) => string} */
  const key = (node) => node.nodeName + (node instanceof Element ? node.id : "");
  const wanted = [...fresh.childNodes];
  const keys = new Set(wanted.map(key));
  for (const gone of [...old.childNodes].filter((node) => !keys.has(key(node)))) gone.remove();
  let next = old.firstChild;
  for (const node of wanted) {
    // What stands before a node with an id is removed, because moving that node would take the focus from it.
    const named = node instanceof Element && node.id ? document.getElementById(node.id) : null;
    while (next && named?.parentNode === old && next !== named) {
      const skipped = next;
      next = next.nextSibling;
      skipped.remove();
    }
    if (next && key(next) === key(node)) {
      update(next, node);
      next = next.nextSibling;
    } else {
      old.insertBefore(node, next);
    }
  }
  while (old.childNodes.length > wanted.length) old.lastChild?.remove();
}

/**
 * @param {Node} old
 * @param {Node} fresh
 */
function update(old, fresh) {
  if (!(old instanceof Element && fresh instanceof Element)) {
    if (old.nodeValue !== fresh.nodeValue) old.nodeValue = fresh.nodeValue;
    return;
  }
  for (const name of old.getAttributeNames()) {
    if (name !== "open" && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  if (!(old instanceof HTMLTimeElement)) morph(old, fresh);
}

function showAges() {
  /** @type {[number, string][]} */
  const units = [[86400, "d"], [3600, "h"], [60, "m"]];
  for (const time of document.querySelectorAll("time")) {
    const isDeadline = time.classList.contains("deadline");
    const seconds = Math.max(0, (Date.now() - Date.parse(time.dateTime)) / (isDeadline ? -1000 : 1000));
    const [size, unit] = units.find(([size]) => seconds >= 2 * size) ?? [1, "s"];
    const span = `${Math.floor(seconds / size)}${unit}`;
    const age = Number.isNaN(seconds) ? time.dateTime : isDeadline ? `in ${span}` : `${span} ago`;
    if (time.textContent !== age) time.textContent = age;
  }
}

/**
 * @param {string} health
 * @param {string} text
 */
function showState(health, text) {
  if (!live || live.textContent === text) return;
  live.className = `state ${health}`;
  live.textContent = text;
}

function showDisconnected() {
  if (!live?.textContent?.startsWith("Disconnected")) showState("error", `Disconnected at ${new Date().toTimeString().slice(0, 5)}`);
  main?.classList.add("stale");
}

// If the session has ended, a reload says how to log in. Any other error is a proxy's, and may pass.
async function recover() {
  const response = await fetch(location.href, { method: "HEAD" }).catch(() => null);
  if (response?.status === 401) location.reload();
  else setTimeout(connect, 3000);
}

// A browser has six connections to a host, so only visible tabs keep one.
function connect() {
  events?.close();
  if (document.hidden) return;
  lastEvent = Date.now();
  let isFailing = false;
  const source = (events = new EventSource(location.href));
  source.onmessage = (event) => {
    const { title, html, failing, responding } = JSON.parse(event.data);
    lastEvent = Date.now();
    isHubResponding = responding ?? isHubResponding;
    isFailing = failing ?? isFailing;
    main?.classList.toggle("stale", !isHubResponding && !isFailing);
    if (!isHubResponding) showState("error", "The hub does not respond");
    else showState(isFailing ? "warning" : "ok", isFailing ? "Retrying" : "Live");
    if (html === undefined) return;
    const template = document.createElement("template");
    template.innerHTML = html;
    const buttons = document.querySelector("#actions");
    const hadFocus = hasActed || buttons?.contains(document.activeElement);
    if (main) morph(main, template.content);
    // Resume takes the place of Pause, and the keyboard goes on from there.
    const first = document.querySelector("#actions :is(a, button)");
    if (hadFocus && document.activeElement === document.body && first instanceof HTMLElement) first.focus();
    hasActed = false;
    document.title = title;
    showAges();
  };
  source.onerror = () => {
    showDisconnected();
    if (source.readyState === EventSource.CLOSED) recover();
  };
}

let typing = 0;
document.addEventListener("input", ({ target }) => {
  if (!(target instanceof HTMLInputElement) || !target.form) return;
  const fields = [...target.form.querySelectorAll("input")].filter((field) => field.value);
  clearTimeout(typing);
  typing = setTimeout(() => {
    const query = new URLSearchParams(fields.map((field) => [field.name, field.value])).toString();
    history.replaceState(null, "", location.pathname + (query && `?${query}`));
    connect();
  }, 250);
});

document.addEventListener("keydown", (event) => {
  if (event.key !== "/" || event.ctrlKey || event.metaKey || event.target instanceof HTMLInputElement) return;
  event.preventDefault();
  const field = document.querySelector("input");
  if (field) field.focus();
  else location.assign("/search");
});

document.addEventListener("visibilitychange", connect);
if (location.pathname === "/search" && !location.search) document.querySelector("input")?.focus();
setInterval(() => {
  showAges();
  // The console sends an event every 2 s, so silence means that it is frozen or cut off.
  if (!document.hidden && Date.now() - lastEvent > 7000) showDisconnected();
}, 1000);
showAges();
connect();
