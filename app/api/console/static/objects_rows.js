// Selecting rows of the object list and of the search results.

import { texts } from "./api.js";

export const boxes = () => [...document.querySelectorAll("#rows tbody input[type=checkbox]")];

/** Show the buttons for the selected rows. Call it when rows were added or removed. */
export function update() {
  const all = document.getElementById("all");
  if (!all) return;
  const count = boxes().filter((box) => box.checked).length;
  all.hidden = false;
  all.checked = count > 0 && count === boxes().length;
  all.indeterminate = count > 0 && !all.checked;
  document.getElementById("chosen").textContent = count ? texts.chosen.replace("{count}", count) : "";
  for (const button of document.querySelectorAll("#acts button")) button.disabled = !count;
  document.getElementById("acts").className = count ? "bar floating" : "bar away"; // without scripts it is in its place
}

document.addEventListener("change", (event) => {
  if (event.target.id === "all") for (const box of boxes()) box.checked = event.target.checked;
  if (event.target.closest("#rows")) update();
});
window.addEventListener("pageshow", update);
update();
