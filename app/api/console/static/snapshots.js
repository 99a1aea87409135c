// Selecting rows of a snapshot, and sending a local time with its zone.

const boxes = [...document.querySelectorAll("input[form=rows]")];
const all = document.getElementById("all");

function showSelection() {
  const count = boxes.filter((box) => box.checked).length;
  for (const button of document.querySelectorAll("[data-needs-selection]")) button.disabled = !count;
  all.checked = count === boxes.length;
  all.indeterminate = count > 0 && !all.checked;
}

if (all) {
  all.addEventListener("change", () => boxes.forEach((box) => { box.checked = all.checked; }));
  document.addEventListener("change", showSelection);
  addEventListener("pageshow", showSelection); // the browser restores check boxes after Back
  showSelection();
}

const time = document.querySelector("input[type=datetime-local]");
time?.form.addEventListener("formdata", ({ formData }) => formData.set(time.name, new Date(time.value).toISOString()));
