// Offers actions as buttons, asks for confirmation, and shows the node's response. The dialog is outside the part of the
// document that a refresh changes, so it sends exactly the request that it describes.
import { Refusal, messageOf } from "./api.js";
import { element, withAttributes } from "./dom.js";
import { button, facts, note } from "./widgets.js";

/** The window gets this event after the node has answered an action. */
export const CHANGED_EVENT = "dwcp-changed";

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
function openDialog(action) {
  const dialog = withAttributes({ "aria-labelledby": "question" }, document.createElement("dialog"));
  const result = withAttributes({ role: "status" }, element("div"));
  const close = button("Close", event => {
    if (!isRepeated(event)) dialog.close();
  });
  const confirm = button(action.label, async event => {
    if (isRepeated(event)) return;
    confirm.remove();
    close.focus();
    result.replaceChildren(note("Waiting for the node…"));
    result.replaceChildren(await perform(action));
    // The user may have closed the dialog during a long repair, and must not miss a refusal.
    if (!dialog.open) show(dialog);
    dispatchEvent(new Event(CHANGED_EVENT));
  });
  confirm.className = action.isDestructive ? "primary destructive" : "primary";
  // The first button gets the focus, so a second press of Enter changes nothing.
  dialog.append(
    withAttributes({ id: "question" }, element("h2", action.question)),
    element("div",
      element("p", action.effect),
      action.impact && facts({ "Sites that change": action.impact.sites, "What is deleted": action.impact.deletes })),
    result,
    element("div.buttons", close, confirm));
  dialog.addEventListener("close", () => {
    if (!dialog.open) dialog.remove();
  });
  show(dialog);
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

/** @param {Action} action */
async function perform(action) {
  try {
    return element("div.result.active", element("strong", "Accepted"), await action.perform());
  } catch (error) {
    if (error instanceof Refusal && error.status < 500) {
      return element("div.result.bad", element("strong", "Refused"), error.message);
    }
    // After a timeout or a lost connection, the node may have made the change.
    const advice = note("The change may still take effect. Check the page before you repeat it.");
    return element("div.result.warning", element("strong", "Not confirmed"), messageOf(error), advice);
  }
}
