// Counts what the chosen folders hold, while the person reads what will happen.

import { request, texts } from "./api.js";
import { size } from "./objects_sizes.js";

const form = document.getElementById("plan");
const sum = document.getElementById("sum");
const number = new Intl.NumberFormat("en");
const prefix = decodeURIComponent(form.elements.prefix.value);
const folders = [...form.querySelectorAll("input[name=folder]")].map((field) => prefix + decodeURIComponent(field.value));
let round = 0;

async function count() {
  const mine = ++round; // a later call replaces this one
  const versions = form.elements.erase?.checked;
  let objects = Number(form.dataset.objects);
  let bytes = Number(form.dataset.bytes);
  for (const folder of folders) {
    let mark = "";
    do {
      const query = new URLSearchParams({ prefix: folder, mark, ...(versions && { versions: "on" }) });
      const found = await request("GET", `/buckets/${form.dataset.bucket}/count?${query}`);
      if (mine !== round) return;
      objects += found.objects;
      bytes += found.bytes;
      mark = found.mark;
      show(texts.counting, objects, bytes);
    } while (mark);
  }
  show(versions ? texts.counted_versions : texts.counted, objects, bytes);
}

function show(text, objects, bytes) {
  sum.textContent = text.replace("{count}", number.format(objects)).replace("{size}", size(bytes));
}

form.elements.erase?.addEventListener("change", () => folders.length && count());
if (folders.length) count();
