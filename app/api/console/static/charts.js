// Charts under the pointer: the legend shows the values of the nearest time, taken from the table of figures.

const written = new Intl.DateTimeFormat(undefined, { dateStyle: "short", timeStyle: "medium" });

function show(chart, row, x) {
  for (const value of chart.querySelectorAll("[data-column]")) {
    value.dataset.latest ??= value.textContent;
    value.textContent = row ? row.cells[value.dataset.column].textContent : value.dataset.latest;
  }
  chart.querySelector(".cursor").setAttribute("d", row ? `M${x.toFixed(1)} 0V120` : "");
  chart.querySelector(".moment").textContent = row ? written.format(new Date(row.dataset.at * 1000)) : "";
}

let shown = null;

document.addEventListener("pointermove", (event) => {
  const plot = event.target.closest?.(".plot");
  const chart = plot?.closest(".chart") ?? null;
  if (shown && shown !== chart) show(shown, null);
  shown = chart;
  if (!chart) return;
  const { left, width } = plot.getBoundingClientRect();
  const begin = Number(chart.dataset.begin);
  const length = chart.dataset.end - begin;
  const at = begin + length * (event.clientX - left) / width;
  const rows = [...document.getElementById(chart.dataset.figures).rows];
  if (!rows.length) return;
  const step = rows.length > 1 ? rows[1].dataset.at - rows[0].dataset.at : 0;
  const distance = (row) => Math.abs(Number(row.dataset.at) + step / 2 - at);
  const row = rows.reduce((best, each) => (distance(each) < distance(best) ? each : best));
  show(chart, row, (Number(row.dataset.at) + step / 2 - begin) / length * 600);
});
