// The list of a bucket's objects: choosing rows, and loading another list without leaving the page, so that uploads go
// on.

import { request, texts } from "./api.js";
import { localTimes } from "./console.js";
import { boxes, update } from "./objects_rows.js";
import { scan, totalText } from "./objects_scan.js";
import { size } from "./objects_sizes.js";

const PARTS = ["path", "tabs", "list"]; // what depends on the folder

/** A link to download each object, which appears when the row is in use. Made here, so that pages stay small. */
function addDownloads() {
  for (const link of document.querySelectorAll("#rows a[id^=n]")) {
    if (link.parentElement.querySelector(".get, .badge")) continue;
    const get = document.createElement("a");
    get.className = "get";
    get.href = link.href.replace("/object?key=", "/content?key=");
    get.download = "";
    get.textContent = texts.download;
    get.setAttribute("aria-label", `${texts.download} ${link.textContent}`);
    link.after(" ", get);
  }
}

/** Fill in the sizes of the folders on this page, once all are known. */
function measure() {
  const list = document.getElementById("list");
  const prefix = decodeURIComponent(list.dataset.folder);
  const rows = new Map([...list.querySelectorAll("input[name=folder]")].map(
    (box) => [prefix + decodeURIComponent(box.value), { cell: box.closest("tr").querySelector(".num"), bytes: 0 }]));
  const total = { objects: 0, bytes: 0, noncurrent_bytes: 0 };
  document.getElementById("measure").disabled = true;
  scan({
    step: (cursor) => request("POST", `/buckets/${list.dataset.bucket}/sizes/step`, { prefix, cursor }),
    take({ folders }) {
      for (const each of folders) {
        for (const name in total) total[name] += each[name] ?? 0;
        if (rows.has(each.folder)) rows.get(each.folder).bytes += each.bytes;
      }
    },
    end() {
      for (const { cell, bytes } of rows.values()) cell.textContent = size(bytes);
      return totalText(total);
    },
  });
}

/** Show the list at an address of this bucket. */
export async function show(address) {
  const answer = await fetch(address);
  const found = new DOMParser().parseFromString(await answer.text(), "text/html");
  if (!found.getElementById("list")) {
    location.assign(address);
    return;
  }
  for (const id of PARTS) document.getElementById(id).replaceWith(found.getElementById(id));
  localTimes();
  addDownloads();
  update();
  document.dispatchEvent(new Event("list-shown"));
}

/** Show what has changed, unless the person is choosing or typing something. */
export async function reload() {
  const typing = document.activeElement?.matches("#list input:not([type=checkbox])");
  if (!typing && !boxes().some((box) => box.checked)) await show(location.href);
}

document.addEventListener("click", async (event) => {
  if (event.target.id === "measure") measure();
  const link = event.target.closest("#list a[href], #path a[href]");
  if (!link || event.ctrlKey || event.metaKey || event.shiftKey || link.pathname !== location.pathname) return;
  event.preventDefault();
  await show(link.href);
  for (const each of document.querySelectorAll("main > .notice.good, #recovery")) each.remove(); // they were about the previous list
  history.pushState(null, "", link.href);
  window.scrollTo(0, 0);
});
window.addEventListener("popstate", () => show(location.href));
addDownloads();
