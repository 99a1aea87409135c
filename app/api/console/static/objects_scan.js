// Runs a search or a sum step by step, and shows its state in #scan (objects/parts.html).

import { Refused, texts } from "./api.js";
import { size } from "./objects_sizes.js";

const BUSY_RETRIES = 5;
export const number = new Intl.NumberFormat("en");

/** A text with values for its {names}. */
export function fill(text, values) {
  return text.replace(/\{(\w+)\}/g, (_, name) => typeof values[name] === "number" ? number.format(values[name]) : values[name]);
}

/** Why a request failed, for people. */
export function reasonOf(error) {
  return error instanceof Refused ? error.message : texts.unreachable;
}

/** The sentence for a sum of folder sizes. */
export function totalText({ objects, bytes, noncurrent_bytes: old }) {
  const current = fill(objects === 1 ? texts.measured_one : texts.measured, { count: objects, size: size(bytes) });
  return old ? `${current} ${fill(texts.measured_old, { size: size(old) })}` : current;
}

/** Show another icon in a row. */
export function setIcon(row, name) {
  row.querySelector(".icon").setAttribute("class", `icon ${name}`);
  row.querySelector("use").setAttribute("href", `#icon-${name}`);
}

/** The result of `ask()`, which is repeated a few times while the server runs too many scans. */
export async function patiently(ask) {
  for (let attempt = 0; ; attempt++) {
    try {
      return await ask();
    } catch (error) {
      if (error.code !== "SlowDown" || attempt === BUSY_RETRIES) throw error;
      await new Promise((resolve) => setTimeout(resolve, 1000));
    }
  }
}

/**
 * `step(cursor)` requests a step. `take(answer)` uses it, and returns true to end early. `end(cursor)` returns the
 * final text; its cursor is empty if the scan is complete. A scan that was stopped or has failed never calls `end`,
 * and can be continued.
 */
export function scan({ step, take, end, cursor = "" }) {
  const panel = document.getElementById("scan");
  const [status, progress, stop, resume, migrating] = [
    "[role=status]", "progress", "[name=stop]", "[name=resume]", "[data-part=migrating]",
  ].map((selector) => panel.querySelector(selector));
  let examined = 0;
  let round = 0;

  function show(text, { running = false, problem = "" } = {}) {
    status.textContent = text;
    status.className = problem && `notice ${problem}`;
    progress.hidden = stop.hidden = !running;
    resume.hidden = !problem;
  }

  async function run() {
    const mine = ++round;
    const wanted = () => mine === round && panel.isConnected;
    try {
      for (let enough = false; !enough;) {
        show(fill(texts.scanning, { count: examined }), { running: true });
        const answer = await patiently(() => step(cursor));
        if (!wanted()) return;
        examined += answer.examined;
        cursor = answer.cursor;
        if (answer.migrating) migrating.hidden = false;
        enough = take(answer) || !cursor;
      }
      show(end(cursor));
    } catch (error) {
      if (wanted()) show(fill(texts.scan_failed, { reason: reasonOf(error) }), { problem: "bad" });
    }
  }

  stop.onclick = () => {
    round++;
    show(fill(texts.scan_stopped, { count: examined }), { problem: "warn" });
    resume.focus();
  };
  resume.onclick = run;
  panel.hidden = false;
  run();
}
