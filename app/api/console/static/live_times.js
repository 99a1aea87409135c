// In lists of single events times have seconds.

import "./console.js";

const written = new Intl.DateTimeFormat(undefined, { dateStyle: "medium", timeStyle: "medium" });

for (const element of document.querySelectorAll(".moment > time")) {
  element.textContent = written.format(new Date(element.dateTime));
}
