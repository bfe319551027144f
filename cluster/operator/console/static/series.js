// Draws the time series whose points are in the data-points attribute of a figure.
const HEIGHT = 260;

const figure = document.querySelector("[data-points]");
const [plot, note] = [".plot", ".note"].map((name) => figure.querySelector(name));
const caption = note.textContent;
const style = (name) => () => getComputedStyle(plot).getPropertyValue(name);
const formatValue = (value, notation) => value.toLocaleString("en", { maximumSignificantDigits: 6, notation });

function showPoint(chart) {
  const [time, value] = chart.data.map((column) => column[chart.cursor.idx] ?? null);
  note.textContent =
    time === null ? caption : `${value === null ? "NaN" : formatValue(value)} at ${new Date(time).toLocaleString()}`;
}

const axis = { stroke: style("--muted"), grid: { stroke: style("--line"), width: 1 }, ticks: { show: false } };
const chart = new uPlot(
  {
    width: plot.clientWidth,
    height: HEIGHT,
    ms: 1,
    legend: { show: false },
    cursor: { y: false },
    axes: [
      { ...axis, space: 80 },
      { ...axis, size: 70, values: (_, ticks) => ticks.map((tick) => formatValue(tick, "compact")) },
    ],
    series: [{}, { width: 1.5, stroke: style("--accent") }],
    hooks: { setCursor: [showPoint] },
  },
  JSON.parse(figure.dataset.points),
  plot,
);
new ResizeObserver(() => chart.setSize({ width: plot.clientWidth, height: HEIGHT })).observe(plot);
matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => chart.redraw());
