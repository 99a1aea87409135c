// Choosing and dropping files and folders on a list of objects, and how far they are.

import { ask } from "./console.js";
import { request, texts } from "./api.js";
import { size } from "./objects_sizes.js";
import { reload } from "./objects.js";
import { Uploads, discard } from "./uploads.js";
import * as memory from "./upload_memory.js";

const KEYS_AT_ONCE = 500;
const ROWS = 20;
const number = new Intl.NumberFormat("en");
const panel = document.getElementById("uploads");
const [sum, bar, rows, earlier] = ["sum", "bar", "rows", "earlier"].map((name) => panel.querySelector(`[data-part=${name}]`));
const buttons = Object.fromEntries([...panel.querySelectorAll("button")].map((button) => [button.name, button]));
const uploads = new Uploads(changed);
let drawing = false;
let before = 0;
let resultFolder = null; // where the last uploads ended; their result is shown only there

const say = (text, values) => text.replace(/\{(\w+)\}/g, (_, name) => values[name]);

/** The folder that the page shows. */
function here() {
  const { bucket, folder } = document.getElementById("list").dataset;
  return { bucket, folder: decodeURIComponent(folder) };
}

// --- what is going on

function changed() {
  if (drawing) return;
  drawing = true;
  setTimeout(() => { drawing = false; draw(); }, 100);
}

function draw() {
  const all = uploads.sum();
  const ended = !uploads.unfinished;
  resultFolder = ended && all.files ? resultFolder ?? here().folder : null;
  const dismissed = ended && !all.failed && resultFolder !== here().folder;
  panel.hidden = dismissed && !earlier.children.length;
  document.querySelector("#list .empty")?.toggleAttribute("hidden", !ended || all.done > before);
  bar.hidden = !all.files || ended;
  bar.max = all.bytes || 1;
  bar.value = all.bytes ? all.sent : 0;
  const values = { done: number.format(all.done), files: number.format(all.files), failed: number.format(all.failed), sent: size(all.sent), size: size(all.bytes) };
  const text = dismissed ? "" : ended ? say(all.failed ? texts.ended_failed : all.files === 1 ? texts.ended_one : texts.ended, values) : say(uploads.paused ? texts.paused : texts.sending, values);
  if (sum.textContent !== text) sum.textContent = text;
  buttons.pause.hidden = ended || uploads.paused;
  buttons.resume.hidden = !(uploads.paused && !ended) && !(ended && all.failed);
  buttons.resume.textContent = ended ? texts.retry : texts.resume;
  buttons.cancel.hidden = ended;
  rows.replaceChildren(...uploads.all.filter((each) => each.state === "active" || each.state === "failed").slice(0, ROWS).map(row));
  if (all.done > before && ended) reload();
  before = ended ? all.done : before;
}

function row(upload) {
  const item = document.createElement("li");
  const name = document.createElement("span");
  name.textContent = upload.key;
  const detail = document.createElement("span");
  detail.className = upload.error ? "bad" : "hint";
  detail.textContent = upload.state === "failed" ? upload.error : `${size(upload.sent)} / ${size(upload.size)}`;
  item.append(name, detail);
  return item;
}

buttons.pause.addEventListener("click", () => uploads.pause());
buttons.resume.addEventListener("click", () => uploads.resume());
buttons.cancel.addEventListener("click", async () => {
  if (await ask(texts.cancel_question, texts.cancel_uploads)) uploads.cancel();
});
window.addEventListener("beforeunload", (event) => { if (uploads.unfinished) event.preventDefault(); });

// --- what to upload

/** `files`: {path, file, handle}. Asks before objects are replaced. */
async function upload(files) {
  if (!files.length) return;
  const { bucket, folder } = here();
  let wanted = files.map(({ path, file, handle }) => ({ bucket, key: folder + path, file, handle }));
  const taken = new Set();
  for (let begin = 0; begin < wanted.length; begin += KEYS_AT_ONCE) {
    const keys = wanted.slice(begin, begin + KEYS_AT_ONCE).map((each) => each.key);
    const found = await request("POST", `/buckets/${bucket}/upload/taken`, { prefix: folder, keys });
    for (const key of found.taken) taken.add(key);
  }
  if (taken.size) {
    const [name] = taken;
    const text = taken.size === 1 ? texts.taken_one : texts.taken;
    const way = await choose(say(text, { name, count: number.format(taken.size) }), wanted.length > taken.size);
    if (!way) return;
    if (way === "skip") wanted = wanted.filter((each) => !taken.has(each.key));
  }
  resultFolder = null;
  uploads.add(wanted);
}

