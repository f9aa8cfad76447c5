// The entry point. It owns the page's state, refreshes it from the node, and renders it.
import { account, canAct, howToSeeMore, signInForm } from "./account.js";
import { IS_HTTPS, Refusal, credential, messageOf, setCredential } from "./api.js";
import { banners, findings } from "./attention.js";
import { CHANGED_EVENT } from "./dialog.js";
import { element, update } from "./dom.js";
import { clearFilter, filterFields, filteredView } from "./filter.js";
import { clauses, duration } from "./format.js";
import { load } from "./snapshot.js";
import { content, currentRoute, navigation } from "./tabs.js";

const REFRESH_MS = 2000;
const HIDDEN_REFRESH_MS = 10000;
/** The node's response grows with its fleet, so the page of a large one refreshes less often. */
const REFRESH_MS_PER_MEMBER = 5;

const root = /** @type {HTMLElement} */ (document.getElementById("page"));

/** @type {Snapshot | null} */
let snapshot = null;
let loadedAtMs = 0;
/** @type {unknown} The error of the last refresh. */
let failure = null;
let isSigningIn = false;
/** The number of the latest refresh. The result of an earlier one may belong to another tab or credential. */
let generation = 0;
let timer = 0;

async function refresh() {
  if (isSigningIn) return;
  clearTimeout(timer);
  const started = ++generation;
  const [result] = await Promise.allSettled([load(currentRoute())]);
  if (started !== generation) return;
  failure = result.status === "rejected" ? result.reason : null;
  if (IS_HTTPS && failure instanceof Refusal && failure.status === 401) {
    showSignIn(credential() && failure.message);
    return;
  }
  if (result.status === "fulfilled") {
    snapshot = result.value;
    loadedAtMs = Date.now();
  }
  const usualMs = document.hidden ? HIDDEN_REFRESH_MS : REFRESH_MS;
  timer = setTimeout(refresh, Math.max(usualMs, REFRESH_MS_PER_MEMBER * (snapshot?.fleet?.members.length ?? 0)));
  render();
}

/** @param {string | null} refusal */
function showSignIn(refusal) {
  setCredential(null);
  generation++;
  snapshot = null;
  isSigningIn = true;
  const form = signInForm(refusal, secret => {
    setCredential(secret);
    isSigningIn = false;
    refresh();
  });
  document.title = "Sign in – DWCP";
  root.replaceChildren(element("header.top", element("h1", "DWCP")), element("main", form));
  form.querySelector("input")?.focus();
}

function render() {
  const all = [...failure ? [failureFinding()] : [], ...snapshot ? findings(snapshot) : []];
  const name = snapshot?.fleet?.node ?? snapshot?.status.node_id ?? "";
  const header = element("header.top", element("h1", "DWCP ", element("span", name)));
  // Old data stays visible, but without the colours that would suggest that it still holds.
  const main = element(failure ? "main.stack.stale" : "main.stack", banners(all));
  if (snapshot && !snapshot.caller.role) {
    main.append(howToSeeMore(snapshot));
  } else if (snapshot) {
    const view = { ...filteredView(snapshot, currentRoute()), canAct: canAct(snapshot.caller) };
    header.append(navigation(snapshot, view), account(snapshot.caller, () => showSignIn(null)));
    main.append(filterFields(), content(snapshot, view));
  }
  document.title = all.length ? `${all[0].title} – DWCP ${name}` : `DWCP ${name}`;
  update(root, element("div", header, main));
}

/** @returns {import("./attention.js").Finding} */
function failureFinding() {
  const title = failure instanceof Refusal ? "The node refuses requests" : "The node is not answering";
  const age = snapshot && `the data shown is ${duration((Date.now() - loadedAtMs) / 1000)} old`;
  return { key: "failure", tone: "bad", title, detail: clauses(messageOf(failure), age) };
}

root.addEventListener("input", () => {
  if (snapshot) render();
});
addEventListener("hashchange", () => {
  clearFilter();
  if (snapshot) render();
  scrollTo(0, 0);
  refresh();
});
addEventListener(CHANGED_EVENT, refresh);
document.addEventListener("visibilitychange", refresh);
refresh();
