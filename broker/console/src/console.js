// The broker renders all pages. This script opens dialogs, shows the errors of forms in place, and
// keeps pages up to date. It never builds markup from text.
"use strict";

const REFRESH_MS = 5000;
const LIVE_MS = 1000;
const TYPING_MS = 300;
const LIVE_ROWS_MAX = 500;
const root = document.documentElement;
const parse = (text) => new DOMParser().parseFromString(text, "text/html");
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

if (localStorage.theme) root.dataset.theme = localStorage.theme;

function toast(text) {
  document.querySelector("#toast").textContent = text;
}

// Returns the page at an address, or null after it has shown why there is none.
async function load(url) {
  try {
    const response = await fetch(url);
    const page = parse(await response.text());
    if (response.status === 401) location.reload();
    toast(response.ok ? "" : "Not up to date: " + (page.querySelector(".problem") ?? page.body).textContent);
    return response.ok ? page : null;
  } catch {
    toast("Not up to date: the broker does not respond.");
    return null;
  }
}

async function refresh() {
  // A new page would lose the focus, the selection or the scrolled position.
  const isInUse = (main) =>
    document.hidden ||
    main.contains(document.activeElement) ||
    !getSelection().isCollapsed ||
    main.querySelector("dialog[open], details[open]") ||
    [...main.querySelectorAll(".scroll")].some((table) => table.scrollLeft > 0);
  for (let main; (main = document.querySelector("main[data-refresh]")); ) {
    await sleep(REFRESH_MS);
    const page = isInUse(main) ? null : await load(location.href);
    if (page && !isInUse(main)) main.replaceWith(page.querySelector("main"));
  }
}

async function follow() {
  const rows = document.querySelector("main tbody");
  for (let url = document.querySelector("[data-live]")?.dataset.live; url; ) {
    await sleep(LIVE_MS);
    const table = (document.hidden ? null : await load(url))?.querySelector("table");
    if (!table) continue;
    url = table.dataset.live;
    rows.prepend(...table.rows);
    while (rows.rows.length > LIVE_ROWS_MAX) rows.deleteRow(-1);
  }
}

// Shows what a destructive form would remove. Only the result of the latest call appears.
async function showImpact(form, delay) {
  const place = form?.querySelector("[data-impact]");
  if (!place) return;
  const call = (place.latestCall = {});
  place.textContent = "Checking what would be removed …";
  await sleep(delay);
  if (place.latestCall !== call) return;
  const fields = new URLSearchParams([...new FormData(form)].filter(([name]) => ["name", "value", "replace"].includes(name)));
  const page = await load(`${place.dataset.impact}&${fields}`);
  if (place.latestCall === call) place.replaceChildren(page?.querySelector(".impact") ?? "Failed to check what would be removed.");
}

async function submit(form, button) {
  let problem;
  button.disabled = true;
  try {
    const body = new URLSearchParams(new FormData(form));
    const response = await fetch(form.getAttribute("action"), { method: "POST", body });
    if (response.redirected) {
      sessionStorage.done = form.dataset.done ?? "";
      return location.assign(response.url);
    }
    const page = parse(await response.text());
    problem = response.status === 401 && form.dataset.done
      ? "The session has ended. Load the page again to log in."
      : (page.querySelector(".problem") ?? page.body).textContent;
  } catch {
    problem = "The broker does not respond. The change may still have taken effect.";
  }
  button.disabled = false;
  form.querySelector(".problem")?.remove();
  const alert = Object.assign(document.createElement("p"), { className: "problem", role: "alert", textContent: problem });
  (form.querySelector(".actions") ?? button).before(alert);
}

addEventListener("submit", (event) => {
  if (event.target.getAttribute("method") !== "post" || "plain" in event.target.dataset) return;
  event.preventDefault();
  submit(event.target, event.target.querySelector("button:not([type=button])"));
});

addEventListener("input", ({ target }) => {
  if (target.name === "value" || target.form?.elements.replace) showImpact(target.form, TYPING_MS);
});

addEventListener("click", ({ target }) => {
  const dialog = target.closest("[data-open]")?.nextElementSibling;
  dialog?.showModal();
  showImpact(dialog?.querySelector("form"), 0);
  target.closest("[data-close]")?.closest("dialog").close();
  if (target.closest("[data-switch-theme]")) {
    const isDark = root.dataset.theme ? root.dataset.theme === "dark" : matchMedia("(prefers-color-scheme: dark)").matches;
    localStorage.theme = root.dataset.theme = isDark ? "light" : "dark";
  }
});

addEventListener("keydown", (event) => {
  const search = document.querySelector("input[type=search]");
  if (event.key === "/" && search && !event.target.closest("input, textarea, select")) {
    event.preventDefault();
    search.focus();
  }
});

addEventListener("DOMContentLoaded", () => {
  if (sessionStorage.done) {
    toast(sessionStorage.done);
    setTimeout(toast, REFRESH_MS, "");
    delete sessionStorage.done;
  }
  refresh();
  follow();
});
