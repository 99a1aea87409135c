// On every page: times in the viewer's zone, questions before dangerous steps, buttons that copy.

import { texts } from "./api.js";

const written = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "short" });
const exact = new Intl.DateTimeFormat(undefined, { dateStyle: "full", timeStyle: "long" });
const short = {
  time: new Intl.DateTimeFormat(undefined, { hour: "2-digit", minute: "2-digit", hourCycle: "h23" }),
  date: new Intl.DateTimeFormat(undefined, { month: "short", day: "numeric" }),
};

/** Show the times below `root` in the viewer's zone. Call it for what a script adds to the page. */
export function localTimes(root = document) {
  for (const element of root.querySelectorAll("time[datetime]")) {
    const moment = new Date(element.dateTime);
    element.textContent = (short[element.dataset.shows] ?? written).format(moment);
    element.title = exact.format(moment);
  }
}

/** Ask a question; resolves to whether the person agreed. `agree`: the text of the button. */
export function ask(question, agree) {
  const dialog = document.createElement("dialog");
  const text = document.createElement("p");
  const form = document.createElement("form");
  form.method = "dialog";
  form.className = "bar";
  text.textContent = question;
  for (const [value, label, kind] of [["yes", agree, "danger"], ["", texts.cancel, ""]]) {
    const button = document.createElement("button");
    button.value = value;
    button.textContent = label;
    button.className = kind;
    form.append(button);
  }
  dialog.append(text, form);
  document.body.append(dialog);
  dialog.showModal();
  form.lastElementChild.focus();
  return new Promise((resolve) => dialog.addEventListener("close", () => {
    dialog.remove();
    resolve(dialog.returnValue === "yes");
  }));
}

document.addEventListener("click", async (event) => {
  const button = event.target.closest("button[data-confirm], button[data-copy]");
  if (button?.dataset.copy !== undefined) {
    await copy(button.dataset.copy);
    const label = button.querySelector("span") ?? button;
    label.dataset.before ??= label.textContent;
    label.textContent = texts.copied;
    setTimeout(() => { label.textContent = label.dataset.before; }, 1500);
  } else if (button && !button.dataset.agreed) {
    event.preventDefault();
    if (await ask(button.dataset.confirm, button.textContent.trim())) {
      button.dataset.agreed = "yes";
      button.form.requestSubmit(button);
      delete button.dataset.agreed;
    }
  }
});

async function copy(text) {
  if (navigator.clipboard) {
    await navigator.clipboard.writeText(text);
    return;
  }
  const area = document.createElement("textarea"); // over plain HTTP browsers have no clipboard for pages
  area.value = text;
  document.body.append(area);
  area.select();
  document.execCommand("copy");
  area.remove();
}

const current = document.querySelector(".top nav [aria-current]");
if (current) { // in a narrow window the menu scrolls
  const menu = current.closest("ul");
  menu.scrollLeft = current.offsetLeft - (menu.clientWidth - current.offsetWidth) / 2;
}

localTimes();
