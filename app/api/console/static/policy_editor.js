// Marks the faulty place of a policy while it is typed. Each check sends the event "policy-checked" from the editor.

import { request } from "./api.js";

const PAUSE_MS = 350;

for (const editor of document.querySelectorAll(".policy-editor")) {
  const area = editor.querySelector("textarea");
  const below = editor.querySelector("pre");
  const said = editor.querySelector(".fault");
  const absent = editor.querySelector(".absent");
  let timer = 0;
  let asked = 0;

  const show = (fault) => {
    const text = area.value;
    below.replaceChildren(text, "\n\n");
    if (fault) {
      const mark = document.createElement("mark");
      const characters = [...text]; // the server counts an emoji once
      const part = (...ends) => characters.slice(...ends).join("");
      mark.textContent = part(fault.start, fault.end) || " ";
      below.replaceChildren(part(0, fault.start), mark, part(fault.end), "\n\n");
    }
    area.toggleAttribute("aria-invalid", Boolean(fault));
    if (fault) area.setAttribute("aria-invalid", "true");
    const words = fault ? said.dataset.place.replace(/\{(\w+)\}/g, (_, name) => fault[name]) : "";
    if (said.textContent !== words) said.textContent = words;
  };

  const check = async () => {
    const number = ++asked;
    const text = area.value;
    const { fault, warning } = text.trim()
      ? await request("POST", "/policy-fault", { text, kind: editor.dataset.kind, bucket: editor.dataset.bucket })
      : { fault: null, warning: "" };
    if (number !== asked) return; // typed on meanwhile
    show(fault);
    if (absent.textContent !== warning) absent.textContent = warning;
    editor.dispatchEvent(new CustomEvent("policy-checked", { bubbles: true, detail: { valid: !fault } }));
  };

  area.addEventListener("input", () => {
    below.replaceChildren(area.value, "\n\n");
    clearTimeout(timer);
    timer = setTimeout(() => check().catch((error) => { said.textContent = error.message; }), PAUSE_MS);
  });
  keepDraft(area);
  area.addEventListener("keydown", (event) => {
    if (event.key !== "Enter" || event.isComposing) return;
    const before = area.value.slice(0, area.selectionStart);
    const indent = before.slice(before.lastIndexOf("\n") + 1).match(/^ */)[0];
    if (indent) {
      event.preventDefault();
      area.setRangeText(`\n${indent}`, area.selectionStart, area.selectionEnd, "end");
      area.dispatchEvent(new Event("input"));
    }
  });
}

/** When the session has ended, saving leads to the sign-in and from there back to this page, with #draft. */
function keepDraft(area) {
  const name = `draft ${location.pathname}${location.search}`;
  const fields = () => [...area.form.querySelectorAll("textarea, input:not([name=csrf], [type=checkbox])")];
  const draft = JSON.parse(sessionStorage.getItem(name));
  sessionStorage.removeItem(name);
  if (draft && location.hash === "#draft") {
    for (const field of fields()) field.value = draft[field.name] ?? field.value; // with the revision that was edited
    area.dispatchEvent(new Event("input"));
  }
  area.form.addEventListener("submit", () => {
    sessionStorage.setItem(name, JSON.stringify(Object.fromEntries(fields().map((field) => [field.name, field.value]))));
  });
}
