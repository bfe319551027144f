// The command prompt: history, completion, and help for the command that is being typed.
import { request } from "./console.js";

const MAX_HISTORY = 200;
const MAX_ENTRIES = 200;
const MAX_SUGGESTIONS = 10;
const REPLY_TIMEOUT_MS = 60_000;

const [form, line, output, help, place, target] = ["prompt", "line", "output", "help", "place", "target"].map((id) =>
  document.getElementById(id),
);
const name = crypto.getRandomValues(new Uint32Array(4)).join("-");
const history = JSON.parse(sessionStorage.getItem("history") ?? "[]");
let position = history.length;
let isConnected = false;
let queue = Promise.resolve();
let completion = Promise.resolve();

function create(tag, className, text) {
  return Object.assign(document.createElement(tag), { className, textContent: text });
}

/** Return the console's hint for a line, or null if there is no answer. */
async function fetchHint(text) {
  const options = { method: "POST", body: new URLSearchParams({ line: text }) };
  return request("/prompt/hint", options).then((response) => (response.ok ? response.json() : null)).catch(() => null);
}

let isFetchingHelp = false;

/** Show the help for the current line. Keys typed during a request share the next request. */
async function showHelp() {
  if (isFetchingHelp) return;
  isFetchingHelp = true;
  const text = line.value;
  const hint = await fetchHint(text);
  isFetchingHelp = false;
  if (text !== line.value) return showHelp();
  help.replaceChildren();
  if (!hint) return;
  if (hint.error) help.append(create("p", "muted", `There is no help for commands. ${hint.error}`));
  else if (!hint.is_known) document.addEventListener("refreshed", showHelp, { once: true });
  if (hint.usage) help.append(create("code", "", hint.usage), create("p", "muted", hint.summary));
  const others = hint.candidates.filter((each) => each !== hint.word.toUpperCase());
  if (others.length) {
    help.append(create("p", "suggestions", others.slice(0, MAX_SUGGESTIONS).join("  ") + (others[MAX_SUGGESTIONS] ? "  …" : "")));
  }
}

/** Complete the last word to the candidates' common prefix, or else move the focus. */
async function complete() {
  const text = line.value;
  const { word, candidates } = (await fetchHint(text)) ?? { candidates: [] };
  if (text !== line.value) return;
  let shared = candidates[0];
  while (!candidates.every((each) => each.startsWith(shared))) shared = shared.slice(0, -1);
  if (!candidates.length || (shared === word.toUpperCase() && candidates.length > 1)) return form.querySelector("button").focus();
  line.value = text.slice(0, text.length - word.length) + shared + (candidates.length > 1 ? "" : " ");
  showHelp();
}

/** Ask the user for confirmation in a dialog, and return whether the user confirmed. */
function confirm({ question, warning }) {
  const dialog = document.getElementById("confirmation");
  document.getElementById("confirmation-question").textContent = question;
  document.getElementById("confirmation-warning").textContent = warning;
  dialog.returnValue = "";
  dialog.showModal();
  return new Promise((resolve) => dialog.addEventListener("close", () => resolve(dialog.returnValue === "confirmed"), { once: true }));
}

/** Send a command with the label, so that the console can run it only in the state that is shown. */
async function send(fields) {
  const body = new URLSearchParams({ name, label: place.textContent, ...fields, ...(isConnected ? {} : { target: target.value }) });
  const outcome = await (await request("/prompt", { method: "POST", body, signal: AbortSignal.timeout(REPLY_TIMEOUT_MS) })).json();
  isConnected = outcome.label !== "";
  // A new connection goes to the target, and keeps the database and the transaction of the label.
  if (!isConnected) place.textContent = place.textContent.replace(/^.*:\d+/, () => target.value);
  return outcome;
}

function remember(text) {
  if (text !== history.at(-1)) history.push(text);
  history.splice(0, history.length - MAX_HISTORY);
  sessionStorage.setItem("history", JSON.stringify(history));
  position = history.length;
}

async function execute(text, echo, reply) {
  // An earlier command may have changed the label since this one was typed.
  echo.textContent = `${place.textContent} ${text}`;
  let outcome;
  try {
    outcome = await send({ line: text });
    if (!outcome.has_secret) remember(text);
    if (outcome.question) {
      outcome = (await confirm(outcome)) ? await send({ line: text, confirmed: "yes" }) : { output: "(cancelled)" };
    }
  } catch {
    outcome = { output: "(error) The console did not answer. The command may have been executed.", is_error: true };
  }
  reply.replaceWith(create("pre", outcome.is_error ? "reply error" : "reply", outcome.output));
  if (outcome.label) place.textContent = outcome.label;
  output.scrollTop = output.scrollHeight;
}

form.addEventListener("submit", async (event) => {
  event.preventDefault();
  await completion;
  const text = line.value.trim();
  if (!text) return;
  position = history.length;
  const reply = create("p", "loading", "Waiting");
  const echo = create("pre", "request", `${place.textContent} ${text}`);
  output.append(echo, reply);
  while (output.children.length > 2 * MAX_ENTRIES) output.firstElementChild.remove();
  output.scrollTop = output.scrollHeight;
  line.value = "";
  showHelp();
  queue = queue.then(() => execute(text, echo, reply));
});

line.addEventListener("keydown", (event) => {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (step) {
    position = Math.max(0, Math.min(history.length, position + step));
    line.value = history[position] ?? "";
    showHelp();
  } else if (event.key === "Tab" && !event.shiftKey && line.value) {
    completion = complete();
  } else {
    return;
  }
  event.preventDefault();
});
line.addEventListener("input", showHelp);

function reconnect() {
  isConnected = false;
  place.textContent = `${target.value}>`;
}
target.addEventListener("change", () => (queue = queue.then(reconnect)));
reconnect();
showHelp();
