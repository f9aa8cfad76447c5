// Reads the route from the address, and chooses the sections of each tab.
import { element, keyed, withAttributes } from "./dom.js";
import { graphs } from "./graphs.js";
import * as node from "./node.js";
import { endedOrders, orderCard, unfinishedOrders } from "./orders.js";
import { destinationCard } from "./releases.js";
import { scheduleCards } from "./schedules.js";
import { datasets, pools, siteSummary, uplinks } from "./sites.js";
import { carries } from "./states.js";
import { endedTransfers, unfinishedTransfers } from "./transfers.js";
import { link, note, rowLimit } from "./widgets.js";

const TABS = [
  { name: "overview", title: "Overview", sections: overviewTab },
  { name: "sites", title: "Sites", sections: sitesTab },
  { name: "transfers", title: "Transfers", sections: transfersTab },
  { name: "node", title: "Node", sections: nodeTab },
];

/** @returns {Route} */
export function currentRoute() {
  const fields = new URLSearchParams(location.hash.slice(1));
  // The ID becomes part of a request's path.
  const order = fields.get("order")?.match(/^\d{1,18}$/)?.[0] ?? null;
  return { tab: fields.get("tab") ?? "overview", site: fields.get("site"), order };
}

/** @param {Snapshot} snapshot @param {Route} route */
export function navigation({ fleet }, route) {
  const current = route.site || route.order ? null : route.tab;
  return element("nav", TABS.filter(tab => fleet || tab.name !== "sites").map(({ name, title }) =>
    withAttributes({ "aria-current": name === current ? "page" : "false" }, link("tab", name, title))));
}

/** @param {Snapshot} snapshot @param {View} view */
export function content(snapshot, view) {
  const shown = element("div.stack", sections(snapshot, view));
  if (!shown.hasChildNodes()) shown.append(note(view.isNarrowed ? "No row matches." : "There is nothing to show yet."));
  return keyed(location.hash, shown);
}

/** @param {Snapshot} snapshot @param {View} view @returns {Content} */
function sections(snapshot, view) {
  if (view.order) return oneOrder(snapshot, view);
  if (view.site) return oneSite(snapshot, view);
  return (TABS.find(tab => tab.name === view.tab) ?? TABS[0]).sections(snapshot, view);
}

/** @param {Snapshot} snapshot @param {View} view */
function overviewTab(snapshot, view) {
  const { fleet } = snapshot;
  return [
    fleet ? [destinations(fleet, view), unfinishedOrders(fleet, view)] : node.summary(snapshot),
    unfinishedTransfers(snapshot, view),
    scheduleCards(snapshot, view),
    fleet && uplinks(fleet, view, 10),
    !view.isNarrowed && graphs(snapshot),
    !fleet && endedTransfers(snapshot, view),
  ];
}

/** @param {Snapshot} snapshot @param {View} view */
function sitesTab(snapshot, view) {
  const { fleet, peers } = snapshot;
  return [
    fleet && [uplinks(fleet, view, 50), pools(fleet, view)],
    snapshot.datasets && datasets(snapshot.datasets, view),
    peers && node.paths(peers, view),
  ];
}

/** @param {Snapshot} snapshot @param {View} view */
function transfersTab(snapshot, view) {
  const { fleet } = snapshot;
  return [
    unfinishedTransfers(snapshot, view),
    fleet && [unfinishedOrders(fleet, view), endedOrders(fleet, view)],
    endedTransfers(snapshot, view),
    !view.isNarrowed && graphs(snapshot),
  ];
}

/** @param {Snapshot} snapshot @param {View} view */
function nodeTab(snapshot, view) {
  const { fleet, peers, config, events } = snapshot;
  return [
    node.summary(snapshot),
    node.workers(snapshot.status),
    peers && [node.peers(peers, view), !fleet && node.paths(peers, view)],
    config && node.exported(config),
    events && node.events(events),
    node.apiLinks(),
  ];
}

/** @param {Snapshot} snapshot @param {View} view */
function oneSite(snapshot, view) {
  const { fleet } = snapshot;
  return [
    element("h2", `Site ${view.site}`),
    fleet && [siteSummary(fleet, view), destinations(fleet, view)],
    sitesTab(snapshot, view),
    // Pausing or cancelling an order would affect its other receivers too.
    fleet && [unfinishedOrders(fleet, { ...view, canAct: false }), endedOrders(fleet, view)],
  ];
}

/** @param {Snapshot} snapshot @param {View} view */
function oneOrder({ fleet, order: requested }, view) {
  const order = [...fleet?.orders ?? [], requested].find(listed => String(listed?.id) === view.order);
  if (!fleet || !order) return note(`This node does not know order ${view.order}.`);
  const destination = fleet.releases?.find(listed => carries(order, listed));
  if (destination) return destinationCard(destination, fleet, view);
  return orderCard(order, view, { now: fleet.now, rowsMax: rowLimit(view, 100) });
}

/** @param {Api.FleetView} fleet @param {View} view */
function destinations(fleet, view) {
  return fleet.releases?.map(destination => destinationCard(destination, fleet, view));
}
