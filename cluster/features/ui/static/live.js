// Keeps a page up to date, and adds buttons that copy its commands. Without this script the page
// shows the same content and changes when it is loaded again.
//
// Parts with `data-live` are changed in place, so focus, scroll positions and open <details> stay.
// The header says "live" only while the page shows what the managers said last.
"use strict";

const LATE_MS = 5000; // how much later than announced a drawing may arrive
const LIVE_S = 5; // a page that is drawn less often is not called live
const state = document.getElementById("live");
const BEGAN_WITH_FAILURE = document.getElementById("failure") !== null;
let latest = null; // a drawing that is not shown completely yet
let silence = "paused: connecting"; // why no drawings arrive, or ""
let pauseS = 0; // the time between two drawings
let lateTimer = 0;
let stream = null;

function addCopyButtons(within) {
  for (const line of within.querySelectorAll("[data-copy]")) {
    const button = document.createElement("button");
    button.type = "button";
    button.textContent = "Copy";
    button.setAttribute("aria-label", `Copy: ${line.textContent}`);
    line.after(button);
  }
}

document.addEventListener("click", async ({ target }) => {
  if (!target.matches("[data-copy] + button")) return;
  await navigator.clipboard.writeText(target.previousElementSibling.textContent);
  target.textContent = "Copied";
  setTimeout(() => { target.textContent = "Copy"; }, 2000);
});

// Rows and links are matched by what they stand for, so that focus stays on the same object.
function keyOf(node) {
  if (node.nodeType !== Node.ELEMENT_NODE) return node.nodeName;
  const name = node.matches("tr, li") ? node.querySelector("a")?.pathname : node.pathname;
  return `${node.nodeName} ${node.id} ${name ?? ""}`;
}

function updateAttributes(shown, fresh) {
  const isReaders = (name) => name === "open" && shown.matches("details");
  for (const { name } of [...shown.attributes]) {
    if (!fresh.hasAttribute(name) && !isReaders(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (shown.getAttribute(name) !== value && !isReaders(name)) shown.setAttribute(name, value);
  }
}

// Makes `shown` equal to `fresh`. Returns false if it left text alone that the reader has selected.
function update(shown, fresh) {
  if (shown.isEqualNode(fresh)) return true;
  if (shown.nodeType !== Node.ELEMENT_NODE) {
    if (isSelected(shown)) return false;
    shown.nodeValue = fresh.nodeValue;
    return true;
  }
  const unused = Map.groupBy(shown.childNodes, keyOf);
  const pairs = [...fresh.childNodes].map((child) => [unused.get(keyOf(child))?.shift(), child]);
  const gone = [...unused.values()].flat();
  if (gone.some(isSelected)) return false;
  gone.forEach((child) => child.remove());
  updateAttributes(shown, fresh);
  let complete = true;
  let place = shown.firstChild;
  for (const [old, child] of pairs) {
    if (old && !update(old, child)) complete = false;
    if (old === place) place = place.nextSibling;
    else shown.insertBefore(old ?? document.importNode(child, true), place);
  }
  return complete;
}

function isSelected(node) {
  const selection = getSelection();
  return !selection.isCollapsed && selection.containsNode(node, true);
}

function showLatest() {
  if (latest !== null) {
    const focused = document.activeElement;
    const parts = (page) => [...page.querySelectorAll("main [data-live]")];
    const ids = (page) => parts(page).map((part) => part.id).join();
    const isSamePage = ids(document) === ids(latest);
    const [shown, fresh] = [document, latest].map((page) =>
      isSamePage ? parts(page) : [page.querySelector("main")]);
    document.title = latest.title;
    if (!shown.map((part, at) => update(part, fresh[at])).includes(false)) latest = null;
    // A row that moved has lost the focus.
    if (focused !== document.activeElement) focused?.focus({ preventScroll: true });
    document.dispatchEvent(new Event("updated"));
  }
  const pace = pauseS > LIVE_S ? `updates every ${Math.round(pauseS)} s` : "live";
  const text = silence || (latest === null ? pace : "paused while text is selected");
  if (state.textContent !== text) state.textContent = text;
  state.classList.toggle("on", text === "live");
}

function setSilence(why) {
  clearTimeout(lateTimer);
  silence = why;
  showLatest();
}

function connect() {
  const source = new EventSource(location.href);
  source.onmessage = (event) => {
    const page = new DOMParser().parseFromString(event.data, "text/html");
    // The page behind an error may need its own styles and scripts, or must not be polled.
    if (BEGAN_WITH_FAILURE && !page.getElementById("failure")) {
      source.close();
      location.reload();
      return;
    }
    latest = page;
    addCopyButtons(latest);
    setSilence("");
  };
  // Follows each drawing, changed or not, with the seconds until the next one.
  source.addEventListener("drawn", (event) => {
    pauseS = Number(event.data);
    setSilence("");
    const late = () => setSilence("paused: waiting for the managers");
    lateTimer = setTimeout(late, pauseS * 1000 + LATE_MS);
  });
  // The managers audit each refusal, so only the reader repeats the request.
  source.addEventListener("refused", () => {
    source.close();
    document.removeEventListener("visibilitychange", follow);
    setSilence("paused: updates when you reload");
  });
  source.onerror = () => setSilence("paused: run `strongroom ui` again if it has ended");
  return source;
}

function follow() {
  stream?.close();
  stream = document.hidden ? null : connect();
  setSilence("paused: connecting");
}

addCopyButtons(document);

if (state !== null && !document.querySelector("[data-still]")) {
  document.addEventListener("visibilitychange", follow);
  document.addEventListener("selectionchange", showLatest);
  follow();
}
