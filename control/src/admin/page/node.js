// The sections about this node: its summary, workers, peers, paths, exports and events.
import { API, credential } from "./api.js";
import { element, withAttributes } from "./dom.js";
import { clauses, duration, rate, spaced, time } from "./format.js";
import { badge, card, facts, note, progress, rowLimit, table } from "./widgets.js";

/** @typedef {{name: string, access: string, path: string, peers?: string | string[], members?: string}} Export */

const ROUTES = ["status", "stats", "components", "config", "transfers", "incoming", "schedules", "peers", "fleet", "releases", "datasets",
  "circuit-breakers", "history/performance", "stats/prediction", "events", "logs"];

/** @param {Snapshot} snapshot */
export function summary({ status, health }) {
  return card("node", "This node", [
    facts({
      "Daemons": badge(health.status),
      "Breaker": health.circuit_breaker,
      "Mode": status.mode,
      "Lanes": status.streams,
      "Peers up": `${status.peers.up} of ${status.peers.total}`,
      "Uptime": duration(status.uptime_seconds),
      "Version": status.build_version,
    }),
    status.fingerprint && note("Identity", element("code", status.fingerprint)),
  ]);
}

/** @param {Api.Status} status */
export function workers(status) {
  return card("workers", "Workers", table({
    rows: status.cores,
    key: core => core.worker,
    columns: [
      { title: "Worker", kind: "name", cell: core => core.worker },
      { title: "Busy", cell: core => typeof core.busy_ratio === "number" && progress(core.busy_ratio) },
      { title: "CPU", kind: "number", cell: core => core.cpu },
      { title: "Lanes", kind: "number", cell: core => core.lanes },
      { title: "Sending", kind: "number", cell: core => rate(core.send_rate_bytes_per_s) },
      { title: "Receiving", kind: "number", cell: core => rate(core.receive_rate_bytes_per_s) },
    ],
  }) ?? note("No dataplane is connected."));
}

/** @param {Api.PeerList} list @param {View} view */
export function peers(list, view) {
  return card("peers", "Connections to peers", table({
    rows: list.peers.filter(peer => view.matches(peer.name, peer.state, peer.last_error)),
    key: peer => peer.name,
    rowsMax: rowLimit(view, 20),
    columns: [
      { title: "Peer", kind: "name", cell: peer => peer.name },
      { title: "Connection", cell: peer => peer.state + (peer.encrypted === false ? ", not encrypted" : "") },
      { title: "Breaker", cell: peer => peer.circuit_breaker },
      { title: "Lanes", kind: "number", cell: peer => peer.lanes },
      { title: "Last measured", kind: "number", cell: peer => peer.path && rate(peer.path.delivered_bytes_per_s) },
      { title: "Forecast", cell: peer => peer.forecast && forecast(peer.forecast) },
      { title: "Address", kind: "text", cell: addressAndError },
    ],
  }));
}

/** @param {Api.PeerFigures} peer */
function addressAndError(peer) {
  return [
    [peer.address ?? "inbound only", ...peer.addresses ?? []].join(", "),
    peer.last_error && element("div.toned.bad", clauses(peer.last_error, peer.last_error_at && time(peer.last_error_at))),
  ];
}

/** @param {Api.RateForecast} expected */
function forecast(expected) {
  if (expected.lower_bound) return `at least ${rate(expected.bytes_per_s)}`;
  return `${rate(expected.bytes_per_s)} (${rate(expected.low_bytes_per_s)} to ${rate(expected.high_bytes_per_s)})`;
}

/** @param {Api.PeerList} list @param {View} view */
export function paths(list, view) {
  const all = list.peers.flatMap(peer => (peer.paths ?? []).map(path => ({ ...path, peer: peer.name })));
  return card("paths", "Paths from this node", table({
    rows: all.filter(path => view.matches(path.peer, path.name, path.uplink, path.state)),
    key: path => `${path.peer} ${path.name}`,
    rowsMax: rowLimit(view, 20),
    columns: [
      { title: "Peer", kind: "name", cell: path => path.peer },
      { title: "Path", cell: path => `${path.name}: ${path.state}` },
      { title: "Uplink", cell: path => path.uplink },
      { title: "Route", cell: path => spaced(path.route) },
      { title: "Sending", kind: "number", cell: path => rate(path.send_bytes_per_s) },
      { title: "Receiving", kind: "number", cell: path => rate(path.receive_bytes_per_s) },
      { title: "Fault", kind: "text", cell: path => path.error ?? (path.fault && spaced(path.fault)) },
    ],
  }));
}

/** @param {Api.ConfigDocument} settings */
export function exported(settings) {
  return card("exports", "Exports", table({
    rows: /** @type {Export[]} */ (settings.config.exports ?? []),
    key: entry => entry.name,
    columns: [
      { title: "Export", kind: "name", cell: entry => entry.name },
      { title: "Access", cell: entry => entry.access },
      { title: "Peers", cell: entry => String(entry.peers ?? "") },
      { title: "Members", cell: entry => entry.members },
      { title: "Path", kind: "text", cell: entry => entry.path },
    ],
  }) ?? note("No directory is exported."));
}

/** @param {Api.EventList} list */
export function events(list) {
  /** @type {(event: Api.NodeEvent) => string} */
  const fields = event => Object.entries(event.fields).filter(([, value]) => value !== null).map(pair => pair.join("=")).join(" ");
  return card("events", "Events", table({
    rows: [...list.events].reverse(),
    key: event => event.number,
    columns: [
      { title: "Time", cell: event => time(event.timestamp) },
      { title: "Level", kind: "state", cell: event => badge(event.level) },
      { title: "Component", cell: event => event.component },
      { title: "Message", kind: "text", cell: event => [event.message, " ", element("small", fields(event))] },
    ],
  }));
}

export function apiLinks() {
  // A link cannot carry the credential.
  const restricted = credential() ? [] : ["/openapi.json", ...ROUTES.map(route => `${API}/${route}`)];
  const links = ["/health?verbose=true", "/metrics", ...restricted]
    .map(href => withAttributes({ href }, element("a", href.replace(API, "").slice(1))));
  return card("api", "API", element("div.links", links));
}
