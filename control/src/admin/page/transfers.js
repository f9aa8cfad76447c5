// The tables of this node's transfers, and of those that peers have started on it.
import { transferActions } from "./actions.js";
import { actionButtons } from "./dialog.js";
import { element } from "./dom.js";
import { bytes, clauses, due, duration, path, rate, spaced, time } from "./format.js";
import { hasEnded } from "./states.js";
import { badge, card, progress, table } from "./widgets.js";

/** @param {Snapshot} snapshot @param {View} view */
export function unfinishedTransfers({ transfers = [], incoming }, view) {
  const own = transfers.filter(transfer => !hasEnded(transfer));
  own.sort((first, second) => Number(second.state === "running") - Number(first.state === "running"));
  const running = incoming?.transfers.filter(transfer => !transfer.finished_at) ?? [];
  return [
    card("transfers", "Unfinished transfers", ownTable(own, view)),
    card("incoming", "Running transfers started by peers", incomingTable(running, view)),
  ];
}

/** @param {Snapshot} snapshot @param {View} view */
export function endedTransfers({ transfers = [], incoming }, view) {
  const ended = incoming?.transfers.filter(transfer => transfer.finished_at) ?? [];
  return [
    card("ended-transfers", "Ended transfers", ownTable(transfers.filter(hasEnded), view)),
    card("ended-incoming", "Ended transfers started by peers", incomingTable(ended, view)),
  ];
}

/** @param {Api.Transfer[]} transfers @param {View} view */
function ownTable(transfers, view) {
  return table({
    rows: transfers.filter(transfer => view.matches(transfer.peer, transfer.state, ownPaths(transfer), transfer.error)),
    key: transfer => transfer.id,
    columns: [
      { title: "ID", kind: "name", cell: transfer => transfer.id },
      { title: "State", kind: "state", cell: transfer => badge(transfer.state) },
      { title: "Peer", cell: ({ direction, peer }) => `${direction === "send" ? "to" : "from"} ${peer}` },
      { title: "Progress", cell: ownProgress },
      { title: "Rate", kind: "number", cell: transfer => rate(transfer.rate_bytes_per_s) },
      { title: "Path", kind: "text", cell: transfer => [ownPaths(transfer), outlook(transfer), yielding(transfer), errorOf(transfer)] },
      { title: "Actions", kind: "actions", cell: transfer => actionButtons(view, transferActions(transfer)) },
    ],
  });
}

/** @param {Api.IncomingTransfer[]} transfers @param {View} view */
function incomingTable(transfers, view) {
  return table({
    rows: transfers.filter(transfer => view.matches(transfer.peer, transfer.state, incomingPaths(transfer), transfer.error)),
    key: transfer => transfer.id,
    columns: [
      { title: "ID", kind: "name", cell: transfer => transfer.id },
      { title: "State", kind: "state", cell: transfer => badge(transfer.state) },
      { title: "Peer", cell: ({ direction, peer }) => `${direction === "receive" ? "from" : "to"} ${peer}` },
      { title: "Export", cell: transfer => transfer.export },
      { title: "Done", kind: "number", cell: transfer => bytes(transfer.counts.bytes_done) },
      { title: "Rate", kind: "number", cell: transfer => rate(transfer.rate_bytes_per_s) },
      { title: "Entries", kind: "number", cell: transfer => transfer.counts.entries_done },
      { title: "Deleted", kind: "number", cell: transfer => transfer.deleted },
      { title: "Started", cell: transfer => time(transfer.started_at) },
      { title: "Path", kind: "text", cell: transfer => [incomingPaths(transfer), errorOf(transfer)] },
    ],
  });
}

/** @param {Api.Transfer} transfer */
function ownProgress({ state, counts }) {
  const share = counts.bytes_total ? counts.bytes_done / counts.bytes_total : 0;
  return [progress(state === "done" ? 1 : share), " ", element("small", `of ${bytes(counts.bytes_total)}`)];
}

/** @param {Api.Transfer} transfer */
function ownPaths({ direction, sources, destination, options }) {
  // An outgoing stream has no source path.
  if (direction === "send" && sources[0] === "-") return path(destination);
  return `${firstPath(sources, sources.length)} → ${path(destination)}${options.dry_run ? " (dry run)" : ""}`;
}

/** @param {Api.IncomingTransfer} transfer */
function incomingPaths(transfer) {
  return firstPath(transfer.paths, transfer.path_count) + (transfer.dry_run ? " (dry run)" : "");
}

/** @param {Api.PathText[]} paths @param {number} count */
function firstPath(paths, count) {
  return count > 1 ? `${path(paths[0])} and ${count - 1} more` : path(paths[0]);
}

/** @param {Api.Transfer} transfer */
function outlook(transfer) {
  if (hasEnded(transfer)) return null;
  const { eta, deadline } = transfer;
  const seconds = eta?.seconds ?? transfer.eta_seconds;
  const interval = eta ? ` (${duration(eta.low_seconds)} to ${duration(eta.high_seconds)})` : "";
  return element("div", element("small", clauses(
    typeof seconds === "number" && `${duration(seconds)} left${interval}`,
    deadline && `${due(deadline.at, new Date().toISOString())}, ${spaced(deadline.state)}`)));
}

/** @param {Api.Transfer} transfer */
function yielding({ yields }) {
  if (!yields) return null;
  const { kind, id, member, deadline, cap_bytes_per_s: cap, chosen_by: source } = yields;
  const chooser = source === "shield" ? "the minimum, because a promise is behind" : `chosen by the ${source}`;
  return element("div", element("small",
    `Yields to ${kind} ${id} of ${member}, ${due(deadline, new Date().toISOString())}; keeps ${rate(cap)} (${chooser})`));
}

/** @param {{error?: string | null}} transfer */
function errorOf({ error }) {
  return error && element("div.toned.bad", error);
}
