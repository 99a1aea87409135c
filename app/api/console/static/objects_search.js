// The results of a search. The page holds one page of them: the next ones by name, or the largest or newest of all.

import { ROOT, request, texts } from "./api.js";
import { localTimes } from "./console.js";
import { update } from "./objects_rows.js";
import { fill, scan, setIcon } from "./objects_scan.js";
import { size } from "./objects_sizes.js";

const form = document.getElementById("rows");
const body = form.querySelector("tbody");
const next = document.getElementById("next");
const matching = document.getElementById("matching");
const { bucket, order } = form.dataset;
const ROWS = Number(form.dataset.rows);
const asked = { prefix: decodeURIComponent(form.elements.prefix.value), query: form.elements.search.value };
const rank = { key: () => 0, largest: (hit) => hit.size, newest: (hit) => Date.parse(hit.modified) }[order];
let hits = [];
let earlier = 0; // matches on previous pages

function rowOf(hit) {
  const row = document.importNode(document.getElementById("row").content.firstElementChild, true);
  const [box, link] = row.querySelectorAll("input, a");
  box.value = hit.sent;
  box.ariaLabel = hit.shown;
  link.append(...hit.shown.split(/(?<=\/)/).flatMap((part) => [part, document.createElement("wbr")]));
  if (hit.readable) link.href = `${ROOT}/buckets/${bucket}/object?key=${encodeURIComponent(hit.key)}`;
  setIcon(row, hit.icon);
  row.cells[2].textContent = size(hit.size);
  row.querySelector("time").dateTime = hit.modified;
  row.cells[4].textContent = hit.storage_class;
  localTimes(row);
  return row;
}

/** Rows that stay are not touched, so they keep their selection and focus. */
function take({ objects, migrating }) {
  hits = [...hits, ...objects].sort((first, second) => rank(second) - rank(first));
  for (const dropped of hits.splice(ROWS)) dropped.row?.remove();
  hits.forEach((hit, index) => hit.row ?? body.insertBefore(hit.row = rowOf(hit), body.rows[index] ?? null));
  form.hidden = !hits.length;
  if (matching) matching.hidden = migrating || !(hits.length + earlier); // such a job fails during a migration
  update();
  return order === "key" && hits.length === ROWS;
}

function end(cursor) {
  const count = earlier + hits.length;
  next.hidden = !cursor;
  next.onclick = () => {
    [earlier, hits, next.hidden] = [count, [], true];
    body.replaceChildren();
    take({ objects: [] });
    window.scrollTo(0, 0);
    start(cursor);
  };
  if (cursor) return fill(texts.found_page, { first: earlier + 1, last: count });
  if (order !== "key" && count === ROWS) return fill(texts[`found_${order}`], { count });
  return fill([texts.found_none, texts.found_one][count] ?? texts.found, { count });
}

function step(cursor) {
  const limit = order === "key" ? ROWS - hits.length : ROWS;
  return request("POST", `/buckets/${bucket}/search/step`, { ...asked, cursor, limit });
}

function start(cursor) {
  scan({ step, take, end, cursor });
}

start("");
