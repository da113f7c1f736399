// Keeps a page current. Pages also work without this script, by reloading.
"use strict";

const main = document.getElementById("main");
const live = document.getElementById("live");
/** @type {EventSource | null} */
let events = null;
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
  // A question that the user has opened was about the old target.
  if (old.getAttribute("action") !== fresh.getAttribute("action")) old.querySelector("details")?.removeAttribute("open");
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
    const seconds = Math.max(0, (Date.now() - Date.parse(time.dateTime)) / 1000);
    const [size, unit] = units.find(([size]) => seconds >= 2 * size) ?? [1, "s"];
    const age = Number.isNaN(seconds) ? time.dateTime : `${Math.floor(seconds / size)}${unit} ago`;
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

// A browser has six connections to a host, so only visible tabs keep one.
function connect() {
  events?.close();
  if (document.hidden) return;
  const source = (events = new EventSource(location.href));
  source.onmessage = (event) => {
    const { title, html, failing } = JSON.parse(event.data);
    const template = document.createElement("template");
    template.innerHTML = html;
    const buttons = document.querySelector("#actions");
    const hadFocus = hasActed || buttons?.contains(document.activeElement);
    if (main) morph(main, template.content);
    // Resume takes the place of Pause, and the keyboard goes on from there.
    const first = document.querySelector("#actions :is(summary, button)");
    if (hadFocus && document.activeElement === document.body && first instanceof HTMLElement) first.focus();
    hasActed = false;
    document.title = title;
    showAges();
    main?.classList.remove("stale");
    showState(failing ? "warning" : "ok", failing ? "Retrying" : "Live");
  };
  source.onerror = () => {
    if (!main?.classList.contains("stale")) showState("error", `Disconnected at ${new Date().toTimeString().slice(0, 5)}`);
    main?.classList.add("stale");
    // The session has ended, and the reload says how to log in.
    if (source.readyState === EventSource.CLOSED) location.reload();
  };
}

let typing = 0;
document.addEventListener("input", ({ target }) => {
  if (!(target instanceof HTMLInputElement)) return;
  clearTimeout(typing);
  typing = setTimeout(() => {
    const query = target.value ? `?${new URLSearchParams({ q: target.value })}` : "";
    history.replaceState(null, "", location.pathname + query);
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
setInterval(showAges, 1000);
showAges();
connect();
