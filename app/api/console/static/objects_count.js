// Counts the objects in the selected folders, or the matches of a search, while the user reads what will happen.

import { request, texts } from "./api.js";
import { fill, patiently, reasonOf } from "./objects_scan.js";
import { size } from "./objects_sizes.js";

const plan = document.getElementById("plan");
const form = plan.closest("form");
const sum = document.getElementById("sum");
const base = `/buckets/${plan.dataset.bucket}`;
const prefix = decodeURIComponent(form.elements.prefix.value);
const chosen = (name) => [...form.querySelectorAll(`input[name=${name}]`)].map((field) => prefix + decodeURIComponent(field.value));
const uncounted = sum.textContent;
let round = 0;

/** For each scan, a function that requests one step. */
function scans(versions) {
  if (form.elements.matching) {
    return [(cursor) => request("POST", `${base}/search/count`, { prefix, query: form.elements.search.value, cursor })];
  }
  if (!plan.dataset.objects && !versions) return []; // the page shows no size
  const places = chosen("folder").map((folder) => ({ prefix: folder }));
  if (versions) places.push(...chosen("key").map((key) => ({ key })));
  return places.map((place) => async (mark) => {
    const query = new URLSearchParams({ ...place, mark, ...(versions && { versions: "on" }) });
    const found = await request("GET", `${base}/count?${query}`);
    return { ...found, cursor: found.mark };
  });
}

async function count() {
  const mine = ++round; // a later call replaces this one
  const versions = form.elements.erase?.checked;
  const steps = scans(versions);
  const known = versions ? {} : plan.dataset; // the current versions of the selected keys
  let [objects, bytes, migrating] = [Number(known.objects ?? 0), Number(known.bytes ?? 0), false];
  const show = (text, more) => { sum.textContent = fill(text, { count: objects, size: size(bytes), ...more }); };
  if (!steps.length) {
    sum.textContent = uncounted;
    return;
  }
  try {
    for (const step of steps) {
      let cursor = "";
      do {
        show(texts.counting);
        const found = await patiently(() => step(cursor));
        if (mine !== round) return;
        objects += found.objects;
        bytes += found.bytes;
        cursor = found.cursor;
        migrating ||= found.migrating;
      } while (cursor);
    }
    const counted = objects === 1 ? texts.counted_one : texts.counted;
    show(migrating ? texts.count_migrating : versions ? texts.counted_versions : counted);
  } catch (error) {
    if (mine === round) show(texts.count_failed, { reason: reasonOf(error) });
  }
}

form.elements.erase?.addEventListener("change", count);
count();
