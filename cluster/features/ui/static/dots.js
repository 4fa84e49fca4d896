// Draws a line from each manager to its nodes, and lets a dot travel for each version that a manager
// sent since the picture was drawn last. The picture is complete without this script.
"use strict";

(() => {
  const TRAVEL_MS = 1600;
  const APART_MS = 250;
  const AT_ONCE = 24;
  const still = matchMedia("(prefers-reduced-motion: reduce)");
  let sent = null;

  function element(name, attributes) {
    const made = document.createElementNS("http://www.w3.org/2000/svg", name);
    for (const [key, value] of Object.entries(attributes)) made.setAttribute(key, value);
    return made;
  }

  // Returns an SVG path from a manager to a node above or below it, or "" without that manager.
  function route(name, node) {
    const managers = [...document.querySelectorAll(".picture .manager:not(.lost)")];
    const manager = managers.find((card) => card.dataset.manager === name);
    if (manager === undefined) return "";
    const [origin, from, to] = [node.closest(".picture"), manager, node].map((element) =>
      element.getBoundingClientRect());
    const [start, end] = (to.top > from.top ? [from.bottom, to.top] : [from.top, to.bottom])
      .map((y) => y - origin.top);
    const [left, right] = [from, to].map((box) => box.left + box.width / 2 - origin.left);
    const half = (start + end) / 2;
    return `M${left} ${start}C${left} ${half} ${right} ${half} ${right} ${end}`;
  }

  function drawCables() {
    const nodes = [...document.querySelectorAll("#picture:not(.stale) .node")];
    const routes = nodes.map((node) => route(node.dataset.to, node)).filter(Boolean);
    document.querySelector(".cables")?.replaceChildren(...routes.map((d) => element("path", { d })));
  }

  function travel(d, label, starts) {
    const path = element("path", { d });
    const length = path.getTotalLength();
    const size = parseFloat(getComputedStyle(document.getElementById("picture")).fontSize) * 1.2;
    const dot = element("g", { class: "dot" });
    const last = Math.max(path.getPointAtLength(0).x, path.getPointAtLength(length).x);
    const isAtRight = last > document.querySelector(".picture").clientWidth * 0.6;
    const side = isAtRight ? { x: -size, "text-anchor": "end" } : { x: size };
    const text = element("text", { ...side, y: size / 3, "font-size": size });
    text.textContent = label;
    dot.append(element("circle", { r: size / 2 }), text);
    const step = (now) => {
      const way = (now - starts) / TRAVEL_MS;
      const layer = document.querySelector(".dots"); // the page may have changed meanwhile
      if (way >= 1 || layer === null) {
        dot.remove();
        return;
      }
      if (way >= 0) {
        const at = path.getPointAtLength(length * way * way * (3 - 2 * way));
        dot.setAttribute("transform", `translate(${at.x} ${at.y})`);
        if (dot.parentNode !== layer) layer.append(dot);
      }
      requestAnimationFrame(step);
    };
    requestAnimationFrame(step);
  }

  function follow() {
    drawCables();
    const present = new Map();
    let started = 0;
    for (const delivery of document.querySelectorAll(".picture [data-sent]")) {
      const { sent: key, at, label, from } = delivery.dataset;
      present.set(key, at);
      if (sent === null || sent.get(key) === at || still.matches || started >= AT_ONCE) continue;
      const d = route(from, delivery.closest(".node"));
      if (d) travel(d, label, performance.now() + APART_MS * started++);
    }
    sent = present;
  }

  document.addEventListener("updated", follow);
  addEventListener("resize", drawCables);
  follow();
})();
