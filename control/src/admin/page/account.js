// The sign-in form, and the caller's name and role in the header.
import { IS_HTTPS, credential } from "./api.js";
import { element, withAttributes } from "./dom.js";
import { button, note } from "./widgets.js";

/**
 * The node accepts a change from a browser only with a key or a token. It checks the role itself, so this function
 * decides only whether buttons appear.
 * @param {Caller} caller
 */
export function canAct(caller) {
  return Boolean(credential()) && caller.role !== "read";
}

/** @param {Caller} caller @param {() => void} showSignIn Forgets the credential, and shows the form. */
export function account(caller, showSignIn) {
  if (!IS_HTTPS) return element("div.account", "Read-only: sign in over HTTPS to act");
  return element("div.account",
    element("span", `${caller.name} · ${canAct(caller) ? caller.role : "read-only"}`),
    button(credential() ? "Sign out" : "Sign in", showSignIn));
}

/**
 * What an account without a role sees below the node's health.
 * @param {Snapshot} snapshot
 */
export function howToSeeMore({ caller, health }) {
  return element("section.card",
    element("h2", `This node is ${health.status}`),
    note(`Your account (${caller.name}) has no role here, so the page shows no transfers, peers or releases.`),
    note("To see them, sign in over HTTPS with a key from", element("code", "sudo dwcp auth key create --name NAME --role read")),
    note("To show them to every account of this host, run", element("code", "sudo dwcp config set security.loopback_role=read")));
}

/** @param {string | null} refusal Why the last credential was not accepted. @param {(secret: string) => void} signIn */
export function signInForm(refusal, signIn) {
  // The field has no name, so even a submission without this script could not put the credential in a URL.
  const field = withAttributes({
    id: "credential",
    type: "password",
    autocomplete: "off",
    required: "",
    pattern: "\\s*[!-~]+\\s*",
    title: "An API key or a token has only ASCII characters and no spaces.",
  }, document.createElement("input"));
  const form = element("form.card",
    element("h2", `Sign in to ${location.hostname}`),
    element("label", "API key or token", field),
    refusal && withAttributes({ role: "alert" }, element("div.result.bad", refusal)),
    element("button.primary", "Sign in"),
    note("An administrator creates a key on the node:", element("code", "dwcp auth key create --name NAME --role operate")));
  form.addEventListener("submit", event => {
    event.preventDefault();
    signIn(field.value.trim());
  });
  return form;
}
