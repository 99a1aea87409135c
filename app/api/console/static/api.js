// Requests of scripts to the console's own pages.

/** The texts that the page gives its scripts, by name. */
export const texts = JSON.parse(document.getElementById("texts").textContent);

/** The path of the console: /console, or longer behind a proxy. This file is at ROOT/static/VERSION/. */
export const ROOT = new URL("../..", import.meta.url).pathname.slice(0, -1);

export class Refused extends Error {
  constructor(status, code, message) {
    super(message || code);
    Object.assign(this, { status, code });
  }
}

/** Headers that prove that a page of the console asks. */
export function proof() {
  return { "x-csrf": document.querySelector("meta[name=csrf]").content, accept: "application/json" };
}

/**
 * The JSON answer of a page below /console, null if it is empty. `content` is sent as JSON.
 * Throws Refused, with a message for people.
 */
export async function request(method, path, content) {
  const headers = proof();
  if (content !== undefined) headers["content-type"] = "application/json";
  const answer = await fetch(ROOT + path, {
    method, headers, body: content === undefined ? undefined : JSON.stringify(content),
  });
  const text = await answer.text();
  const parsed = text && answer.headers.get("content-type")?.startsWith("application/json") ? JSON.parse(text) : null;
  if (!answer.ok) throw new Refused(answer.status, parsed?.error ?? `HTTP ${answer.status}`, parsed?.message);
  return parsed;
}
