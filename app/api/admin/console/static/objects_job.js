// A job's progress, until it ends.

import { ROOT, request, texts } from "./api.js";

const done = document.getElementById("done");
const bar = document.getElementById("progress");
const number = new Intl.NumberFormat("en");

async function look() {
  const job = await request("GET", location.pathname.slice(ROOT.length) + location.search);
  if (job.ended) {
    location.reload();
    return;
  }
  done.textContent = (job.total ? texts.done_of : texts.done)
    .replace("{done}", number.format(job.done - job.failed)).replace("{total}", number.format(job.total));
  if (job.total) {
    bar.max = job.total;
    bar.value = Math.min(job.done, job.total);
  }
  setTimeout(look, 1000);
}

look();
