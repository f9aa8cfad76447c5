// Offers actions as buttons, asks for confirmation, and shows the node's response. The dialog is outside the part of the
// document that a refresh changes, so it sends exactly the request that it describes.
import { Refusal, change, messageOf } from "./api.js";
import { element, withAttributes } from "./dom.js";
import { button, facts, note } from "./widgets.js";

/** The window gets this event after the node has answered an action. */
export const CHANGED_EVENT = "dwcp-changed";
const EFFECT_CHANGED = "urn:dwcp:problem:effect-changed";

/**
 * The buttons of these actions, if the user may act.
 * @param {View} view @param {Action[]} actions
 */
export function actionButtons(view, actions) {
  if (!view.canAct || !actions.length) return null;
  return element("div.buttons", actions.map(action => {
    const offer = button(action.label, () => openDialog(action));
    offer.classList.toggle("destructive", Boolean(action.isDestructive));
    return offer;
  }));
}

/** @param {Action} action */
async function openDialog(action) {
  const dialog = withAttributes({ "aria-labelledby": "question" }, document.createElement("dialog"));
  const description = element("div", element("p", action.description));
  const result = withAttributes({ role: "status" }, element("div"));
  const close = button("Close", event => {
    if (!isRepeated(event)) dialog.close();
  });
  // The first button gets the focus, so a second press of Enter changes nothing.
  const buttons = element("div.buttons", close);
  dialog.append(withAttributes({ id: "question" }, element("h2", action.question)), description, result, buttons);
  dialog.addEventListener("close", () => {
    if (!dialog.open) dialog.remove();
  });
  show(dialog);

  /**
   * Shows the action's effect, and offers to confirm exactly that.
   * @param {Content} reason Why it is shown again.
   */
  async function offer(reason) {
    /** @type {string | undefined} */
    let token;
    if (action.command) {
      description.replaceChildren(note("Asking the node what would change…"));
      try {
        /** @type {Api.ReleaseEffect} */
        const effect = await change("POST", "/releases/preview", action.command);
        description.replaceChildren(describe(effect));
        token = effect.token;
      } catch (error) {
        description.replaceChildren();
        return result.replaceChildren(refusal(messageOf(error)));
      }
    }
    result.replaceChildren(reason ? refusal(reason) : "");
    const confirm = button(action.label, async event => {
      if (isRepeated(event)) return;
      confirm.remove();
      close.focus();
      result.replaceChildren(note("Waiting for the node…"));
      const outcome = await perform(action, token);
      if (outcome) result.replaceChildren(outcome);
      else await offer("Nothing was changed, because the effect is no longer the one that you confirmed. The new one is above.");
      // The user may have closed the dialog during a long repair, and must not miss a refusal.
      if (!dialog.open) show(dialog);
      dispatchEvent(new Event(CHANGED_EVENT));
    });
    confirm.className = action.isDestructive ? "primary destructive" : "primary";
    return buttons.append(confirm);
  }
  await offer(null);
}

/** @param {Api.ReleaseEffect} effect */
function describe({ summary, changes, notes, deletes }) {
  /** @type {(times: Api.ReleaseChangeTime[]) => HTMLElement[] | null} */
  const lines = times => {
    const chosen = changes.filter(({ when }) => times.includes(when));
    return chosen.length ? chosen.map(({ sites, text }) => element("div", `${sites.join(", ")}: ${text}`)) : null;
  };
  return element("div", facts({
    "Afterwards": summary,
    "Sites that change": lines(["now", "anyway"]) ?? "None.",
    "What is deleted": deletes,
    "Later": lines(["pause", "window", "recovery"]),
    "Holds and halts": notes.length ? notes.map(text => element("div", text)) : null,
  }), changes.length > 0 && note("This assumes that every hook succeeds."));
}

/** @param {Content} reason */
function refusal(reason) {
  return element("div.result.bad", element("strong", "Refused"), reason);
}

/**
 * The second click of a double click may land on a button that has only just appeared under the pointer.
 * @param {MouseEvent} event
 */
function isRepeated(event) {
  return event.detail > 1;
}

/** @param {HTMLDialogElement} dialog */
function show(dialog) {
  document.body.append(dialog);
  dialog.showModal();
}

/**
 * Sends the request, and describes its result. That is null if the effect differs from the confirmed one.
 * @param {Action} action @param {string | undefined} token
 */
async function perform(action, token) {
  try {
    return element("div.result.active", element("strong", "Accepted"), await action.perform(token));
  } catch (error) {
    if (error instanceof Refusal && error.type === EFFECT_CHANGED) return null;
    if (error instanceof Refusal && error.status < 500) return refusal(error.message);
    // After a timeout or a lost connection, the node may have made the change.
    const advice = note("The change may still take effect. Check the page before you repeat it.");
    return element("div.result.warning", element("strong", "Not confirmed"), messageOf(error), advice);
  }
}
