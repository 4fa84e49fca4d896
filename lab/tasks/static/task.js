// Tells the lab which hints were opened, and shows that a check is running. Without this script,
// hints and buttons work too, but opened hints are not counted.
"use strict";

document.addEventListener("toggle", ({ target }) => {
  if (target.open && target.dataset.hint) fetch(`/task/hints/${target.dataset.hint}`, { method: "POST" });
}, true);

let isChecking = false;

document.addEventListener("submit", (event) => {
  if (!event.target.action.endsWith("/task/check")) return;
  if (isChecking) event.preventDefault();
  isChecking = true;
  document.getElementById("checking").textContent = "Checking …";
});

window.addEventListener("pageshow", () => {
  isChecking = false;
  document.getElementById("checking").textContent = "";
});
