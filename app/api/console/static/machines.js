// Refreshes the Nodes pages, and counts the redundancy of a bucket piece by piece.

import { request, texts } from "./api.js";
import "./refresh.js";

document.addEventListener("click", async (event) => {
  const link = event.target.closest("a.count");
  if (!link) return;
  event.preventDefault();
  const cell = link.closest("td");
  cell.setAttribute("role", "status");
  cell.textContent = texts.counting;
  const sums = { full: 0, reduced: 0, critical: 0, lost: 0 };
  const bucket = encodeURIComponent(cell.dataset.bucket);
  try {
    let after = "";
    do {
      const report = await request("GET", `/machines/redundancy/count?bucket=${bucket}&after=${encodeURIComponent(after)}`);
      for (const level of Object.keys(sums)) sums[level] += report[level];
      after = report.after;
      show(cell, sums, after !== "");
    } while (after);
  } catch (error) {
    cell.textContent = error.message;
  }
});

function show(cell, sums, more) {
  const kinds = { full: "good", reduced: "warn", critical: "bad", lost: "bad" };
  cell.replaceChildren(...Object.keys(sums).filter((level) => sums[level] || level === "full").flatMap((level) => {
    const badge = document.createElement("span");
    badge.className = `badge ${kinds[level]}`;
    badge.textContent = texts[level].replace("{count}", sums[level].toLocaleString());
    return [badge, " "];
  }));
  const all = Object.values(sums).reduce((sum, count) => sum + count, 0);
  if (more) cell.append(texts.counting);
  else if (sums.full < all) cell.append(texts.complete.replace("{percent}", Math.floor((sums.full * 100) / all)));
}
