// Comforts for a form, which also works without them: the command follows the entries, a file that
// is too large is refused before it is sent, and leaving the page empties the value.
"use strict";

{
  const VALUE_LIMIT = 511999;
  const UNSENT = ["value", "file", "token", "request_id", "seen"];
  const form = document.querySelector(".editing form");
  const command = document.querySelector("#same code");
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
    const { source, value, file } = form.elements;
    if (!value) return;
    const size = file.files[0]?.size ?? 0;
    const fits = source.value !== "file" || size <= VALUE_LIMIT;
    value.required = source.value === "typed";
    file.required = source.value === "file";
    file.disabled = source.value !== "file";
    file.setCustomValidity(fits ? "" : "A value has at most 511,999 bytes.");
  };

  form.addEventListener("input", (event) => {
    checkValue();
    if (!UNSENT.includes(event.target.name)) showCommand().catch(() => {});
  });
  addEventListener("pagehide", () => {
    for (const field of form.querySelectorAll("#value, #file")) field.value = "";
  });
  checkValue();
}
