// Defines the changes of transfers and orders: when each applies, its confirmation and its request.
import { change } from "./api.js";
import { counted, path } from "./format.js";
import { hasEnded } from "./states.js";

/** @param {Api.Transfer} transfer */
export function transferActions(transfer) {
  const route = `/transfers/${transfer.id}`;
  const subject = `transfer ${transfer.id} (${path(transfer.sources[0])}, with ${transfer.peer})`;
  return pauseAndCancel(transfer, subject,
    action => action === "cancel" ? change("DELETE", route) : change("POST", `${route}/${action}`));
}

/** @param {Api.Order} order */
export function orderActions(order) {
  // The card of a release has these actions, with their effects on the sites.
  if (order.release && order.in_force_for) return [];
  const subject = `order ${order.id} (${order.path} to ${order.into} at ${counted(order.receivers.length, "site")})`;
  return pauseAndCancel(order, subject, action => change("PATCH", `/orders/${order.id}`, { action }));
}

/**
 * @param {{state: string}} transfer A transfer or an order.
 * @param {string} subject @param {(action: Api.OrderAction) => Promise<unknown>} send
 * @returns {Action[]}
 */
function pauseAndCancel(transfer, subject, send) {
  if (hasEnded(transfer)) return [];
  /** @type {(action: Api.OrderAction, label: string, description: string) => Action} */
  const define = (action, label, description) => ({
    label,
    question: `Do you want to ${action} ${subject}?`,
    description,
    isDestructive: action === "cancel",
    perform: () => send(action).then(() => `The node will ${action} it.`),
  });
  return [
    transfer.state === "paused" ? define("resume", "Resume", "It continues, and reuses the data that has arrived.")
      : define("pause", "Pause", "It moves no data until you resume it. Partial files are preserved."),
    define("cancel", "Cancel transfer", "It ends and cannot be resumed. Partial files may be deleted, and complete ones stay."),
  ];
}
