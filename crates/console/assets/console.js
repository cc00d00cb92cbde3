// Refreshes the live elements of a page while it is visible, fits its tables to the window, copies commands, and
// switches the theme. Pages work without it.
"use strict";

const REFRESH_TIMEOUT_MS = 5000;
const FOCUSABLE = "a[href], button, input, select, textarea, summary, [tabindex]";
const COPIED_SHOWN_MS = 1500;
const root = document.documentElement;
root.classList.add("scripted");

/**
 * The markup that each live element last received, by id.
 * @type {Map<string, string>}
 */
const received = new Map();
let lastRefresh = Date.now();
let isPointerDown = false;

/**
 * Stacks the cells of each table that is wider than its container, and labels them with the headings of their columns.
 * @param {ParentNode} parent
 */
function fitTables(parent) {
  const containers = [...parent.querySelectorAll(".scroll:has(> table)")];
  for (const container of containers) container.classList.remove("stacked");
  for (const container of containers.filter((one) => one.scrollWidth > one.clientWidth)) {
    container.classList.add("stacked");
    const headings = [...container.querySelectorAll("thead th")].map((heading) => heading.textContent);
    for (const cell of container.querySelectorAll("td")) {
      const heading = headings[cell.cellIndex];
      if (heading) cell.dataset.label = heading;
    }
  }
}

/** @param {Element} button */
async function copyCommand(button) {
  const command = button.parentElement?.querySelector("code");
  if (!command) return;
  try {
    await navigator.clipboard.writeText(command.textContent ?? "");
    button.textContent = "Copied";
    setTimeout(() => (button.textContent = "Copy"), COPIED_SHOWN_MS);
  } catch {
    // A page without TLS has no clipboard unless it is on loopback. The user can copy the selection.
    getSelection()?.selectAllChildren(command);
  }
}

/**
 * Replaces the content of a live element, and keeps its focus, scroll positions and open details.
 * @param {Element} element
 * @param {Element} fresh
 */
function replace(element, fresh) {
  const focused = [...element.querySelectorAll(FOCUSABLE)].find((one) => one === document.activeElement);
  // Focus must not move to another control that now has the same position.
  const describe = (/** @type {Element} */ one) =>
    one.getAttribute("href") ?? one.getAttribute("aria-label") ?? one.textContent?.replace(/\d+/g, "");
  const twins = (/** @type {Element} */ one) =>
    [...element.querySelectorAll(FOCUSABLE)].filter((other) => describe(other) === describe(one));
  const position = focused ? twins(focused).indexOf(focused) : -1;
  const scrolling = () => [...element.querySelectorAll(".scroll, figure, pre")];
  const offsets = scrolling().map((one) => [one.scrollLeft, one.scrollTop]);
  const open = [...element.querySelectorAll("details")].map((one) => one.open);

  element.replaceChildren(...fresh.childNodes);

  element.querySelectorAll("details").forEach((one, at) => (one.open = open[at] ?? one.open));
  fitTables(element);
  scrolling().forEach((one, at) => one.scrollTo(offsets[at]?.[0] ?? 0, offsets[at]?.[1] ?? 0));
  const successor = focused && twins(focused)[position];
  if (successor instanceof HTMLElement) successor.focus({ preventScroll: true });
}

/** @param {Document} page */
function update(page) {
  const selection = getSelection();
  for (const element of document.querySelectorAll("[data-live]")) {
    const fresh = page.getElementById(element.id);
    if (!fresh || received.get(element.id) === fresh.innerHTML) continue;
    // Replacing an element would lose a click or a selection that is in progress.
    const isSelected = selection && !selection.isCollapsed && element.contains(selection.anchorNode);
    const isInUse = isSelected || (isPointerDown && element.matches(":hover"));
    element.classList.toggle("paused", Boolean(isSelected));
    if (isInUse) continue;
    received.set(element.id, fresh.innerHTML);
    replace(element, fresh);
  }
}

/** @param {string | null} reason Why the page is out of date, or null if it is current. */
function showOffline(reason) {
  const notice = document.getElementById("offline");
  const text = notice?.querySelector("p");
  if (!notice || !text) return;
  notice.hidden = reason === null;
  document.body.classList.toggle("offline", reason !== null);
  text.textContent = `${reason} This page is stale, ${Math.round((Date.now() - lastRefresh) / 1000)} s old.`;
}

/** @param {string} url */
async function refresh(url) {
  try {
    const response = await fetch(url, { redirect: "error", signal: AbortSignal.timeout(REFRESH_TIMEOUT_MS) });
    if (!response.ok) return showOffline("This page is no longer available. Reload it.");
    update(new DOMParser().parseFromString(await response.text(), "text/html"));
    lastRefresh = Date.now();
    showOffline(null);
  } catch {
    showOffline("The console is not responding.");
  }
}

async function keepCurrent() {
  const { refresh: url, interval } = document.body.dataset;
  while (url) {
    await new Promise((resolve) => setTimeout(resolve, Number(interval) * 1000));
    if (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
      showOffline("Refreshing.");
    }
    await refresh(url);
  }
}

function offerThemes() {
  const button = document.getElementById("theme");
  if (!button) return;
  const isDark = () => (root.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches && "dark")) === "dark";
  const relabel = () => (button.textContent = isDark() ? "Light theme" : "Dark theme");
  relabel();
  matchMedia("(prefers-color-scheme: dark)").addEventListener("change", relabel);
  button.hidden = false;
  button.addEventListener("click", () => {
    root.dataset.theme = isDark() ? "light" : "dark";
    localStorage.setItem("theme", root.dataset.theme);
    relabel();
  });
}

addEventListener("pointerdown", () => (isPointerDown = true));
for (const type of ["pointerup", "pointercancel", "contextmenu"]) addEventListener(type, () => (isPointerDown = false));
addEventListener("click", (event) => {
  if (!(event.target instanceof Element)) return;
  const { target } = event;
  if (target.matches(".copy")) void copyCommand(target);
  if (target.matches("#menu")) target.ariaExpanded = String(target.ariaExpanded !== "true");
  if (target.closest("[data-back]") && history.length > 1) {
    event.preventDefault();
    history.back();
  }
});
// The plan below the choices must describe them, so a changed choice is checked at once.
addEventListener("change", (event) => {
  const form = event.target instanceof Element && event.target.closest("form#choices");
  if (form instanceof HTMLFormElement) form.requestSubmit();
});
addEventListener("resize", () => fitTables(document));
addEventListener("toggle", () => fitTables(document), { capture: true });
addEventListener("DOMContentLoaded", () => {
  fitTables(document);
  void keepCurrent();
  offerThemes();
});

// This runs before the first paint, and last, because a browser that blocks storage throws here.
const savedTheme = localStorage.getItem("theme");
if (savedTheme) root.dataset.theme = savedTheme;