function choose(question, others) {
  const dialog = document.getElementById("taken");
  dialog.querySelector("p").textContent = question;
  dialog.querySelector("[value=skip]").hidden = !others;
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => { dialog.addEventListener("close", () => resolve(dialog.returnValue), { once: true }); });
}

const inputs = document.querySelectorAll("#uploading input[type=file]");
for (const input of inputs) {
  input.addEventListener("change", () => {
    const files = [...input.files].map((file) => ({ path: file.webkitRelativePath || file.name, file }));
    input.value = "";
    report(upload(files));
  });
}
const isWritable = () => "writable" in document.getElementById("list").dataset;
const showButtons = () => { document.getElementById("uploading").hidden = !isWritable(); };
showButtons();
document.addEventListener("list-shown", () => { showButtons(); changed(); });
for (const button of document.querySelectorAll("#uploading [data-opens]")) {
  button.addEventListener("click", () => document.getElementById(button.dataset.opens).click());
}

async function report(promise) {
  try {
    await promise;
  } catch (error) {
    panel.hidden = false;
    sum.textContent = error.message;
  }
}

// --- dropping

document.addEventListener("dragover", (event) => {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault();
  if (isWritable()) document.body.classList.add("dropping");
  else event.dataTransfer.dropEffect = "none";
});
document.addEventListener("dragleave", (event) => { if (!event.relatedTarget) document.body.classList.remove("dropping"); });
document.addEventListener("drop", (event) => {
  if (!event.dataTransfer.types.includes("Files")) return;
  event.preventDefault();
  document.body.classList.remove("dropping");
  const items = [...event.dataTransfer.items].filter((item) => item.kind === "file");
  report(dropped(items.map((item) => [item.webkitGetAsEntry(), item.getAsFile(), item.getAsFileSystemHandle?.()])));
});

async function dropped(items) {
  const files = [];
  for (const [entry, file, handle] of items) {
    if (entry?.isDirectory) await collect(entry, "", files);
    else if (file) files.push({ path: file.name, file, handle: await handle?.catch(() => undefined) });
  }
  await upload(files);
}

async function collect(folder, path, files) {
  const reader = folder.createReader();
  const where = `${path}${folder.name}/`;
  for (let empty = true; ; empty = false) {
    const entries = await new Promise((resolve, reject) => { reader.readEntries(resolve, reject); }); // some at a time
    if (empty && !entries.length) files.push({ path: where, file: new File([], "") }); // S3's marker for a folder
    if (!entries.length) return;
    for (const entry of entries) {
      if (entry.isDirectory) await collect(entry, where, files);
      else files.push({ path: where + entry.name, file: await new Promise((resolve, reject) => { entry.file(resolve, reject); }) });
    }
  }
}

// --- what was begun before this page was loaded

async function offer() {
  const known = await memory.list(here().bucket);
  earlier.replaceChildren(...known.map((each) => {
    const item = document.createElement("li");
    const name = document.createElement("span");
    name.textContent = say(texts.unfinished, { name: each.key, size: size(each.size) });
    item.append(name, button(texts.continue_upload, () => resume(each)), button(texts.discard, async () => {
      await discard(each);
      await offer();
    }));
    return item;
  }));
  changed();
}

function button(text, act) {
  const made = document.createElement("button");
  made.type = "button";
  made.className = "quiet";
  made.textContent = text;
  made.addEventListener("click", () => report(act()));
  return made;
}

async function resume(known) {
  const file = await reopen(known.handle) ?? await pick();
  if (!file) return;
  if (!memory.isOf(known, file)) throw new Error(say(texts.another_file, { name: known.name }));
  uploads.add([{ bucket: known.bucket, key: known.key, file, handle: known.handle }]);
  earlier.replaceChildren();
}

async function reopen(handle) {
  if (!handle) return null;
  try {
    return await handle.requestPermission() === "granted" ? await handle.getFile() : null;
  } catch {
    return null; // it was moved or deleted
  }
}

function pick() {
  const input = document.createElement("input");
  input.type = "file";
  input.click();
  return new Promise((resolve) => {
    input.addEventListener("change", () => resolve(input.files[0]));
    input.addEventListener("cancel", () => resolve(null));
  });
}

offer();
