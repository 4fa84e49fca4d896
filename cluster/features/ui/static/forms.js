// Comforts for a form, which also works without them: the command follows the entries, a file that
// is too large is refused before it is sent, secrets can be searched, and leaving the page empties
// the value.
"use strict";

{
  const VALUE_LIMIT = 511999;
  const UNSENT = ["value", "file", "token", "request_id", "seen"];
  const form = document.querySelector(".editing form");
  const command = document.querySelector("#same code");
  const find = form.querySelector("#find");
  let newest = 0;

  const showCommand = async () => {
    const entries = [...new FormData(form)].filter(([name]) => !UNSENT.includes(name));
    const turn = ++newest;
    const response = await fetch(`${form.getAttribute("action")}?${new URLSearchParams(entries)}`, {
      headers: { accept: "text/plain" },
    });
    const line = await response.text();
    if (!response.ok || turn !== newest) return;
    command.textContent = line;
    command.nextElementSibling?.setAttribute("aria-label", `Copy: ${line}`);
  };

  const checkValue = () => {
    const { source, value, file, kind } = form.elements;
    if (kind) kind.required = source.value === "generated" || !value;
    if (!value) return;
    const size = file.files[0]?.size ?? 0;
    const fits = source.value !== "file" || size <= VALUE_LIMIT;
    value.required = source.value === "typed";
    file.required = source.value === "file";
    file.disabled = source.value !== "file";
    file.setCustomValidity(fits ? "" : "A value has at most 511,999 bytes.");
  };

  // The managers search; what is ticked stays in the list.
  const showFound = async () => {
    const text = find.value;
    const response = await fetch(`${form.getAttribute("action")}?${new URLSearchParams({ find: text })}`);
    const page = new DOMParser().parseFromString(await response.text(), "text/html");
    if (!response.ok || text !== find.value) return;
    const list = form.querySelector(".many");
    const ticked = [...list.querySelectorAll("label:has(:checked)")];
    const names = new Set(ticked.map((label) => label.control.value));
    const found = [...page.querySelectorAll(".many label")].filter((label) => !names.has(label.control.value));
    list.replaceChildren(...ticked, ...found);
    form.querySelector("#found").textContent = page.querySelector("#found").textContent;
  };

  if (find) {
    find.hidden = false;
    find.addEventListener("input", () => showFound().catch(() => {}));
    find.addEventListener("keydown", (event) => event.key === "Enter" && event.preventDefault());
  }
  form.addEventListener("input", (event) => {
    checkValue();
    if (!UNSENT.includes(event.target.name)) showCommand().catch(() => {});
  });
  addEventListener("pagehide", () => {
    for (const field of form.querySelectorAll("#value, #file")) field.value = "";
  });
  checkValue();
}
