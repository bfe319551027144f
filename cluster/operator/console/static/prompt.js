// The command prompt: history, completion, and help for the command that is being typed.
import { request } from "./console.js";

const MAX_HISTORY = 200;
const MAX_ENTRIES = 200;
const MAX_SUGGESTIONS = 10;
const REPLY_TIMEOUT_MS = 60_000;
// Lines that may hold a password are left out of the history, as in redis-cli.
const SECRET = /^\s*(auth|hello|acl\s+setuser|config\s+set\s.*(pass|auth|secret)|migrate\s.*auth)/i;

const [form, line, output, help, place, target] = ["prompt", "line", "output", "help", "place", "target"].map((id) =>
  document.getElementById(id),
);
const name = crypto.getRandomValues(new Uint32Array(4)).join("-");
const history = JSON.parse(sessionStorage.getItem("history") ?? "[]");
let position = history.length;
let commands = {};
let isConnected = false;
let queue = Promise.resolve();

function create(tag, className, text) {
  return Object.assign(document.createElement(tag), { className, textContent: text });
}

/** Return the command that a line begins with, and the words that its last one may become. */
function analyze(text) {
  const words = text.trimStart().toUpperCase().split(/\s+/);
  const command = [words.slice(0, 2).join(" "), words[0]].find((each) => Object.hasOwn(commands, each));
  const prefix = words.join(" ");
  const names = Object.keys(commands).filter((each) => each.startsWith(prefix) && each.split(" ").length === words.length);
  const keywords = words.length > 1 && words.at(-1) && command ? commands[command].keywords : [];
  const candidates = [...names.map((each) => each.split(" ").at(-1)), ...keywords.filter((each) => each.startsWith(words.at(-1)))];
  return { command, word: words.at(-1), candidates: words[0] ? candidates.sort() : [] };
}

function showHelp() {
  const { command, word, candidates } = analyze(line.value);
  help.replaceChildren();
  if (command) {
    const { syntax, summary, complexity } = commands[command];
    help.append(create("code", "", `${command} ${syntax}`), create("p", "muted", `${summary} ${complexity}`));
  }
  const others = candidates.filter((each) => each !== word);
  if (others.length) {
    help.append(create("p", "suggestions", others.slice(0, MAX_SUGGESTIONS).join("  ") + (others[MAX_SUGGESTIONS] ? "  …" : "")));
  }
}

/** Extend the last word as far as all candidates agree. Return false if that changes nothing. */
function complete() {
  const { word, candidates } = analyze(line.value);
  if (!candidates.length) return false;
  let shared = candidates[0];
  while (!candidates.every((each) => each.startsWith(shared))) shared = shared.slice(0, -1);
  if (shared === word && candidates.length > 1) return false;
  line.value = line.value.slice(0, line.value.length - word.length) + shared + (candidates.length > 1 ? "" : " ");
  return true;
}

async function execute(text, reply) {
  const body = new URLSearchParams({ name, line: text, ...(isConnected ? {} : { target: target.value }) });
  let outcome = { output: "(error) The console did not answer. The command may have been executed.", is_error: true };
  try {
    outcome = await (await request("/prompt", { method: "POST", body, signal: AbortSignal.timeout(REPLY_TIMEOUT_MS) })).json();
    isConnected = outcome.address !== null;
  } catch {
    // The outcome above says so.
  }
  reply.replaceWith(create("pre", outcome.is_error ? "reply error" : "reply", outcome.output));
  if (outcome.address) {
    place.textContent = `${outcome.address}${outcome.database ? `[${outcome.database}]` : ""}${outcome.is_in_transaction ? "(TX)" : ""}>`;
  }
  output.scrollTop = output.scrollHeight;
}

form.addEventListener("submit", (event) => {
  event.preventDefault();
  const text = line.value.trim();
  if (!text) return;
  if (text !== history.at(-1) && !SECRET.test(text)) history.push(text);
  history.splice(0, history.length - MAX_HISTORY);
  sessionStorage.setItem("history", JSON.stringify(history));
  position = history.length;
  const reply = create("p", "loading", "Waiting");
  output.append(create("pre", "request", `${place.textContent} ${text}`), reply);
  while (output.children.length > 2 * MAX_ENTRIES) output.firstElementChild.remove();
  output.scrollTop = output.scrollHeight;
  line.value = "";
  showHelp();
  queue = queue.then(() => execute(text, reply));
});

line.addEventListener("keydown", (event) => {
  const step = { ArrowUp: -1, ArrowDown: 1 }[event.key];
  if (step) {
    position = Math.max(0, Math.min(history.length, position + step));
    line.value = history[position] ?? "";
  } else if (event.key !== "Tab" || event.shiftKey || !complete()) {
    return; // With nothing to complete, Tab moves the focus as usual.
  }
  event.preventDefault();
  showHelp();
});
line.addEventListener("input", showHelp);

function reconnect() {
  isConnected = false;
  place.textContent = `${target.value}>`;
}
target.addEventListener("change", reconnect);
reconnect();

async function loadCommands() {
  const found = await (await request("/prompt/commands")).json();
  if (found.error) help.replaceChildren(create("p", "muted", `There is no help for commands. ${found.error}`));
  else if (!found.commands) document.addEventListener("refreshed", loadCommands, { once: true });
  else {
    commands = found.commands;
    showHelp();
  }
}
loadCommands();
