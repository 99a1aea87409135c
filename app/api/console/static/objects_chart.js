// The chart of folder sizes. It keeps the largest folders, and one sum for all others.

import { ROOT, request, texts } from "./api.js";
import { fill, number, scan, setIcon, totalText } from "./objects_scan.js";
import { size } from "./objects_sizes.js";

const FOLDERS_SHOWN = 50;
const chart = document.getElementById("chart");
const base = `/buckets/${chart.dataset.bucket}`;
const prefix = decodeURIComponent(chart.dataset.folder);
const percent = new Intl.NumberFormat("en", { style: "percent" });
const zero = () => ({ objects: 0, bytes: 0, noncurrent_bytes: 0 });
const weight = (sum) => sum.bytes + sum.noncurrent_bytes;
const [total, others] = [zero(), { ...zero(), count: 0 }];
const sums = new Map();
let unfinished; // the folder that the next step may add to

function add(sum, more) {
  for (const name in zero()) sum[name] += more[name] ?? 0;
}

function take({ folders }) {
  for (const each of folders) {
    if (!sums.has(each.folder)) sums.set(each.folder, { ...each, ...zero() });
    add(sums.get(each.folder), each);
    add(total, each);
    if (each.folder !== prefix) unfinished = each.folder;
  }
  const ranked = [...sums.values()].sort((first, second) => weight(second) - weight(first));
  for (const small of ranked.slice(FOLDERS_SHOWN)) {
    if (small.folder === prefix || small.folder === unfinished) continue;
    add(others, small);
    others.count++;
    sums.delete(small.folder);
  }
  const shown = [...ranked.filter((sum) => sums.has(sum.folder)), ...(others.count ? [others] : [])];
  const longest = Math.max(1, ...shown.map(weight));
  chart.querySelector("tbody").replaceChildren(...shown.map((sum) => rowOf(sum, longest)));
  chart.firstElementChild.classList.toggle("current-only", !total.noncurrent_bytes);
  chart.hidden = !shown.length;
}

function rowOf(sum, longest) {
  const row = document.importNode(document.getElementById("row").content.firstElementChild, true);
  const [link, stack] = row.querySelectorAll("a, .stack");
  if (sum === others) {
    link.replaceWith(fill(texts.others, { count: others.count }));
  } else if (sum.folder === prefix) {
    setIcon(row, "file");
    link.textContent = texts.loose;
    link.href = `${ROOT}${base}?sort=-size&prefix=${encodeURIComponent(prefix)}`;
  } else {
    link.textContent = sum.shown;
    if (sum.listable) link.href = `${ROOT}${base}/sizes?prefix=${encodeURIComponent(sum.folder)}`;
  }
  stack.ariaLabel = stack.title = percent.format(weight(sum) / (weight(total) || 1));
  [sum.bytes, sum.noncurrent_bytes].forEach((bytes, index) => {
    stack.children[index].style.width = bytes ? `max(2px, ${100 * bytes / longest}%)` : "0";
    row.cells[2 + index].textContent = size(bytes);
  });
  row.cells[4].textContent = number.format(sum.objects);
  return row;
}

scan({ step: (cursor) => request("POST", `${base}/sizes/step`, { prefix, cursor }), take, end: () => totalText(total) });
