// The overview moves: its charts and figures are taken from a fresh page every five seconds, while somebody looks.

import { localTimes } from "./console.js";

const PARTS = "#live-total, .chart, #chart-figures";
const SECONDS = 5;

async function refresh() {
  if (document.hidden) return;
  const answer = await fetch(location.href, { headers: { accept: "text/html" } });
  if (!answer.ok || answer.redirected) return;
  const fresh = new DOMParser().parseFromString(await answer.text(), "text/html");
  for (const part of document.querySelectorAll(PARTS)) {
    const next = fresh.getElementById(part.id);
    if (!next || part.matches(":hover")) continue; // somebody reads the values under the pointer
    part.replaceChildren(...next.childNodes);
    Object.assign(part.dataset, next.dataset);
    localTimes(part);
  }
}

async function move() {
  try {
    await refresh();
  } catch {
    // The server is unreachable. The next refresh retries.
  }
  setTimeout(move, SECONDS * 1000);
}

setTimeout(move, SECONDS * 1000);
