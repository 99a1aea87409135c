// Forms with data-preview: what they would do is shown beside them while they are filled in.

import { ROOT, proof } from "./api.js";
import { localTimes } from "./console.js";

const PAUSE_MS = 500;

for (const form of document.querySelectorAll("form[data-preview]")) {
  const shown = document.querySelector(".preview");
  let timer = 0;
  let running = null;

  const refresh = async () => {
    running?.abort();
    running = new AbortController();
    shown.setAttribute("aria-busy", "true");
    try {
      const answer = await fetch(ROOT + form.dataset.preview, {
        method: "POST", headers: proof(), body: new FormData(form), signal: running.signal,
      });
      if (answer.headers.get("content-type").startsWith("text/html")) {
        shown.innerHTML = await answer.text(); // a page of the console, with users' texts escaped
        localTimes(shown);
      } else {
        shown.textContent = (await answer.json()).message;
      }
      shown.removeAttribute("aria-busy");
    } catch (error) {
      if (error.name !== "AbortError") throw error;
    }
  };

  if (!shown.childElementCount) refresh();
  form.addEventListener(form.dataset.previewOn ?? "input", () => {
    clearTimeout(timer);
    timer = setTimeout(refresh, form.dataset.previewOn ? 0 : PAUSE_MS);
  });
}

// Fields that only make sense after another one is filled in.
for (const line of document.querySelectorAll("[data-after]")) {
  const former = document.getElementById(line.dataset.after);
  const fit = () => { line.hidden = !former.value && !line.querySelector("input").value; };
  former.addEventListener("input", fit);
  fit();
}
