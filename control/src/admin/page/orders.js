// The orders that carry no listed release, and the progress of their receivers.
import { orderActions } from "./actions.js";
import { actionButtons } from "./dialog.js";
import { element, keyed } from "./dom.js";
import { between, bytes, clauses, due, rate, releaseName, spaced } from "./format.js";
import { carries, hasEnded } from "./states.js";
import { badge, card, facts, link, note, progress, rowLimit, table } from "./widgets.js";

/** The orders share these rows, so that a large order does not push the next one off the screen. */
const RECEIVER_ROWS = 10;

/** @param {Api.FleetView} fleet @param {View} view */
export function unfinishedOrders(fleet, view) {
  const orders = listedOrders(fleet, view).filter(order => !hasEnded(order));
  const rowsMax = rowLimit(view, Math.ceil(RECEIVER_ROWS / orders.length));
  return [
    orders.map(order => orderCard(order, view, { now: fleet.now, rowsMax })),
    fleet.orders_omitted > 0 && note(`The node has omitted ${fleet.orders_omitted} more orders.`),
  ];
}

/** @param {Api.FleetView} fleet @param {View} view */
export function endedOrders(fleet, view) {
  return card("ended-orders", "Ended orders", table({
    rows: listedOrders(fleet, view).filter(hasEnded),
    key: order => order.id,
    columns: [
      { title: "Order", kind: "name", cell: order => link("order", order.id) },
      { title: "State", kind: "state", cell: order => badge(order.state) },
      { title: "Receivers done", kind: "number", cell: receiversDone },
      { title: "Ended", kind: "number", cell: order => order.ended_at && `${between(order.ended_at, fleet.now)} ago` },
      { title: "Data", kind: "text", cell: order => description(order, fleet.now) },
    ],
  }));
}

/** @param {Api.Order} order @param {View} view @param {{now: string, rowsMax: number}} options */
export function orderCard(order, view, { now, rowsMax }) {
  /** @type {(item: Api.Order | Api.OrderPart) => Content} */
  const progressOf = item => progress(item.state === "done" ? 1 : item.bytes_done / Math.max(1, order.bytes_total));
  const rows = order.receivers.filter(part => matches(order, part, view));
  rows.sort((first, second) => Number(isStuck(second)) - Number(isStuck(first)) || first.bytes_done - second.bytes_done);
  return keyed(`order ${order.id}`, element("section.card.order",
    element("header",
      element("h2", link("order", order.id, `Order ${order.id}`)),
      badge(order.state),
      actionButtons(view, orderActions(order))),
    note(description(order, now)),
    facts({
      "Progress": progressOf(order),
      "Receivers done": receiversDone(order),
      "Rate": rate(order.receivers.reduce((sum, part) => sum + part.rate_bytes_per_s, 0)),
      "Left (95 % interval)": timeLeft(order.outlook?.eta, now),
    }),
    table({
      rows,
      key: part => part.name,
      rowsMax,
      columns: [
        { title: "Receiver", kind: "name", cell: part => link("site", part.name) },
        { title: "Progress", kind: "state", cell: part => progressOf(part) },
        { title: "Rate", kind: "number", cell: part => part.state === "running" && rate(part.rate_bytes_per_s) },
        { title: "Left", cell: part => timeLeft(part.eta, now) },
        { title: "Reason", kind: "text", cell: partReason },
      ],
    })));
}

/** @param {Api.FleetView} fleet @param {View} view */
function listedOrders(fleet, view) {
  return fleet.orders
    .filter(order => !fleet.releases?.some(destination => carries(order, destination)))
    .filter(order => [...order.sources, ...order.receivers].some(part => matches(order, part, view)));
}

/** @param {Api.Order} order @param {Api.OrderPart} part @param {View} view */
function matches(order, part, view) {
  return view.matches(part.name, order.path, order.into, part.state, part.error);
}

/** @param {Api.OrderPart} part */
function isStuck(part) {
  return ["unreachable", "waiting", "denied", "failed"].includes(part.state);
}

/**
 * The state of a part is not the state of its site, so it gets no badge.
 * @param {Api.OrderPart} part
 */
function partReason(part) {
  const needsState = !["running", "done", "unreachable"].includes(part.state);
  const error = part.error ?? (part.state === "unreachable" && "no heartbeat");
  const text = clauses(needsState && `transfer ${part.state}`, error, ...part.notes ?? []);
  return isStuck(part) ? element("span.toned.bad", text) : text;
}

/** @param {Api.Order} order */
function receiversDone({ receivers }) {
  return `${receivers.filter(part => part.state === "done").length} of ${receivers.length}`;
}

/** @param {Api.OrderEta | null | undefined} eta @param {string} now */
function timeLeft(eta, now) {
  return eta && `${between(now, eta.expected_at)} (${between(now, eta.low_at)} to ${between(now, eta.high_at)})`;
}

/** @param {Api.Order} order @param {string} now */
function description(order, now) {
  const { release, outlook = {} } = order;
  const source = `${order.sources.map(part => part.name).join(",")}:${order.path} (${bytes(order.bytes_total)})`;
  return clauses(
    release && `${release.restores ? "rollback to" : "release"} ${releaseName(release)}`,
    order.reverts && `revert of order ${order.reverts}`,
    // The source and size of a revert or a rollback would mislead.
    order.reverts || release?.restores ? `at ${order.into}` : `${source} to ${order.into}`,
    order.deadline && !hasEnded(order) && due(order.deadline, now),
    outlook.promise && `promise ${outlook.promise === "promised" ? "on course" : spaced(outlook.promise)}`,
    outlook.risk,
    order.notice);
}
