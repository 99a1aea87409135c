// Keeps the marked parts of a page as the server renders them now. data-live="SECONDS" marks a part, which needs an id.

import { localTimes } from "./console.js";

const first = document.querySelector("[data-live]");
const SECONDS = Number(first?.dataset.live) || 8; // each turn is a few requests in the audit log
const SOURCE = document.getElementById("live-source")?.href ?? location.href; // the response to a form names another page

/** Make a node equal to another by changing only what differs: the focus and open details stay. */
function follow(now, then) {
  if (now.isEqualNode(then)) return;
  if (now.nodeType !== Node.ELEMENT_NODE || now.nodeName !== then.nodeName) {
    now.replaceWith(then.cloneNode(true));
    return;
  }
  for (const name of then.getAttributeNames()) now.setAttribute(name, then.getAttribute(name));
  for (const name of now.getAttributeNames()) {
    if (!then.hasAttribute(name) && name !== "open") now.removeAttribute(name);
  }
  const [before, after] = [[...now.childNodes], [...then.childNodes]];
  after.forEach((child, at) => (at < before.length ? follow(before[at], child) : now.append(child.cloneNode(true))));
  before.slice(after.length).forEach((child) => child.remove());
}

async function refresh() {
  if (document.hidden || document.querySelector("dialog[open]")) return; // a question is about the button as it was
  const answer = await fetch(SOURCE, { headers: { accept: "text/html" } });
  if (!answer.ok || answer.redirected) return;
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  localTimes(page);
  const focused = document.activeElement?.id;
  for (const part of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(part.id);
    if (fresh && !document.querySelector("dialog[open]")) follow(part, fresh);
  }
  if (focused && document.activeElement.id !== focused) {
    document.getElementById(focused)?.focus({ preventScroll: true });
  }
}

async function everyFewSeconds() {
  try {
    await refresh();
  } catch {
    // The server is unreachable. The next refresh retries.
  }
  if (document.querySelector("[data-live]")) setTimeout(everyFewSeconds, SECONDS * 1000);
}

if (first) setTimeout(everyFewSeconds, SECONDS * 1000);
